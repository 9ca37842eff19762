//! Dates of authorities, and of certificates that a node has not seen, as far as its authorities tell them.

use rivven_crypto::sha256;

use super::{
    Access, NodeIdentity,
    authority::NODE_LIFE,
    holder::access_of,
    name::COMMON_NAME,
    path,
    validity::validity,
    x509::{Certificate, hex},
};

/// Certificate of an authority that a node trusts or presents.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct AuthorityRecord {
    /// Name, as in [`CertificateRecord::issuer`](super::CertificateRecord::issuer).
    pub name: String,
    /// SHA-256 of subject and key, in hexadecimal digits. A renewal with the same key does not change it.
    pub id: String,
    /// Start of the validity, in seconds since 1 January 1970.
    pub from_s: u64,
    /// End of the validity, likewise.
    pub until_s: u64,
    /// Whether it is in `ca.pem`; otherwise it is an intermediate one in `node.pem`.
    pub is_trusted: bool,
    /// Whether the certificate of the node depends on it.
    pub is_above_node: bool,
}

impl NodeIdentity {
    /// Time until which a certificate can be valid that was issued up to `issued_s`; both in seconds since 1 January 1970.
    /// 0 if all trusted authorities are newer.
    ///
    /// Certificates of an authority that `rivven-node cert init` created are valid for a year at most, others for as
    /// long as their authority.
    #[must_use]
    pub fn latest_expiry(&self, issued_s: u64) -> u64 {
        let ends = self.anchors().iter().filter_map(|anchor| {
            let validity = validity(anchor)?;
            let end = validity.not_after.as_secs();
            let is_own = Certificate::read(anchor).is_ok_and(|anchor| is_own(&anchor.subject_name()));
            let latest = if is_own {
                issued_s.saturating_add(NODE_LIFE.as_secs()).min(end)
            } else {
                end
            };
            (validity.not_before.as_secs() <= issued_s).then_some(latest)
        });
        ends.max().unwrap_or(0)
    }

    /// Whether this node may trust certificates of the authority with this name, see
    /// [`CertificateRecord::issuer`](super::CertificateRecord::issuer).
    ///
    /// `false` for the authority of another cluster, and for one that was replaced. Other names can belong to an
    /// intermediate authority, of which nothing is known.
    #[must_use]
    pub fn may_trust_issuer(&self, name: &str) -> bool {
        let mut anchors = self.anchors().iter();
        !is_own(name)
            || anchors
                .any(|anchor| Certificate::read(anchor).is_ok_and(|anchor| anchor.subject_name() == name))
    }
}

/// Whether `rivven-node cert init` has created the authority with this name.
fn is_own(name: &str) -> bool {
    name.starts_with(COMMON_NAME)
}

/// Permissions and authorities of a [`NodeIdentity`], for the health of a cluster and for the program.
impl NodeIdentity {
    /// Role and keys that the certificate gives its holder; `None` for a member.
    #[doc(hidden)]
    pub fn access(&self) -> Option<Access> {
        access_of(&self.0.name.subject, self.0.chain.first()?)
    }

    /// Trusted authorities, and the intermediate ones between them and this node.
    #[doc(hidden)]
    pub fn authority_records(&self) -> Vec<AuthorityRecord> {
        let chain = path::read(&self.0.chain);
        let anchors = path::read(self.anchors());
        let (intermediates, top) = path::above(&chain, &anchors);
        let record = |authority: &Certificate, is_trusted, is_above_node| AuthorityRecord {
            name: authority.subject_name(),
            id: hex(&sha256(&[authority.subject(), &authority.key.bytes].concat())),
            from_s: authority.not_before.as_secs(),
            until_s: authority.not_after.as_secs(),
            is_trusted,
            is_above_node,
        };
        let trusted = anchors
            .iter()
            .map(|anchor| record(anchor, true, top.is_some_and(|top| std::ptr::eq(top, anchor))));
        let intermediates = intermediates
            .into_iter()
            .map(|authority| record(authority, false, true));
        trusted.chain(intermediates).collect()
    }

    /// Name of an authority above this node whose key usage forbids signing certificates. `webpki` does not check that.
    #[doc(hidden)]
    pub fn authority_without_cert_sign(&self) -> Option<String> {
        let chain = path::read(&self.0.chain);
        let anchors = path::read(self.anchors());
        let (intermediates, top) = path::above(&chain, &anchors);
        let mut above = intermediates.into_iter().chain(top);
        above
            .find(|authority| !authority.may_sign_certificates())
            .map(Certificate::subject_name)
    }
}

#[cfg(test)]
mod tests {
    use rivven_types::ClusterId;

    use super::*;
    use crate::{clock::WallClock, identity::CertificateAuthority};

    #[test]
    fn certificates_end_with_their_life_or_authority() {
        let [own, other] =
            [1, 2].map(|id| CertificateAuthority::generate(ClusterId::from_bytes([id; 16])).unwrap());
        let issued = own.issue(1).unwrap();
        let identity = NodeIdentity::from_pem(own.cert_pem(), issued.cert_pem(), issued.key_pem()).unwrap();
        let now = WallClock::now().as_secs();
        assert_eq!(identity.latest_expiry(now), now + NODE_LIFE.as_secs());
        assert_eq!(identity.latest_expiry(now - 7_200), 0, "before the authority");
        assert!(identity.may_trust_issuer(own.name()));
        assert!(!identity.may_trust_issuer(other.name()));
        assert!(identity.may_trust_issuer("Corporate Issuing CA 3"));
    }
}
