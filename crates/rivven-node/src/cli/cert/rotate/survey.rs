//! Answers of the cluster about certificates and authorities.

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use rivven_admin::internal::{AuthoritiesBody, CertificatesBody, MemberAuthoritiesBody, TokensBody, ops};
use rivven_cluster::NodeId;
use rivven_transport::identity::{CertificateRecord, Rotation};

use crate::client::{AdminClient, ClientError};

/// Answers of the cluster.
#[derive(Debug)]
pub(super) struct Survey {
    pub(super) members: Vec<MemberAuthoritiesBody>,
    pub(super) certificates: CertificatesBody,
    /// Names of the valid tokens.
    pub(super) tokens: Vec<String>,
    /// Certificate that this command uses.
    pub(super) own: Option<CertificateRecord>,
    /// Errors of members that this run could not change.
    pub(super) failed: BTreeMap<NodeId, String>,
}

impl Survey {
    pub(super) async fn take(
        client: &mut AdminClient,
        own: Option<CertificateRecord>,
    ) -> Result<Self, ClientError> {
        let AuthoritiesBody { members } = client.send(ops::Authorities).await?;
        let TokensBody { tokens } = client.send(ops::Tokens::default()).await?;
        let valid = tokens.into_iter().filter(|token| token.state == "valid");
        Ok(Self {
            tokens: valid.map(|token| token.name).collect(),
            members,
            certificates: client.send(ops::Certificates::default()).await?,
            own,
            failed: BTreeMap::new(),
        })
    }

    /// Whether the cluster has revoked a certificate.
    pub(super) fn is_revoked(&self, record: &CertificateRecord) -> bool {
        let holder = record.holder.to_string();
        let mut known = self.certificates.certificates.iter();
        let mut revocations = self.certificates.revocations.iter();
        known.any(|known| known.serial == record.serial && known.state == "revoked")
            || revocations.any(|of| of.holder.as_ref() == Some(&holder) && record.issued_s <= of.at_s)
    }

    /// Whether a member has answered that does not trust the new authority.
    pub(super) fn is_behind(&self, rotation: &Rotation) -> bool {
        let new = rotation.new_authority().map(|new| new.fingerprint());
        let mut answered = self.members.iter().filter(|member| member.error.is_none());
        new.is_some_and(|new| answered.any(|member| !trusted(member).contains(&new)))
    }
}

/// SHA-256 of the certificates of the authorities that a member trusts.
pub(super) fn trusted(member: &MemberAuthoritiesBody) -> Vec<[u8; 32]> {
    let authorities = member.authorities.iter();
    authorities.filter_map(|text| fingerprint(text)).collect()
}

/// SHA-256 in hexadecimal digits, as in the answers of the cluster.
fn fingerprint(text: &str) -> Option<[u8; 32]> {
    HEXLOWER.decode(text.as_bytes()).ok()?.try_into().ok()
}
