//! Certificate authority of a cluster.

use std::{fmt, path::Path, time::Duration};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyIdMethod, KeyUsagePurpose, PublicKeyData, SanType, SerialNumber, SigningKey as _,
};
use rivven_crypto::{
    KeyKind, Provider, SigningKey, boundaries_on_lines, certificate_pem, random_bytes, sha256,
};
use rivven_transport_rpc::identity::Access;
use rivven_types::{ClusterId, NodeId};
use rustls_pki_types::{CertificateDer, pem::PemObject};
use zeroize::Zeroizing;

use super::{
    AccessRole, CLUSTER_DNS_NAME, CertificateName, HostName, IdentityError, IssuedIdentity, KeyGrants,
    NodeIdentity, SanTemplate, Subject,
    check::MAX_CERTIFICATES,
    explain::{Fault, constraint_fault, violates_constraints},
    files::{CA_FILE, CA_KEY_FILE, Files, private_key, read_key},
    holder::access_of,
    name::{self, COMMON_NAME},
    request::{ProvenKey, issue_error},
    validity::{LATEST, Validity},
    x509::{Certificate, Renamed},
};

const DAY: Duration = Duration::from_hours(24);

/// Validity period of an authority's certificate: ten years.
const AUTHORITY_LIFE: Duration = Duration::from_secs(3652 * DAY.as_secs());

/// Validity period of a node's certificate: one year.
pub(super) const NODE_LIFE: Duration = Duration::from_secs(365 * DAY.as_secs());

/// PEM boundary after a certificate (RFC 7468).
const END_OF_CERTIFICATE: &str = "-----END CERTIFICATE-----";

/// Splits a PEM bundle after each certificate. Text before a certificate stays with it; text after the last
/// certificate forms its own section.
pub(crate) fn sections(bundle: &str) -> impl Iterator<Item = &str> {
    bundle
        .split_inclusive(END_OF_CERTIFICATE)
        .take(MAX_CERTIFICATES + 1)
}

/// Length of a key identifier in bytes (RFC 7093, section 2, method 1).
const KEY_ID_LEN: usize = 20;

/// Certificate authority of one cluster, created with the cluster.
///
/// Its key is Ed25519 by default, or P-256. Its certificate is valid for ten years and can sign no other
/// authorities (path length 0). Anyone who has its key can impersonate any node: keep `ca.key` away from the
/// nodes.
pub struct CertificateAuthority {
    cluster: ClusterId,
    certificate_pem: String,
    fingerprint: [u8; 32],
    certificate: CertificateDer<'static>,
    name: String,
    /// Encoded subject of its certificate.
    subject: Vec<u8>,
    key_id: Option<Vec<u8>>,
    key: SigningKey,
    template: SanTemplate,
    grants: KeyGrants,
    /// Role of operators and clients; `None` for the usual one.
    role: Option<AccessRole>,
    /// Hosts of members, in place of those that a request asks for.
    hosts: Vec<HostName>,
}

impl fmt::Debug for CertificateAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CertificateAuthority")
            .field("cluster", &self.cluster)
            .finish_non_exhaustive()
    }
}

impl CertificateAuthority {
    /// Creates the authority of a new cluster.
    ///
    /// # Errors
    /// [`IdentityError::Entropy`], or [`IdentityError::Issue`].
    pub fn generate(cluster: ClusterId) -> Result<Self, IdentityError> {
        Self::generate_of(cluster, KeyKind::default())
    }

    /// [`Self::generate`] with a key of `kind`. Keys that the authority generates for others have the same
    /// kind.
    ///
    /// # Errors
    /// As [`Self::generate`].
    pub fn generate_of(cluster: ClusterId, kind: KeyKind) -> Result<Self, IdentityError> {
        let key = SigningKey::generate_of(kind)?;
        Self::self_signed(cluster, format!("{COMMON_NAME}{cluster}"), key)
    }

