//! Signed change of the authorities that members trust.

use std::time::Duration;

use rcgen::SigningKey as _;
use rivven_crypto::sha256;
use rivven_types::ClusterId;
use rustls_pki_types::CertificateDer;
use serde::{Deserialize, Serialize};

use super::{
    CertificateAuthority, IdentityError, check,
    files::CA_FILE,
    name::cluster_of_authority,
    request::{is_signature, issue_error},
    validity::{BACKDATED, validity},
    x509::Certificate,
};
use crate::clock::WallClock;

/// Begin of the signed text. It differs from that of a certificate, which begins with 0x30, so that no signature has
/// two meanings.
const PREFIX: &[u8] = b"rivven trust 0";

/// Authorities that the members of a cluster are to trust, signed by one that they trust already.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustUpdate {
    /// Content of `ca.pem`.
    pub authorities: String,
    /// Time of the signature in seconds since 1 January 1970.
    pub made_s: u64,
    /// Signature over a prefix, the cluster id, the time and the SHA-256 of `authorities`.
    pub signature: Vec<u8>,
}

impl TrustUpdate {
    /// Signs a new content of `ca.pem` with the key of `signer`.
    ///
    /// A member that trusts `signer` accepts the update for as long as it does. So an authority must never sign a list
    /// with its predecessor.
    pub(super) fn new(signer: &CertificateAuthority, authorities: &str) -> Result<Self, IdentityError> {
        let newest = newest(&check::certificates(authorities, CA_FILE.as_ref())?);
        let made_s = WallClock::now().as_secs().max(newest.as_secs());
        let message = message(signer.cluster(), made_s, authorities);
        Ok(Self {
            authorities: authorities.to_owned(),
            made_s,
            signature: signer.key().sign(&message).map_err(issue_error)?,
        })
    }

    /// Checks that one of `trusted` has signed the update, and that it is newer than all of them: a recorded update
    /// must not take effect during a later change.
    ///
    /// An update adds an authority or removes one. Both at once would cut off the holders of the other authority's
    /// certificates, as would the end of a change that another copy of the authority's directory has begun.
    pub(super) fn check(
        &self,
        cluster: ClusterId,
        trusted: &[CertificateDer<'_>],
    ) -> Result<(), IdentityError> {
        let refused = |cause| Err(IdentityError::TrustRefused { cause });
        if self.made_s < newest(trusted).as_secs() {
            return refused("it is older than an authority that this node trusts");
        }
        let message = message(cluster, self.made_s, &self.authorities);
        let mut keys = trusted
            .iter()
            .filter_map(|authority| Certificate::read(authority).ok());
        if !keys.any(|authority| is_signature(&authority.key, &message, &self.signature)) {
            return refused("no authority that this node trusts has signed it");
        }
        let listed = check::certificates(&self.authorities, CA_FILE.as_ref())?;
        let adds = listed.iter().any(|authority| !trusted.contains(authority));
        let removes = trusted.iter().any(|authority| !listed.contains(authority));
        let of_cluster = listed
            .iter()
            .filter(|authority| cluster_of_authority(authority) == Some(cluster));
        if adds && (removes || of_cluster.count() > 2) {
            return Err(IdentityError::TrustChanging);
        }
        Ok(())
    }
}

fn message(cluster: ClusterId, made_s: u64, authorities: &str) -> Vec<u8> {
    let digest = sha256(authorities.as_bytes());
    [PREFIX, &cluster.to_bytes(), &made_s.to_be_bytes(), &digest].concat()
}

/// Time at which the newest authority was created. Its validity begins earlier, because clocks differ.
fn newest(authorities: &[CertificateDer<'_>]) -> Duration {
    let begins = authorities
        .iter()
        .filter_map(|authority| Some(validity(authority)?.not_before));
    begins.max().unwrap_or_default().saturating_add(BACKDATED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_vector_of_the_signed_text() {
        let cluster = ClusterId::from_bytes([7; 16]);
        let digest = [
            0xba, 0x78, 0x16, 0xbf, 0x8f, 0x01, 0xcf, 0xea, 0x41, 0x41, 0x40, 0xde, 0x5d, 0xae, 0x22, 0x23,
            0xb0, 0x03, 0x61, 0xa3, 0x96, 0x17, 0x7a, 0x9c, 0xb4, 0x10, 0xff, 0x61, 0xf2, 0x00, 0x15, 0xad,
        ];
        let time = [0, 0, 0, 0, 0, 0, 1, 2];
        let expected = [&b"rivven trust 0"[..], &[7; 16], &time, &digest].concat();
        assert_eq!(message(cluster, 0x0102, "abc"), expected);
    }

    #[test]
    fn only_a_trusted_authority_can_change_the_list_and_each_change_once() {
        let cluster = ClusterId::from_random([1; 16]);
        let [old, new, other] = [(); 3].map(|()| CertificateAuthority::generate(cluster).unwrap());
        let certificates = |list: &[&CertificateAuthority]| {
            let text: String = list.iter().map(|authority| authority.cert_pem()).collect();
            check::certificates(&text, CA_FILE.as_ref()).unwrap()
        };
        let both = [old.cert_pem(), new.cert_pem()].concat();
        let update = TrustUpdate::new(&old, &both).unwrap();
        let check = |update: &TrustUpdate, trusted: &[&CertificateAuthority]| {
            let checked = update.check(cluster, &certificates(trusted));
            checked.map_err(|error| error.code())
        };
        assert_eq!(check(&update, &[&old]), Ok(()));
        assert_eq!(check(&update, &[&old, &new]), Ok(()));
        // A third authority, in place of the second one or beside it.
        assert_eq!(check(&update, &[&old, &other]), Err("trust-refused"));
        let three = [&*both, other.cert_pem()].concat();
        let third = TrustUpdate::new(&old, &three).unwrap();
        assert_eq!(check(&third, &[&old, &new]), Err("trust-refused"));
        let replaced = TrustUpdate::new(&old, new.cert_pem()).unwrap();
        assert_eq!(check(&replaced, &[&old]), Err("trust-refused"));
        assert_eq!(check(&replaced, &[&old, &new]), Ok(()));
        // After the change, the earlier authority can add nothing.
        assert_eq!(check(&update, &[&new]), Err("trust-refused"));
        let elsewhere = update.check(ClusterId::from_random([2; 16]), &certificates(&[&old]));
        assert_eq!(elsewhere.unwrap_err().code(), "trust-refused");
        let mut early = update.clone();
        early.made_s = 1;
        assert_eq!(check(&early, &[&old]), Err("trust-refused"));
        let mut altered = update;
        altered.authorities = other.cert_pem().to_owned();
        assert_eq!(check(&altered, &[&old]), Err("trust-refused"));
    }
}
