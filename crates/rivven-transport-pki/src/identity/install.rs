//! Replacement of the certificate and the authorities of a running node, in memory and on disk.

use std::sync::Arc;

use rivven_crypto::SigningKey;
use rivven_transport_seal::internal::FileMode;
use tracing::{info, warn};

use super::{
    IdentityError, IdentityWatch, Inner, NodeIdentity,
    check::{self, VerifyOptions},
    files::{CA_FILE, Files, private_key},
    trust_update::TrustUpdate,
};

impl NodeIdentity {
    /// SHA-256 of the certificates of the trusted authorities.
    #[must_use]
    pub fn trusted(&self) -> Vec<[u8; 32]> {
        let anchors = self.0.anchors.iter();
        anchors.map(|anchor| rivven_crypto::sha256(anchor)).collect()
    }

    /// Certificate of this node, PEM, without those of intermediate authorities.
    #[must_use]
    pub fn certificate_pem(&self) -> String {
        let leaf = self.0.chain.first();
        leaf.map(|leaf| rivven_crypto::certificate_pem(leaf))
            .unwrap_or_default()
    }

    /// Whether the files of this identity can be replaced. Mounted secrets cannot.
    #[must_use]
    pub fn is_writable(&self) -> bool {
        self.0.dir.as_deref().is_none_or(rivven_disk::is_writable)
    }

    /// Creates a key of the same kind for the next certificate. `None` if there is no file to store it in: the next start
    /// would then begin with a replaced key.
    pub(crate) fn next_key(&self) -> Result<Option<SigningKey>, IdentityError> {
        let has_file = self.files().is_some_and(|files| files.has_own_key_file());
        let present = self
            .0
            .key
            .signing_key()
            .ok()
            .filter(|_| has_file && self.is_writable());
        Ok(present
            .map(|key| SigningKey::generate_of(key.kind()))
            .transpose()?)
    }

    /// Same certificate with other trusted authorities, PEM.
    pub(super) fn with_authorities(&self, authorities: &str) -> Result<Self, IdentityError> {
        let files = self.files().unwrap_or_else(Files::default_names);
        let anchors = check::certificates(authorities, &files.ca)?;
        let mut chain = self.0.chain.clone();
        let options = VerifyOptions {
            allow_expired: true,
            ..VerifyOptions::of(self.template(), self.provider())
        };
        let accepts_connections = self.0.name.subject.is_member();
        check::check(
            &anchors,
            &mut chain,
            &self.0.key,
            options,
            accepts_connections,
            &files,
        )?;
        Ok(Self(Arc::new(Inner {
            anchors,
            anchors_pem: Arc::from(authorities),
            chain,
            ..(*self.0).clone()
        })))
    }
}

impl IdentityWatch {
    /// Trusts the authorities in `update` from now on, and writes them to `ca.pem`.
    ///
    /// # Errors
    /// [`IdentityError`]: an authority that this node trusts did not sign the update, this node's certificate is from none
    /// of the new authorities, or the file cannot be written. Nothing was changed.
    #[doc(hidden)]
    pub fn change_trust(&self, update: &TrustUpdate) -> Result<(), IdentityError> {
        // Files that an operator has replaced a moment ago count too.
        self.reload()?;
        let current = self.current();
        if *current.anchors() == *check::certificates(&update.authorities, CA_FILE.as_ref())? {
            return Ok(());
        }
        update.check(current.cluster(), current.anchors())?;
        let changed = current.with_authorities(&update.authorities)?;
        if let Some(Files { ca, .. }) = current.files() {
            let written = FileMode::Public.replace(&ca, &update.authorities);
            written.map_err(|source| IdentityError::Unwritable { path: ca, source })?;
        }
        self.replace(changed)?;
        let authorities = current.0.anchors.len();
        info!(
            node_id = current.node(),
            earlier = authorities,
            "replaced the trusted authorities"
        );
        Ok(())
    }

    /// Like [`Self::install`], for a certificate of `key`, which [`NodeIdentity::next_key`] has created. Both are used only
    /// once they are on disk.
    pub(crate) fn install_with_key(&self, certificate: &str, key: &SigningKey) -> Result<(), IdentityError> {
        let current = self.current();
        let files = current.files().unwrap_or_else(Files::default_names);
        let key = key.to_pem();
        let private = Arc::new(private_key(&key, &files.key, current.provider())?);
        let renewed = current.with_pair(certificate, private)?;
        if !current.is_stored()? {
            return self.reload().map(drop);
        }
        files.replace_pair(certificate, &key)?;
        self.replace(renewed)?;
        info!(node_id = current.node(), "this node's certificate is renewed");
        Ok(())
    }

    /// Uses `certificate`, PEM, for the present key, even if it cannot be written: then the node starts with the
    /// earlier one next time, and renews it again.
    ///
    /// If an operator has replaced the files in the meantime, those are loaded, and `certificate` is discarded.
    ///
    /// # Errors
    /// [`IdentityError`]: the certificate is not usable, or the files are not. The one in use stays.
    pub fn install(&self, certificate: &str) -> Result<(), IdentityError> {
        let current = self.current();
        // Verified before it is written: an invalid certificate file would prevent the next start.
        let mut renewed = current.with_certificate(certificate)?;
        // Files that an operator has replaced in the meantime take precedence; their key is another one.
        if !current.is_stored()? {
            self.reload()?;
            return Ok(());
        }
        let node_id = current.node();
        if let Err(error) = renewed.store(certificate) {
            warn!(
                node_id,
                %error,
                "this node's renewed certificate is in use but not on disk; the next start begins with the earlier one"
            );
            renewed = renewed.with_stored_files_of(&current);
        }
        self.replace(renewed)?;
        info!(node_id, "this node's certificate is renewed");
        Ok(())
    }
}
