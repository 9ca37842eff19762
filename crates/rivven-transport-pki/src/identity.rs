//! Identity of a node: its certificate and private key, and the certificate authorities it trusts.
//!
//! A directory holds `ca.pem`, `node.pem`, `node.key` and `gossip.key`; [`write_cluster`] creates one for
//! each node of a new cluster. The files of a Kubernetes secret, `ca.crt`, `tls.crt` and `tls.key`, work as
//! well. The certificate names cluster and node in one URI, [`CertificateName`].

mod api_secret;
pub(crate) mod authority;
mod check;
#[cfg(test)]
mod company_tests;
pub(crate) mod credentials;
mod earlier_rights;
mod error;
pub(crate) mod expiry;
mod explain;
mod files;
pub(crate) mod holder;
mod host;
mod install;
mod issued;
mod layout;
mod name;
mod own;
mod path;
mod permit;
pub(crate) mod request;
mod rotation;
mod signature;
mod successor;
#[cfg(test)]
mod tests;
mod trust_update;
pub(crate) mod unchecked;
pub(crate) mod validity;
pub(crate) mod watch;
mod x509;

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use rivven_crypto::{PrivateKey, Provider};
use rivven_types::{ClusterId, NodeId};
use rustls_pki_types::CertificateDer;

use self::holder::record_of;
use crate::clock::WallClock;
use check::VerifyOptions;
use files::{Files, private_key};

pub use authority::CertificateAuthority;
pub use error::{BadNodes, IdentityError};
pub use host::{CLUSTER_DNS_NAME, HostName, MAX_HOSTS, ParseHostNameError};
pub use issued::IssuedIdentity;
pub use layout::{
    AccessChange, Issued, issue_client, issue_for_hosts, issue_node, issue_to, issue_with_access,
    write_cluster, write_cluster_with,
};
pub use name::{CertificateName, NodeName, SanTemplate, SanTemplateError};
pub use request::MAX_REQUEST;
pub use signature::{Authorities, SignatureError};
pub use validity::Validity;
pub(crate) use validity::validity;
pub use watch::IdentityWatch;

pub use rivven_transport_rpc::identity::{
    Access, AccessError, AccessRole, CertificateRecord, DELETED_RECORDS, Holder, KeyGrant, KeyGrantError,
    KeyGrants, KeyHash, Label, ParseAccessRoleError, ParseNameError, PresentedCertificate, Principal,
    Revocations, RevokedBy, Rights, Role, Roles, Subject,
};

// For the other crates of this workspace. These may change in any release.
#[doc(hidden)]
pub use {
    api_secret::{ApiSecret, ApiSecretHash},
    error::clock_says,
    files::{CA_FILE, CA_KEY_FILE, CERT_FILE, GOSSIP_KEY_FILE, KEY_FILE, read_key},
    layout::{node_dir_name, subject_dir_name, write_issuer},
    name::dns_name,
    own::create_own,
    permit::FoundingPermit,
    request::request_key,
    rivven_transport_rpc::identity::{CLOCK_TOLERANCE_S, date_text},
    rotation::{OLD_CA_FILE, OLD_CA_KEY_FILE, Rotation, RotationStage},
    signature::{MemberSignature, SignerAuthority},
    trust_update::TrustUpdate,
    watch::RELOAD_INTERVAL,
};

/// Verified certificate and key of a node, with the authorities it trusts. Cheap to clone.
#[derive(Clone)]
pub struct NodeIdentity(Arc<Inner>);

#[derive(Clone)]
struct Inner {
    name: CertificateName,
    template: SanTemplate,
    provider: Provider,
    anchors: Vec<CertificateDer<'static>>,
    /// PEM text of the anchors.
    anchors_pem: Arc<str>,
    /// The node's certificate, and the intermediate authorities between it and an anchor.
    chain: Vec<CertificateDer<'static>>,
    /// Certificates in the node's file. Differ from `chain` if a renewed certificate could not be written.
    stored: Vec<CertificateDer<'static>>,
    key: Arc<PrivateKey>,
    validity: Validity,
    /// Directory that the identity was read from, and from which it is reloaded.
    dir: Option<PathBuf>,
}

impl fmt::Debug for NodeIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeIdentity")
            .field("name", &self.0.name)
            .finish_non_exhaustive()
    }
}

impl NodeIdentity {
    /// Reads and verifies the identity in `tls_dir`.
    ///
    /// # Errors
    /// [`IdentityError`] names the file and the remedy: missing, unreadable, a key that others can read,
    /// malformed, expired, not yet valid, signed by another authority, key of another certificate.
    pub fn load(tls_dir: &Path) -> Result<Self, IdentityError> {
        Self::load_as(tls_dir, &SanTemplate::default(), &Provider::default())
    }

