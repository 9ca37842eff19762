//! Comparison of the authority's directory with the answers of members.

use std::path::Path;

use rivven_crypto::sha256;
use rivven_types::ClusterId;
use webpki::EndEntityCert;

use super::{CertificateAuthority, OLD_CA_FILE, Rotation, joined};
use crate::{
    clock::WallClock,
    identity::{
        CertificateRecord, IdentityError, NodeIdentity, check,
        files::{CERT_FILE, read_text},
        holder::record_of,
        validity::validity,
    },
};

impl Rotation {
    /// Cluster of the authority.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        let authority = self.new.as_ref().or(self.old.as_ref());
        authority.map(CertificateAuthority::cluster)
    }

    /// SHA-256 of the certificates of all authorities that the directory knows, earlier ones included.
    ///
    /// A member that trusts another one has it from a change that began in another copy of the directory.
    ///
    /// # Errors
    /// [`IdentityError`] names the file.
    pub fn known_authorities(&self) -> Result<Vec<[u8; 32]>, IdentityError> {
        let path = self.dir.join(OLD_CA_FILE);
        let mut known = self.trusted()?;
        if path.exists() {
            known.extend(check::certificates(&read_text(&path)?, &path)?);
        }
        Ok(known.iter().map(|authority| sha256(authority)).collect())
    }

    /// Whether this directory has the key of one of the authorities with the fingerprints `trusted`. Other members need
    /// their files by hand.
    #[must_use]
    pub fn signs_for(&self, trusted: &[[u8; 32]]) -> bool {
        let mut own = self.old.iter().chain(&self.new);
        own.any(|authority| trusted.contains(&authority.fingerprint()))
    }

    /// Whether `certificate`, PEM, names the cluster of this authority. Its signer is not checked.
    #[must_use]
    pub fn names_cluster(&self, certificate: &str) -> bool {
        let Some(cluster) = self.cluster().map(|cluster| cluster.to_string()) else {
            return false;
        };
        let certificates = check::certificates(certificate, Path::new(CERT_FILE)).unwrap_or_default();
        let leaf = certificates
            .first()
            .and_then(|leaf| EndEntityCert::try_from(leaf).ok());
        // Every template of names has the cluster as a segment of its own.
        leaf.is_some_and(|leaf| {
            let mut names = leaf.valid_uri_names();
            names.any(|uri| uri.split('/').any(|segment| segment == cluster))
        })
    }

    /// Certificates in the directories of holders that have not expired.
    ///
    /// # Errors
    /// [`IdentityError::Unreadable`].
    pub fn certificates(&self) -> Result<Vec<CertificateRecord>, IdentityError> {
        let now = WallClock::now().as_secs();
        let holders = self.holders()?.into_iter();
        let valid = holders.filter(|holder| {
            validity(&holder.certificate).is_some_and(|validity| validity.not_after.as_secs() >= now)
        });
        let records = valid.filter_map(|holder| record_of(&holder.subject, &holder.certificate));
        Ok(records.collect())
    }

    /// `identity` for connections to members that know only the earlier authority: it trusts both, and proves that the
    /// earlier one has certified the new one. `None` without a change, or if the earlier key was deleted.
    ///
    /// # Errors
    /// [`IdentityError`]: the certificate of `identity` is from neither.
    pub fn bridge(&self, identity: &NodeIdentity) -> Result<Option<NodeIdentity>, IdentityError> {
        let Some((old, new)) = self.old.as_ref().zip(self.new.as_ref()) else {
            return Ok(None);
        };
        let identity = identity.with_authorities(&joined(old.cert_pem(), new.cert_pem()))?;
        let chain = joined(&identity.certificate_pem(), &old.certify_successor(new)?);
        identity.with_certificate(&chain).map(Some)
    }
}