    /// Creates an authority with a given name and key.
    pub(super) fn self_signed(
        cluster: ClusterId,
        common_name: String,
        key: SigningKey,
    ) -> Result<Self, IdentityError> {
        let name = DnValue::Utf8String(common_name);
        let uri = name::authority_uri(cluster);
        let mut params = params(name, &uri, Validity::from_now(AUTHORITY_LIFE))?;
        describe_authority(&mut params, key_id(&key));
        let certificate = params.self_signed(&key).map_err(issue_error)?;
        Self::new(cluster, certificate.der().clone(), certificate.pem(), key)
    }

    fn new(
        cluster: ClusterId,
        certificate: CertificateDer<'static>,
        certificate_pem: String,
        key: SigningKey,
    ) -> Result<Self, IdentityError> {
        let read = Certificate::read(&certificate).map_err(issue_error)?;
        Ok(Self {
            cluster,
            certificate_pem,
            fingerprint: sha256(&certificate),
            name: read.subject_name(),
            key_id: read.subject_key_id(),
            subject: read.subject().to_vec(),
            certificate,
            key,
            template: SanTemplate::default(),
            grants: KeyGrants::default(),
            role: None,
            hosts: Vec::new(),
        })
    }

    /// Certificate, PEM, in which this authority certifies the key of `successor` ("new with old" in RFC 4210, section
    /// 4.4).
    ///
    /// # Errors
    /// [`IdentityError::Entropy`], or [`IdentityError::Issue`].
    pub(super) fn certify_successor(&self, successor: &Self) -> Result<String, IdentityError> {
        let uri = name::authority_uri(self.cluster);
        let name = DnValue::Utf8String(successor.name.clone());
        let mut params = params(name, &uri, Validity::from_now(AUTHORITY_LIFE))?;
        let id = successor.key_id.clone();
        describe_authority(&mut params, id.unwrap_or_else(|| key_id(&successor.key)));
        self.certify(&params, &successor.key, Some(&successor.subject))
    }

    /// Reads an authority from the texts of [`Self::cert_pem`] and [`Self::key_pem`].
    ///
    /// # Errors
    /// [`IdentityError::Malformed`] or [`IdentityError::KeyMismatch`], naming `ca.pem` or `ca.key`.
    pub fn from_pem(cert_pem: &str, key_pem: &str) -> Result<Self, IdentityError> {
        Self::read([cert_pem], key_pem, (Path::new(CA_FILE), Path::new(CA_KEY_FILE)))
    }

    /// Finds the authority of a private key in `bundle`, such as a `ca.pem` with two authorities.
    ///
    /// # Errors
    /// As [`Self::from_pem`]; `KeyMismatch` if the key belongs to none of them.
    #[cfg(test)]
    pub(super) fn from_bundle(bundle: &str, key_pem: &str) -> Result<Self, IdentityError> {
        Self::read(
            sections(bundle),
            key_pem,
            (Path::new(CA_FILE), Path::new(CA_KEY_FILE)),
        )
    }

    /// Reads the authority in `bundle` whose key is in the file `key`. `ca` is the path of the bundle, for errors.
    pub(super) fn load(bundle: &str, ca: &Path, key: &Path) -> Result<Self, IdentityError> {
        Self::read(sections(bundle), &read_key(key)?, (ca, key))
    }

