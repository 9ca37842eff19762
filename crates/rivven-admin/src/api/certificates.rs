//! Bodies about certificates and their revocation.

use rivven_types::NodeId;
use serde::{Deserialize, Serialize};

/// Answer of `GET /v1/certificates`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificatesBody {
    /// Certificates that members have seen, by holder.
    pub certificates: Vec<CertificateBody>,
    /// Revocations in force.
    pub revocations: Vec<RevocationBody>,
}

/// Certificate that a member has seen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateBody {
    /// Role and id or name of the holder, such as `node/3` or `client/billing`.
    pub holder: String,
    /// Serial number in hexadecimal digits.
    pub serial: String,
    /// Name of the authority that signed it.
    pub issuer: String,
    /// Time of issue in seconds since 1 January 1970.
    pub issued_s: u64,
    /// Last second of its life, since 1 January 1970.
    pub expires_s: u64,
    /// `valid`, `expired`, `revoked`, or `untrusted`: from the authority of the cluster before a restore, or a replaced
    /// one.
    pub state: String,
}

/// Revocation in force.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevocationBody {
    /// Number of the revocation, by which it is deleted.
    pub id: u64,
    /// Serial number of the revoked certificate, if it was revoked by that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serial: Option<String>,
    /// Holder whose certificates are revoked, if they were revoked by that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holder: Option<String>,
    /// Time of the revocation in seconds since 1 January 1970.
    pub at_s: u64,
    /// Reason that the operator gave.
    pub reason: String,
    /// Time until which one of its certificates could be valid or renewed, in seconds since 1 January 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needed_until_s: Option<u64>,
    /// Whether this time has passed by the clock of the answering node, so that the revocation can be deleted.
    #[serde(default)]
    pub has_ended: bool,
}

/// Answer of `GET /v1/join-tokens`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinTokensBody {
    /// Tokens that have not expired.
    pub tokens: Vec<IssuedTokenBody>,
}

/// Join token, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedTokenBody {
    /// Public id.
    pub id: String,
    /// Node that it was created for.
    pub node: NodeId,
    /// End of its life, in seconds since 1 January 1970.
    pub expires_s: u64,
    /// Whether a certificate was obtained with it.
    pub is_used: bool,
}

/// Body of `POST /v1/revocations`. Exactly one of `serial` and `holder`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RevokeBody {
    /// Serial number of the certificate to revoke.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serial: Option<String>,
    /// Holder whose certificates are to be revoked, such as `client/billing`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holder: Option<String>,
    /// Reason, for later readers of the list.
    #[serde(default)]
    pub reason: String,
}

/// Answer of `POST /v1/revocations`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokedBody {
    /// Number of the revocation.
    pub id: u64,
}
