//! Fields of certificates and signing requests. `x509-cert` parses them, and `webpki` verifies certificates.

use std::time::Duration;

use x509_cert::{
    SubjectPublicKeyInfo,
    certificate::{CertificateInner, Profile, TbsCertificateInner},
    der::{
        Any, Decode, Encode as _, EncodeValue, ErrorKind, Result, Tag, Tagged,
        asn1::{BitStringRef, ObjectIdentifier},
        oid::AssociatedOid,
    },
    ext::{
        Extension,
        pkix::{KeyUsage, NameConstraints, SubjectAltName, SubjectKeyIdentifier, name::GeneralName},
    },
    name::Name,
    request::CertReq,
    serial_number::SerialNumber,
};

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// Positions of the names among the signed fields of a certificate with a version (RFC 5280, section 4.1).
const ISSUER_FIELD: usize = 3;
const SUBJECT_FIELD: usize = 5;

/// RFC 5280 without its limit on the length of serial numbers, which `webpki` does not enforce either.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct AnySerial;

impl Profile for AnySerial {
    fn check_serial_number(_serial: &SerialNumber<Self>) -> Result<()> {
        Ok(())
    }
}

/// Parsed certificate.
pub(crate) struct Certificate {
    /// Start of the validity, since 1970.
    pub(crate) not_before: Duration,
    /// End of the validity, since 1970.
    pub(crate) not_after: Duration,
    pub(crate) key: PublicKey,
    /// Encoded parts of the subject, which certificates of an authority must repeat byte by byte.
    pub(super) subject: Vec<u8>,
    parsed: CertificateInner<AnySerial>,
}

/// Public key of a certificate or signing request.
pub(crate) struct PublicKey {
    /// Algorithm identifier with its parameters.
    pub(crate) algorithm: Vec<u8>,
    pub(crate) bytes: Vec<u8>,
}

/// Parsed signing request (PKCS #10, RFC 2986, section 4).
pub(crate) struct Request {
    /// Signed part of the request.
    pub(crate) info: Vec<u8>,
    pub(crate) key: PublicKey,
    /// Algorithm identifier of the signature.
    pub(crate) algorithm: Vec<u8>,
    pub(crate) signature: Vec<u8>,
}

impl Certificate {
    pub(crate) fn read(der: &[u8]) -> Result<Self> {
        let parsed = CertificateInner::<AnySerial>::from_der(der)?;
        let signed = parsed.tbs_certificate();
        Ok(Self {
            not_before: signed.validity().not_before.to_unix_duration(),
            not_after: signed.validity().not_after.to_unix_duration(),
            key: PublicKey::of(signed.subject_public_key_info())?,
            subject: content(signed.subject())?,
            parsed,
        })
    }

    /// Serial number, big endian, without a leading zero byte.
    pub(crate) fn serial(&self) -> &[u8] {
        let serial = self.signed().serial_number().as_bytes();
        serial.strip_prefix(&[0]).unwrap_or(serial)
    }

    /// Whether the issuer's name in this certificate is the subject of `authority`.
    pub(crate) fn names_issuer(&self, authority: &Self) -> bool {
        self.signed().issuer() == authority.signed().subject()
    }

    /// Name of the issuer, for people: the common name, or else the last part of its distinguished name.
    pub(crate) fn issuer(&self) -> String {
        short_name(self.signed().issuer())
    }

    /// Name of the subject in the same form as [`Self::issuer`].
    pub(crate) fn subject_name(&self) -> String {
        short_name(self.signed().subject())
    }

    /// Whether the subject consists of the common name `name`, encoded as this project does.
    pub(super) fn is_named_only(&self, name: &str) -> bool {
        let attributes = Vec::from_iter(self.signed().subject().iter());
        let [only] = attributes[..] else {
            return false;
        };
        only.oid == COMMON_NAME
            && only.value.tag() == Tag::Utf8String
            && only.value.value() == name.as_bytes()
    }

    /// Subject key identifier, which issued certificates repeat as their authority key identifier.
    pub(crate) fn subject_key_id(&self) -> Option<Vec<u8>> {
        let id = self.extension::<SubjectKeyIdentifier>()?.ok()?;
        Some(id.0.as_bytes().to_vec())
    }

    /// Whether the key may sign certificates: it has that usage, or none is named.
    pub(super) fn may_sign_certificates(&self) -> bool {
        self.extension::<KeyUsage>()
            .is_none_or(|usage| usage.is_ok_and(|usage| usage.key_cert_sign()))
    }

