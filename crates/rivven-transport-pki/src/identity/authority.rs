//! Certificate authority of a cluster.

use std::{fmt, path::Path, time::Duration};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyIdMethod, KeyUsagePurpose, PublicKeyData, SanType, SerialNumber,
};
use rivven_crypto::{KeyKind, Provider, SigningKey, boundaries_on_lines, random_bytes, sha256};
use rivven_types::{ClusterId, NodeId};
use rustls_pki_types::{CertificateDer, pem::PemObject};
use zeroize::Zeroizing;

use super::{
    AccessRole, CertificateName, IdentityError, IssuedIdentity, KeyGrants, NodeIdentity, SanTemplate,
    Subject,
    check::MAX_CERTIFICATES,
    files::{CA_FILE, CA_KEY_FILE, Files, private_key, read_key},
    name::{self, COMMON_NAME},
    request::{ProvenKey, issue_error},
    validity::{LATEST, Validity},
    x509::{Certificate, CommonName},
};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Validity period of an authority's certificate: ten years.
const AUTHORITY_LIFE: Duration = Duration::from_secs(3652 * DAY.as_secs());

/// Validity period of a node's certificate: one year.
pub(super) const NODE_LIFE: Duration = Duration::from_secs(365 * DAY.as_secs());

/// PEM boundary after a certificate (RFC 7468).
const END_OF_CERTIFICATE: &str = "-----END CERTIFICATE-----";

