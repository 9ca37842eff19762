//! Certificates of a new authority for the holders of earlier ones.

use rcgen::{DnValue, SanType};
use rivven_crypto::{Provider, SigningKey, sha256};
use rustls_pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, KeyUsage};

use super::{
    CertificateAuthority, IdentityError, Validity,
    authority::{describe_holder, params},
    name::COMMON_NAME,
    request::{ProvenKey, issue_error},
    validity::{BACKDATED, validity},
    x509::{Certificate, hex},
};

/// Number of bytes of the key's hash in the name of a successor, which tells it apart from its predecessor.
const NAME_BYTES: usize = 4;

impl CertificateAuthority {
    /// Creates the authority of the same cluster that is to replace this one, with the private key `key`.
    ///
    /// # Errors
    /// [`IdentityError::Entropy`], or [`IdentityError::Issue`].
    pub fn successor(&self, key: SigningKey) -> Result<Self, IdentityError> {
        let digest = sha256(key.public_key());
        let id = hex(digest.get(..NAME_BYTES).unwrap_or_default()).to_lowercase();
        let cluster = self.cluster();
        Self::self_signed(cluster, format!("{COMMON_NAME}{cluster} {id}"), key)
    }

    /// Issues a certificate, PEM, to the holder of `earlier`, which one of `authorities` has signed. Key, names and
    /// permissions stay, and it is valid for as long as the earlier one was.
    ///
    /// # Errors
    /// [`IdentityError::BadRequest`] if `earlier` is not from `authorities`, or its key is neither Ed25519 nor P-256.
    pub(super) fn replace(
        &self,
        earlier: &CertificateDer<'_>,
        authorities: &[CertificateDer<'_>],
    ) -> Result<String, IdentityError> {
        let bad = |cause| IdentityError::BadRequest { cause };
        let is_for = |usage| {
            authorities
                .iter()
                .any(|authority| is_signed_by(earlier, authority, usage))
        };
        if !is_for(KeyUsage::client_auth()) {
            return Err(bad(
                "no authority of this cluster has signed the earlier certificate",
            ));
        }
        let malformed = || bad("the earlier certificate is malformed");
        let read = Certificate::read(earlier).map_err(|_| malformed())?;
        let parsed = EndEntityCert::try_from(earlier).map_err(|_| malformed())?;
        let mut names = parsed.valid_uri_names();
        let name = names.next().ok_or_else(malformed)?;
        let key = ProvenKey::certified(&read.key).ok_or_else(|| bad("its key is not Ed25519 or P-256"))?;
        let earlier_life = validity(earlier).ok_or_else(malformed)?;
        let life = earlier_life.not_after.saturating_sub(earlier_life.not_before);
        let common_name = DnValue::Utf8String(read.subject_name());
        let validity = Validity::from_now(life.saturating_sub(BACKDATED));
        let mut params = params(common_name, name, validity)?;
        for name in names {
            let uri = name.try_into().map_err(issue_error)?;
            params.subject_alt_names.push(SanType::URI(uri));
        }
        for name in parsed.valid_dns_names() {
            let name = name.try_into().map_err(issue_error)?;
            params.subject_alt_names.push(SanType::DnsName(name));
        }
        let addresses = read.ip_addresses().into_iter().map(SanType::IpAddress);
        params.subject_alt_names.extend(addresses);
        describe_holder(&mut params, is_for(KeyUsage::server_auth()), &key);
        self.certify(&params, &key, None)
    }
}

/// Whether `authority` has signed `certificate` itself, for `usage`. Ignores the date.
pub(super) fn is_signed_by(
    certificate: &CertificateDer<'_>,
    authority: &CertificateDer<'_>,
    usage: KeyUsage,
) -> bool {
    let (Ok(parsed), Ok(root), Some(validity)) = (
        EndEntityCert::try_from(certificate),
        webpki::anchor_from_trusted_cert(authority),
        validity(certificate),
    ) else {
        return false;
    };
    let provider = Provider::default();
    let algorithms = provider.tls().signature_verification_algorithms.all;
    let end = UnixTime::since_unix_epoch(validity.not_after);
    let roots = [root];
    parsed
        .verify_for_usage(algorithms, &roots, &[], end, usage, None, None)
        .is_ok()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use rivven_crypto::KeyKind;
    use rivven_types::ClusterId;

    use super::*;
    use crate::identity::{CLUSTER_DNS_NAME, check::certificates, dns_name};

    #[test]
    fn members_keep_their_dns_names() {
        let read = |pem: &str| certificates(pem, Path::new("test")).unwrap();
        let old = CertificateAuthority::generate(ClusterId::from_bytes([1; 16])).unwrap();
        let new = old
            .successor(SigningKey::generate_of(KeyKind::default()).unwrap())
            .unwrap();
        let member = 3;
        let earlier = read(old.issue(member).unwrap().cert_pem());
        let issued = read(&new.replace(&earlier[0], &read(old.cert_pem())).unwrap());
        let issued = EndEntityCert::try_from(&issued[0]).unwrap();
        assert!(
            issued
                .valid_dns_names()
                .eq([dns_name(member).as_str(), CLUSTER_DNS_NAME])
        );
    }
}
