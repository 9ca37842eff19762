//! Bodies about the authorities that members trust.

use std::path::PathBuf;

use rivven_types::NodeId;
use serde::{Deserialize, Serialize};

use crate::error::ErrorBody;

/// Answer of `GET /v1/authorities`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthoritiesBody {
    /// Members by id.
    pub members: Vec<MemberAuthoritiesBody>,
}

/// Certificate of a member, and the authorities that it trusts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberAuthoritiesBody {
    /// Id of the member.
    pub node: NodeId,
    /// Reason why the member gave no answer. The other fields are empty then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<ErrorBody>,
    /// SHA-256 of the certificates of the trusted authorities, in hexadecimal digits.
    pub authorities: Vec<String>,
    /// Certificate that the member presents, PEM.
    pub certificate: String,
    /// Whether the member can replace its own files.
    pub is_writable: bool,
    /// Key with which the member issues certificates, if it is an issuer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issuer: Option<IssuerKeyBody>,
}

/// Key of an issuer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuerKeyBody {
    /// File of the key on the machine of the member.
    pub file: PathBuf,
    /// SHA-256 of the certificate of the key's authority. Missing if the member does not trust it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<String>,
}