    /// [`Self::load`] for a cluster whose certificate names follow `template`, with the cryptography of `provider`.
    ///
    /// The provider decides which signature algorithms are accepted. The default one accepts authorities with Ed25519,
    /// P-256 and RSA keys; `docs/cryptography.md` has the full list. A transport uses the provider of its identity unless
    /// told otherwise.
    ///
    /// # Errors
    /// As [`Self::load`]; `Unsupported` if the certificate follows another template.
    pub fn load_as(
        tls_dir: &Path,
        template: &SanTemplate,
        provider: &Provider,
    ) -> Result<Self, IdentityError> {
        Self::read(tls_dir, VerifyOptions::of(template, provider))
    }

    /// [`Self::load_as`], also for an expired certificate.
    ///
    /// A node with an expired certificate can call only the renewal method, see [`crate::issuer`].
    ///
    /// # Errors
    /// As [`Self::load_as`], without `Expired`.
    pub fn load_for_renewal(
        tls_dir: &Path,
        template: &SanTemplate,
        provider: &Provider,
    ) -> Result<Self, IdentityError> {
        let options = VerifyOptions {
            allow_expired: true,
            ..VerifyOptions::of(template, provider)
        };
        Self::read(tls_dir, options)
    }

    /// Reads the identity from its files again, with the same options; `None` if it did not come from files.
    fn read_again(&self) -> Result<Option<Self>, IdentityError> {
        let options = VerifyOptions::of(self.template(), self.provider());
        self.0
            .dir
            .as_deref()
            .map(|dir| Self::read(dir, options))
            .transpose()
    }

    fn read(tls_dir: &Path, options: VerifyOptions<'_>) -> Result<Self, IdentityError> {
        Files::load_from(tls_dir, |files| {
            let texts = files.read()?;
            let texts = texts.each_ref().map(|text| text.as_str());
            Self::assemble(texts, files, options, Some(tls_dir.to_path_buf()))
        })
    }

    /// Verifies an identity given as PEM texts.
    ///
    /// # Errors
    /// As [`Self::load`], with the default file names.
    pub fn from_pem(ca: &str, certificate: &str, key: &str) -> Result<Self, IdentityError> {
        Self::from_pem_with(ca, certificate, key, &SanTemplate::default())
    }

    /// [`Self::from_pem`] for a cluster whose certificate names follow `template`.
    ///
    /// # Errors
    /// As [`Self::from_pem`]; `Unsupported` if the certificate follows another template.
    pub fn from_pem_with(
        ca: &str,
        certificate: &str,
        key: &str,
        template: &SanTemplate,
    ) -> Result<Self, IdentityError> {
        let provider = Provider::default();
        Self::assemble(
            [ca, certificate, key],
            &Files::default_names(),
            VerifyOptions::of(template, &provider),
            None,
        )
    }

    fn assemble(
        [ca, certificate, key]: [&str; 3],
        files: &Files,
        options: VerifyOptions<'_>,
        dir: Option<PathBuf>,
    ) -> Result<Self, IdentityError> {
        let anchors = (check::certificates(ca, &files.ca)?, Arc::from(ca));
        let key = private_key(key, &files.key, options.provider)?;
        let inner = Self::check(anchors, certificate, Arc::new(key), files, options)?;
        Ok(Self(Arc::new(Inner { dir, ..inner })))
    }

    fn check(
        (anchors, anchors_pem): (Vec<CertificateDer<'static>>, Arc<str>),
        certificate: &str,
        key: Arc<PrivateKey>,
        files: &Files,
        options: VerifyOptions<'_>,
    ) -> Result<Inner, IdentityError> {
        let stored = check::certificates(certificate, &files.certificate)?;
        let mut chain = stored.clone();
        check::put_own_first(&mut chain, &key);
        let name = chain.first().and_then(|leaf| options.template.name_of(leaf).ok());
        let accepts_connections = name.as_ref().is_none_or(|name| name.subject.is_member());
        check::check(&anchors, &mut chain, &key, options, accepts_connections, files)?;
        let validity = chain.first().and_then(validity);
        let (name, validity) = name.zip(validity).ok_or_else(|| files.wrong_template())?;
        Ok(Inner {
            name,
            template: options.template.clone(),
            provider: options.provider.clone(),
            anchors,
            anchors_pem,
            chain,
            stored,
            key,
            validity,
            dir: None,
        })
    }

    /// Cluster named in the certificate.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.0.name.cluster
    }