    /// Finds the certificate of a key among `candidates`, PEM. The paths are for errors.
    fn read<'a>(
        candidates: impl IntoIterator<Item = &'a str>,
        key_pem: &str,
        (ca, key_file): (&Path, &Path),
    ) -> Result<Self, IdentityError> {
        let malformed = |file: &Path, cause| IdentityError::Malformed {
            path: file.to_path_buf(),
            cause,
        };
        let key = match private_key(key_pem, key_file, &Provider::default()) {
            // No other provider would help: authorities sign with the default one.
            Err(IdentityError::KeyUnsupported { .. }) => None,
            key => key?.signing_key().ok(),
        };
        let key = key.ok_or_else(|| IdentityError::Unsupported {
            path: key_file.to_path_buf(),
            cause: "it holds no Ed25519 or P-256 private key, and certificates are issued with no other"
                .into(),
            remedy: "let this authority sign an intermediate one with such a key, or issue the certificates \
                     yourself",
        })?;
        let mut has_certificate = false;
        let mut has_key = false;
        for text in candidates {
            let Ok(der) = CertificateDer::from_pem_slice(boundaries_on_lines(text).as_bytes()) else {
                continue;
            };
            let Ok(read) = Certificate::read(&der) else {
                continue;
            };
            let is_of_key = read.key.bytes == key.public_key();
            (has_certificate, has_key) = (true, has_key || is_of_key);
            if let Some(cluster) = name::cluster_of_authority(&der).filter(|_| is_of_key) {
                return Self::new(cluster, der, text.to_owned(), key);
            }
        }
        Err(match (has_certificate, has_key) {
            (false, _) => malformed(ca, "it holds no certificate"),
            (true, true) => IdentityError::Unsupported {
                path: ca.to_path_buf(),
                cause: "the certificate of this key names no cluster".into(),
                remedy: "to issue certificates, an authority needs the subject alternative name \
                     `URI:rivven://<cluster id>/ca`",
            },
            (true, false) => IdentityError::KeyMismatch {
                path: ca.to_path_buf(),
                key: key_file.to_path_buf(),
            },
        })
    }

    /// Replaces the template of names in certificates issued later.
    #[must_use]
    pub fn with_template(mut self, template: SanTemplate) -> Self {
        self.template = template;
        self
    }

    /// Restricts clients that get a certificate later to these keys. Without grants, they may use all keys.
    #[must_use]
    pub(super) fn with_key_grants(mut self, grants: KeyGrants) -> Self {
        self.grants = grants;
        self
    }

    /// Gives operators and clients that get a certificate later this role. By default, operators are
    /// [`AccessRole::Admin`], and clients [`AccessRole::Client`].
    #[must_use]
    pub(super) fn with_role(mut self, role: AccessRole) -> Self {
        self.role = Some(role);
        self
    }

    /// Lets certificates of members that are issued later name `hosts`, unless there are none.
    #[must_use]
    pub(super) fn with_hosts(mut self, hosts: &[HostName]) -> Self {
        self.hosts = hosts.to_vec();
        self
    }

    /// Issues a certificate for `node`, valid for one year, with a new key.
    ///
    /// # Errors
    /// [`IdentityError::Entropy`], or [`IdentityError::Issue`].
    pub fn issue(&self, node: NodeId) -> Result<IssuedIdentity, IdentityError> {
        self.issue_to(&Subject::Node(node))
    }

    /// Issues a certificate for any subject of this cluster, valid for one year, with a new key.
    ///
    /// # Errors
    /// As [`Self::issue`].
    pub fn issue_to(&self, subject: &Subject) -> Result<IssuedIdentity, IdentityError> {
        let name = CertificateName {
            cluster: self.cluster,
            subject: subject.clone(),
        };
        self.issue_as(name, Validity::from_now(NODE_LIFE))
    }

    /// Issues a certificate for any name and validity period, with a new key.
    ///
    /// Nodes refuse names of other clusters; tests issue them to verify that.
    ///
    /// # Errors
    /// [`IdentityError::Entropy`], or [`IdentityError::Issue`] if a date lies after the year 9999.
    pub fn issue_as(
        &self,
        name: impl Into<CertificateName>,
        validity: Validity,
    ) -> Result<IssuedIdentity, IdentityError> {
        let key = SigningKey::generate_of(self.key.kind())?;
        Ok(IssuedIdentity {
            certificate_pem: self.sign(&key, &name.into(), validity, None, &[])?,
            key_pem: key.to_pem(),
        })
    }

    /// Signs a certificate, PEM, for the key in `request`.
    ///
    /// The request (RFC 2986, DER) proves possession of the key. A member's certificate also names the hosts that
    /// it asks for. Its other fields are ignored: the name comes from the caller.
    ///
    /// # Errors
    /// [`IdentityError::BadRequest`], [`IdentityError::Entropy`], or [`IdentityError::Issue`].
    pub fn sign_request(
        &self,
        request: &[u8],
        name: impl Into<CertificateName>,
        validity: Validity,
    ) -> Result<String, IdentityError> {
        let key = ProvenKey::read(request)?;
        self.sign(&key, &name.into(), validity, None, &key.hosts)
    }

    /// Signs a new certificate, PEM, for the key and name of `identity`, valid for one year. Role and keys stay too,
    /// unless this authority was given any.
    ///
    /// # Errors
    /// As [`Self::sign_request`].
    pub fn renew(&self, identity: &NodeIdentity) -> Result<String, IdentityError> {
        let name = identity.name();
        let is_named = self.role.is_some() || !self.grants.list().is_empty();
        let leaf = identity.0.chain.first().filter(|_| !is_named);
        let earlier = leaf.and_then(|leaf| access_of(&name.subject, leaf));
        let key = ProvenKey::read(&identity.request()?)?;
        self.sign(
            &key,
            name,
            Validity::from_now(NODE_LIFE),
            earlier.as_ref(),
            &key.hosts,
        )
    }

    /// Signs a certificate with `access`, or else with the role and the keys of this authority.
    fn sign(
        &self,
        key: &impl PublicKeyData,
        name: &CertificateName,
        validity: Validity,
        access: Option<&Access>,
        asked_hosts: &[HostName],
    ) -> Result<String, IdentityError> {
        let common = DnValue::Utf8String(format!("rivven {}", name.subject));
        let mut params = params(common, &self.template.render(name), validity)?;
        for uri in self.access_uris(&name.subject, access) {
            let uri = uri.try_into().map_err(issue_error)?;
            params.subject_alt_names.push(SanType::URI(uri));
        }
        describe_holder(&mut params, name.subject.is_member(), key);
        let names = self.names_for_https(&name.subject, asked_hosts);
        let certify_with = |names: &[SanType]| {
            let mut params = params.clone();
            params.subject_alt_names.extend_from_slice(names);
            let issued = self.certify(&params, key, None)?;
            Ok::<_, IdentityError>(
                Some(issued).filter(|issued| !violates_constraints(issued, &self.certificate)),
            )
        };
        if let Some(issued) = certify_with(&names)? {
            return Ok(issued);
        }
        // Only HTTPS clients of other projects need these names, so the forbidden ones are left out.
        let mut allowed = Vec::new();
        for name in names {
            if certify_with(std::slice::from_ref(&name))?.is_some() {
                allowed.push(name);
            }
        }
        if let Some(issued) = certify_with(&allowed)? {
            return Ok(issued);
        }
        let own = Certificate::read(&self.certificate).map_err(issue_error)?;
        let Fault { cause, remedy } = constraint_fault(&[&own]);
        Err(issue_error(format!("{cause}; {remedy}")))
    }

    /// Names by which HTTPS clients verify `subject`: its hosts, its own DNS name, and that of the cluster.
    fn names_for_https(&self, subject: &Subject, asked_hosts: &[HostName]) -> Vec<SanType> {
        if !subject.is_member() {
            return Vec::new();
        }
        let hosts = if self.hosts.is_empty() {
            asked_hosts
        } else {
            &self.hosts
        };
        let own = [name::dns_name(subject.node()), CLUSTER_DNS_NAME.to_owned()];
        let own = own
            .into_iter()
            .filter_map(|name| name.try_into().ok().map(SanType::DnsName));
        hosts.iter().filter_map(HostName::alt_name).chain(own).collect()
    }

    /// Signs a certificate, PEM, for `key`. `subject` is an encoded name in place of that in `params`.
    pub(super) fn certify(
        &self,
        params: &CertificateParams,
        key: &impl PublicKeyData,
        subject: Option<&[u8]>,
    ) -> Result<String, IdentityError> {
        let mut params = params.clone();
        params.use_authority_key_identifier_extension = self.key_id.is_some();
        let mut own = CertificateParams::default();
        own.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        own.key_identifier_method = KeyIdMethod::PreSpecified(self.key_id.clone().unwrap_or_default());
        let issuer = Issuer::from_params(&own, &self.key);
        let draft = params.signed_by(key, &issuer).map_err(issue_error)?;
        let renamed = Renamed::new(draft.der(), &self.subject, subject).map_err(issue_error)?;
        let signed = renamed.signed().map_err(issue_error)?;
        let signature = self.key.sign(&signed).map_err(issue_error)?;
        let certificate = renamed.with_signature(&signature).map_err(issue_error)?;
        Ok(certificate_pem(&certificate))
    }

    /// URIs that state role and keys of `subject`, unless they are the usual ones.
    fn access_uris(&self, subject: &Subject, access: Option<&Access>) -> Vec<String> {
        let (role, grants) = match access {
            Some(access) => (Some(access.role()), access.keys()),
            None => (self.role, Some(&self.grants)),
        };
        let role = role.and_then(|role| Access::role_uri(subject, role));
        let is_restricted = role.is_some() || matches!(subject, Subject::Client(_));
        let grants = grants
            .into_iter()
            .flat_map(KeyGrants::list)
            .filter(|_| is_restricted);
        role.into_iter().chain(grants.map(ToString::to_string)).collect()
    }

    /// Cluster of this authority.
    #[must_use]
    pub const fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Name of the authority, which [`CertificateRecord::issuer`](super::CertificateRecord::issuer) repeats.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(super) const fn key(&self) -> &SigningKey {
        &self.key
    }

    /// Kind of the authority's key, which the keys that it generates for others share.
    pub(super) const fn key_kind(&self) -> KeyKind {
        self.key.kind()
    }

    /// Certificate of the authority, PEM.
    #[must_use]
    pub fn cert_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// SHA-256 of the authority's DER certificate, by which join tokens identify it.
    #[must_use]
    pub const fn fingerprint(&self) -> [u8; 32] {
        self.fingerprint
    }

    /// Private key of the authority, PEM. Secret.
    #[must_use]
    pub fn key_pem(&self) -> Zeroizing<String> {
        self.key.to_pem()
    }
}