    /// URIs among the subject's alternative names.
    pub(super) fn uris(&self) -> Vec<String> {
        let Some(Ok(SubjectAltName(names))) = self.extension() else {
            return Vec::new();
        };
        let uri = |name| match name {
            GeneralName::UniformResourceIdentifier(uri) => Some(uri.to_string()),
            _ => None,
        };
        names.into_iter().filter_map(uri).collect()
    }

    /// Names that this authority permits or excludes (RFC 5280, section 4.2.1.10).
    pub(super) fn constrained_names(&self) -> Vec<GeneralName> {
        let Some(Ok(constraints)) = self.extension::<NameConstraints>() else {
            return Vec::new();
        };
        let lists = [constraints.permitted_subtrees, constraints.excluded_subtrees];
        let subtrees = lists.into_iter().flatten().flatten();
        subtrees.map(|subtree| subtree.base).collect()
    }

    pub(super) fn extensions(&self) -> &[Extension] {
        self.signed().extensions().map_or(&[], Vec::as_slice)
    }

    /// First extension of the type `T`, or the reason why it cannot be decoded.
    fn extension<'a, T: Decode<'a> + AssociatedOid>(&'a self) -> Option<std::result::Result<T, T::Error>> {
        let found = self.extensions().iter().find(|found| found.extn_id == T::OID)?;
        Some(T::from_der(found.extn_value.as_bytes()))
    }

    fn signed(&self) -> &TbsCertificateInner<AnySerial> {
        self.parsed.tbs_certificate()
    }
}

/// Certificate whose names are being replaced, and that must be signed again.
///
/// rcgen cannot write all names: it knows no repeated attributes, such as `DC=com,DC=example`, and no parts with several.
pub(super) struct Renamed {
    /// Part to sign.
    pub(super) signed: Vec<u8>,
    algorithm: Any,
}

impl Renamed {
    /// `certificate` with another issuer and possibly subject, both encoded as [`Certificate::subject`].
    pub(super) fn new(certificate: &[u8], issuer: &[u8], subject: Option<&[u8]>) -> Result<Self> {
        let parts = Vec::<Any>::from_der(certificate)?;
        let Ok([signed, algorithm, _signature]) = <[Any; 3]>::try_from(parts) else {
            return Err(ErrorKind::Failed.into());
        };
        let mut fields: Vec<Any> = signed.decode_as()?;
        for (at, field) in fields.iter_mut().enumerate() {
            match (at, subject) {
                (ISSUER_FIELD, _) => *field = Any::new(Tag::Sequence, issuer)?,
                (SUBJECT_FIELD, Some(subject)) => *field = Any::new(Tag::Sequence, subject)?,
                _ => {}
            }
        }
        let signed = fields.to_der()?;
        Ok(Self { signed, algorithm })
    }

    /// Complete certificate, DER.
    pub(super) fn with_signature(self, signature: &[u8]) -> Result<Vec<u8>> {
        let signature = Any::encode_from(&BitStringRef::from_bytes(signature)?)?;
        vec![Any::from_der(&self.signed)?, self.algorithm, signature].to_der()
    }
}

impl Request {
    pub(crate) fn read(der: &[u8]) -> Result<Self> {
        let request = CertReq::from_der(der)?;
        Ok(Self {
            info: request.info.to_der()?,
            key: PublicKey::of(&request.info.public_key)?,
            algorithm: content(&request.algorithm)?,
            signature: request.signature.raw_bytes().to_vec(),
        })
    }
}

impl PublicKey {
    fn of(info: &SubjectPublicKeyInfo) -> Result<Self> {
        Ok(Self {
            algorithm: content(&info.algorithm)?,
            bytes: info.subject_public_key.raw_bytes().to_vec(),
        })
    }
}

/// Bytes as upper-case hexadecimal digits, the usual form of serial numbers.
pub(super) fn hex(bytes: &[u8]) -> String {
    data_encoding::HEXUPPER.encode(bytes)
}

/// Last common name in a distinguished name, or else its last part, by convention the most specific one.
fn short_name(name: &Name) -> String {
    let common = name
        .iter()
        .filter(|attribute| attribute.oid == COMMON_NAME)
        .last();
    let chosen = common.or_else(|| name.iter().last());
    let text = chosen
        .map(|attribute| attribute.value.value())
        .unwrap_or_default();
    // Lossy conversion is sufficient: the name is only shown to the operator who provided the file.
    String::from_utf8_lossy(text).replace(char::is_control, " ")
}

/// Encoding of `value` without its tag and length.
fn content(value: &(impl Tagged + EncodeValue)) -> Result<Vec<u8>> {
    Ok(Any::encode_from(value)?.value().to_vec())
}