    /// Node named in the certificate; 0 for an operator or client.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.0.name.subject.node()
    }

    /// Cluster and subject from the certificate's URI.
    #[must_use]
    pub fn name(&self) -> &CertificateName {
        &self.0.name
    }

    /// Template of certificate names in this cluster.
    #[must_use]
    pub fn template(&self) -> &SanTemplate {
        &self.0.template
    }

    /// Cryptography provider that verified the identity.
    #[must_use]
    pub fn provider(&self) -> &Provider {
        &self.0.provider
    }

    /// Whether this node trusts the authority with this fingerprint, the SHA-256 of its DER certificate.
    #[must_use]
    pub fn trusts(&self, authority: &[u8; 32]) -> bool {
        let anchors = self.0.anchors.iter();
        anchors
            .map(|anchor| rivven_crypto::sha256(anchor))
            .any(|known| known == *authority)
    }

    /// Certificates of the trusted authorities as PEM, the content of `ca.pem`.
    #[must_use]
    pub(crate) fn authorities_pem(&self) -> &str {
        &self.0.anchors_pem
    }

    /// Validity period of the certificate.
    #[must_use]
    pub fn validity(&self) -> Validity {
        self.0.validity
    }

    /// Certificate in the form of the cluster's list.
    #[must_use]
    pub fn record(&self) -> Option<CertificateRecord> {
        record_of(&self.0.name.subject, self.0.chain.first()?)
    }

    /// Hosts that the certificate names.
    #[must_use]
    pub fn hosts(&self) -> Vec<HostName> {
        let leaf = self.0.chain.first();
        let read = leaf.and_then(|leaf| x509::Certificate::read(leaf).ok());
        read.map(|read| read.hosts()).unwrap_or_default()
    }

    /// Identity with which commands on a node's host act as an operator, with that node's certificate. `None` for
    /// other holders. It is never reloaded.
    #[doc(hidden)]
    #[must_use]
    pub fn on_host(&self) -> Option<Self> {
        let name = CertificateName {
            cluster: self.cluster(),
            subject: holder::operator_on_host(&self.0.name.subject)?,
        };
        Some(Self(Arc::new(Inner {
            name,
            dir: None,
            ..(*self.0).clone()
        })))
    }

    /// Whether the certificate has expired.
    #[must_use]
    pub fn is_expired(&self) -> bool {
        WallClock::now().as_secs() > self.0.validity.not_after.as_secs()
    }

    /// Creates a signing request, DER, for a new certificate of the same key and hosts.
    ///
    /// # Errors
    /// [`IdentityError::Issue`]; `KeyNotCertified` for a key that is neither Ed25519 nor P-256, which members do
    /// not certify.
    pub fn request(&self) -> Result<Vec<u8>, IdentityError> {
        request::of(&self.0.key, &self.hosts())
    }

    /// Same key, name and authorities with a new certificate, PEM.
    ///
    /// # Errors
    /// [`IdentityError`] as of [`Self::load`]; `OtherNode` if the certificate has another name.
    pub fn with_certificate(&self, certificate: &str) -> Result<Self, IdentityError> {
        self.with_pair(certificate, Arc::clone(&self.0.key))
    }

    /// Same name and authorities with a certificate, PEM, for `key`.
    fn with_pair(&self, certificate: &str, key: Arc<PrivateKey>) -> Result<Self, IdentityError> {
        let anchors = (self.0.anchors.clone(), Arc::clone(&self.0.anchors_pem));
        let renewed = Self::check(
            anchors,
            certificate,
            key,
            &Files::default_names(),
            VerifyOptions::of(self.template(), self.provider()),
        )?;
        if renewed.name != self.0.name {
            return Err(IdentityError::OtherNode {
                ours: self.node(),
                found: renewed.name.subject.node(),
            });
        }
        let dir = self.0.dir.clone();
        Ok(Self(Arc::new(Inner { dir, ..renewed })))
    }

    /// Whether the files still have the content that was last read from or written to them. `true` without
    /// files.
    ///
    /// # Errors
    /// [`IdentityError`]: a file is missing, unreadable, exposed or malformed.
    pub(crate) fn is_stored(&self) -> Result<bool, IdentityError> {
        let Some(files) = self.files() else {
            return Ok(true);
        };
        let chain = check::certificates(&files.read_certificate()?, &files.certificate)?;
        let key = private_key(&read_key(&files.key)?, &files.key, self.provider())?;
        Ok(chain == self.0.stored && key.public_key() == self.0.key.public_key())
    }

    /// Replaces the certificate file with `certificate`, PEM. Does nothing without files.
    pub(crate) fn store(&self, certificate: &str) -> Result<(), IdentityError> {
        self.files()
            .map_or(Ok(()), |files| files.replace_certificate(certificate))
    }

    /// Same identity, with the stored certificates of `other`.
    pub(crate) fn with_stored_files_of(&self, other: &Self) -> Self {
        let stored = other.0.stored.clone();
        Self(Arc::new(Inner {
            stored,
            ..(*self.0).clone()
        }))
    }

    /// Whether both use the same certificates. Equal certificates imply equal keys.
    fn same_certificates(&self, other: &Self) -> bool {
        self.0.anchors == other.0.anchors && self.0.chain == other.0.chain
    }

    /// Whether the files of both hold the same certificates.
    fn has_same_files(&self, other: &Self) -> bool {
        self.0.anchors == other.0.anchors && self.0.stored == other.0.stored
    }

    /// Paths of the files that this identity was read from.
    fn files(&self) -> Option<Files> {
        self.0.dir.as_deref().map(Files::in_dir)
    }
}