impl NodeIdentity {
    /// Loads the trusted authority whose private key is in the file `ca_key`.
    ///
    /// # Errors
    /// [`IdentityError`], naming the file at fault; `KeyMismatch` if the key belongs to none of them.
    pub fn authority(&self, ca_key: &Path) -> Result<CertificateAuthority, IdentityError> {
        let files = self.files().unwrap_or_else(Files::default_names);
        CertificateAuthority::load(&self.0.anchors_pem, &files.ca, ca_key)
    }
}

fn common_name(text: DnValue) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, text);
    name
}

/// Adds the properties of an authority that can sign no other authorities.
fn describe_authority(params: &mut CertificateParams, key_id: Vec<u8>) {
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.key_identifier_method = KeyIdMethod::PreSpecified(key_id);
}

/// Adds the properties of a member, or of another holder, whose key is `key`.
pub(super) fn describe_holder(params: &mut CertificateParams, is_member: bool, key: &impl PublicKeyData) {
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if is_member {
        params
            .extended_key_usages
            .push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    params.key_identifier_method = KeyIdMethod::PreSpecified(key_id(key));
}

/// Certificate parameters with names, dates and a serial number. The caller sets the key identifiers, because
/// rcgen computes them only with one of its crypto features.
pub(super) fn params(
    subject: DnValue,
    uri: &str,
    validity: Validity,
) -> Result<CertificateParams, IdentityError> {
    if validity.not_before > LATEST || validity.not_after > LATEST {
        return Err(IdentityError::Issue {
            cause: "a date lies after the year 9999".into(),
        });
    }
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    let uri = uri.try_into().map_err(issue_error)?;
    let mut params = CertificateParams::default();
    params.not_before = epoch + validity.not_before;
    params.not_after = epoch + validity.not_after;
    params.serial_number = Some(serial_number()?);
    params.distinguished_name = common_name(subject);
    params.subject_alt_names = vec![SanType::URI(uri)];
    Ok(params)
}

/// Random serial number of 127 bits: positive and unique (RFC 5280, section 4.1.2.2).
fn serial_number() -> Result<SerialNumber, IdentityError> {
    let number = u128::from_be_bytes(random_bytes()?) >> 1 | 1;
    Ok(SerialNumber::from_slice(&number.to_be_bytes()))
}

/// Key identifier: truncated SHA-256 of the public key (RFC 7093, section 2, method 1).
fn key_id(key: &impl PublicKeyData) -> Vec<u8> {
    let mut digest = sha256(key.der_bytes()).to_vec();
    digest.truncate(KEY_ID_LEN);
    digest
}