/// Splits a PEM bundle after each certificate. Text before a certificate stays with it; text after the last
/// certificate forms its own section.
pub fn sections(bundle: &str) -> impl Iterator<Item = &str> {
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
    common_name: DnValue,
    key_id: Vec<u8>,
    key: SigningKey,
    template: SanTemplate,
    grants: KeyGrants,
    /// Role of operators and clients; `None` for the usual one.
    role: Option<AccessRole>,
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
        let common_name = DnValue::Utf8String(common_name);
        let key_id = key_id(&key);
        let uri = name::authority_uri(cluster);
        let mut params = params(common_name.clone(), &uri, Validity::from_now(AUTHORITY_LIFE))?;
        describe_authority(&mut params, key_id.clone());
        let certificate = params.self_signed(&key).map_err(issue_error)?;
        Ok(Self {
            cluster,
            certificate_pem: certificate.pem(),
            fingerprint: sha256(certificate.der()),
            common_name,
            key_id,
            key,
            template: SanTemplate::default(),
            grants: KeyGrants::default(),
            role: None,
        })
    }

    /// Certificate, PEM, in which this authority certifies the key of `successor` ("new with old" in RFC 4210, section
    /// 4.4).
    ///
    /// # Errors
    /// [`IdentityError::Entropy`], or [`IdentityError::Issue`].
    pub fn certify_successor(&self, successor: &Self) -> Result<String, IdentityError> {
        let uri = name::authority_uri(self.cluster);
        let name = successor.common_name.clone();
        let mut params = params(name, &uri, Validity::from_now(AUTHORITY_LIFE))?;
        describe_authority(&mut params, successor.key_id.clone());
        params.use_authority_key_identifier_extension = true;
        self.certify(&params, &successor.key)
    }

    /// Reads an authority from the texts of [`Self::cert_pem`] and [`Self::key_pem`].
    ///
    /// # Errors
    /// [`IdentityError::Malformed`] or [`IdentityError::KeyMismatch`], naming `ca.pem` or `ca.key`.
    pub fn from_pem(cert_pem: &str, key_pem: &str) -> Result<Self, IdentityError> {
        Self::read(cert_pem, key_pem, (Path::new(CA_FILE), Path::new(CA_KEY_FILE)))
    }

    /// Finds the authority of a private key in `bundle`, such as a `ca.pem` with two authorities.
    ///
    /// # Errors
    /// As [`Self::from_pem`]; `KeyMismatch` if the key belongs to none of them.
    pub fn from_bundle(bundle: &str, key_pem: &str) -> Result<Self, IdentityError> {
        Self::find(bundle, key_pem, (Path::new(CA_FILE), Path::new(CA_KEY_FILE)))
    }

    /// [`Self::from_bundle`] with the key in the file `key`. `ca` is the path of the bundle, for errors.
    pub(super) fn load(bundle: &str, ca: &Path, key: &Path) -> Result<Self, IdentityError> {
        Self::find(bundle, &read_key(key)?, (ca, key))
    }

    fn find(bundle: &str, key_pem: &str, files: (&Path, &Path)) -> Result<Self, IdentityError> {
        let mut outcome = Err(IdentityError::Malformed {
            path: files.0.to_path_buf(),
            cause: "it holds no certificate",
        });
        for section in sections(bundle) {
            match Self::read(section, key_pem, files) {
                Ok(found) => return Ok(found),
                Err(error @ IdentityError::KeyMismatch { .. }) => outcome = Err(error),
                // A key mismatch explains more than an error in the text after the last certificate.
                Err(_) if matches!(outcome, Err(IdentityError::KeyMismatch { .. })) => {}
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    /// Reads one certificate and its key. The paths are for errors.
    fn read(cert_pem: &str, key_pem: &str, (ca, key_file): (&Path, &Path)) -> Result<Self, IdentityError> {
        let malformed = |file: &Path, cause| IdentityError::Malformed {
            path: file.to_path_buf(),
            cause,
        };
        let key = private_key(key_pem, key_file, &Provider::default())?;
        let key = key
            .signing_key()
            .map_err(|_| malformed(key_file, "it holds no Ed25519 or P-256 private key"))?;
        let der = CertificateDer::from_pem_slice(boundaries_on_lines(cert_pem).as_bytes())
            .map_err(|_| malformed(ca, "it holds no certificate"))?;
        let read = AuthorityFields::read(&der)
            .ok_or_else(|| malformed(ca, "it is not the authority of a rivven cluster"))?;
        if read.public_key != key.public_key() {
            return Err(IdentityError::KeyMismatch {
                path: ca.to_path_buf(),
                key: key_file.to_path_buf(),
            });
        }
        Ok(Self {
            cluster: read.cluster,
            certificate_pem: cert_pem.to_owned(),
            fingerprint: sha256(&der),
            common_name: read.common_name,
            key_id: read.key_id,
            key,
            template: SanTemplate::default(),
            grants: KeyGrants::default(),
            role: None,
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
    pub fn with_key_grants(mut self, grants: KeyGrants) -> Self {
        self.grants = grants;
        self
    }

    /// Gives operators and clients that get a certificate later this role. By default, operators are
    /// [`AccessRole::Admin`], and clients [`AccessRole::Client`].
    #[must_use]
    pub fn with_role(mut self, role: AccessRole) -> Self {
        self.role = Some(role);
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
            certificate_pem: self.sign(&key, &name.into(), validity)?,
            key_pem: key.to_pem(),
        })
    }

    /// Signs a certificate, PEM, for the key in `request`.
    ///
    /// The request (RFC 2986, DER) proves possession of the key. Its other fields are ignored: the name comes
    /// from the caller.
    ///
    /// # Errors
    /// [`IdentityError::BadRequest`], [`IdentityError::Entropy`], or [`IdentityError::Issue`].
    pub fn sign_request(
        &self,
        request: &[u8],
        name: impl Into<CertificateName>,
        validity: Validity,
    ) -> Result<String, IdentityError> {
        self.sign(&ProvenKey::read(request)?, &name.into(), validity)
    }

    /// Signs a new certificate, PEM, for the key and name of `identity`, valid for one year.
    ///
    /// # Errors
    /// As [`Self::sign_request`].
    pub fn renew(&self, identity: &NodeIdentity) -> Result<String, IdentityError> {
        let name = identity.name().clone();
        self.sign_request(&identity.request()?, name, Validity::from_now(NODE_LIFE))
    }

    fn sign(
        &self,
        key: &impl PublicKeyData,
        name: &CertificateName,
        validity: Validity,
    ) -> Result<String, IdentityError> {
        let common = DnValue::Utf8String(format!("rivven {}", name.subject));
        let mut params = params(common, &self.template.render(name), validity)?;
        for uri in self.access_uris(&name.subject) {
            let uri = uri.try_into().map_err(issue_error)?;
            params.subject_alt_names.push(SanType::URI(uri));
        }
        if name.subject.is_member() {
            let name = name::dns_name(name.subject.node())
                .try_into()
                .map_err(issue_error)?;
            params.subject_alt_names.push(SanType::DnsName(name));
        }
        describe_holder(&mut params, name.subject.is_member(), key);
        self.certify(&params, key)
    }

    /// Signs a certificate, PEM, for `key`.
    pub(super) fn certify(
        &self,
        params: &CertificateParams,
        key: &impl PublicKeyData,
    ) -> Result<String, IdentityError> {
        let mut own = CertificateParams::default();
        own.distinguished_name = common_name(self.common_name.clone());
        own.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        own.key_identifier_method = KeyIdMethod::PreSpecified(self.key_id.clone());
        let issuer = Issuer::from_params(&own, &self.key);
        let certificate = params.signed_by(key, &issuer).map_err(issue_error)?;
        Ok(certificate.pem())
    }

    /// URIs that state role and keys of `subject`, unless they are the usual ones.
    fn access_uris(&self, subject: &Subject) -> Vec<String> {
        let usual = AccessRole::default_of(subject);
        let role = self.role.filter(|role| usual.is_some_and(|usual| usual != *role));
        let is_restricted = role.is_some() || matches!(subject, Subject::Client(_));
        let grants = self.grants.list().iter().filter(|_| is_restricted);
        role.map(AccessRole::uri)
            .into_iter()
            .chain(grants.map(ToString::to_string))
            .collect()
    }

    /// Cluster of this authority.
    #[must_use]
    pub const fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Name of the authority, which [`CertificateRecord::issuer`](super::CertificateRecord::issuer) repeats.
    #[must_use]
    pub fn name(&self) -> &str {
        match &self.common_name {
            DnValue::Utf8String(name) => name,
            DnValue::PrintableString(name) => name.as_str(),
            _ => "",
        }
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

/// Fields of an authority's certificate.
struct AuthorityFields {
    cluster: ClusterId,
    common_name: DnValue,
    key_id: Vec<u8>,
    public_key: Vec<u8>,
}

impl AuthorityFields {
    /// Reads the certificate of an authority. `None` unless it has the form that
    /// [`CertificateAuthority::generate`] creates: issued certificates must repeat the issuer's name exactly,
    /// which is ensured for this form only.
    fn read(der: &CertificateDer<'_>) -> Option<Self> {
        let certificate = Certificate::read(der).ok()?;
        let uris = webpki::EndEntityCert::try_from(der).ok()?;
        Some(Self {
            cluster: uris.valid_uri_names().find_map(name::authority_cluster)?,
            common_name: match certificate.common_name().ok()? {
                CommonName::Utf8(name) => DnValue::Utf8String(name.into()),
                CommonName::Printable(name) => DnValue::PrintableString(name.try_into().ok()?),
            },
            key_id: certificate.subject_key_id().ok()??.to_vec(),
            public_key: certificate.key.bytes.to_vec(),
        })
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
    params.use_authority_key_identifier_extension = true;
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
