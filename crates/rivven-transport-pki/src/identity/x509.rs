//! Fields of certificates and signing requests. `x509-cert` decodes them, and `webpki` verifies certificates.

use std::{net::IpAddr, time::Duration};

use der::{
    Any, Decode, Encode as _, EncodeValue, Result, Sequence, Tag, Tagged,
    asn1::{BitString, ObjectIdentifier},
    oid::AssociatedOid,
};
use x509_cert::{
    SubjectPublicKeyInfo, Version,
    ext::{
        Extension,
        pkix::{KeyUsage, NameConstraints, SubjectAltName, SubjectKeyIdentifier, name::GeneralName},
    },
    name::Name,
    request::{CertReq, ExtensionReq},
    time::Validity,
};

use super::host::{HostName, ip_of};

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// Certificate (RFC 5280, section 4.1).
///
/// `x509_cert::Certificate` refuses certificates that `webpki` accepts: those with a long serial number, and those with an
/// extension whose id is a UUID. Its names also cannot be replaced.
#[derive(Sequence)]
struct Encoded {
    signed: Signed,
    algorithm: Any,
    signature: BitString,
}

/// Signed part of a certificate.
#[derive(Sequence)]
struct Signed {
    #[asn1(context_specific = "0", default = "Default::default")]
    version: Version,
    serial: Any,
    algorithm: Any,
    issuer: Any,
    validity: Validity,
    subject: Any,
    key: SubjectPublicKeyInfo,
    #[asn1(context_specific = "1", tag_mode = "IMPLICIT", optional = "true")]
    issuer_id: Option<BitString>,
    #[asn1(context_specific = "2", tag_mode = "IMPLICIT", optional = "true")]
    subject_id: Option<BitString>,
    #[asn1(context_specific = "3", tag_mode = "EXPLICIT", optional = "true")]
    extensions: Option<Vec<Any>>,
}

/// Parsed certificate.
pub(crate) struct Certificate {
    /// Start of the validity, since 1970.
    pub(crate) not_before: Duration,
    /// End of the validity, since 1970.
    pub(crate) not_after: Duration,
    pub(crate) key: PublicKey,
    signed: Signed,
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
    /// Hosts that the certificate is to name.
    pub(crate) hosts: Vec<HostName>,
}

impl Certificate {
    pub(crate) fn read(der: &[u8]) -> Result<Self> {
        let Encoded { signed, .. } = Encoded::from_der(der)?;
        Ok(Self {
            not_before: signed.validity.not_before.to_unix_duration(),
            not_after: signed.validity.not_after.to_unix_duration(),
            key: PublicKey::of(&signed.key)?,
            signed,
        })
    }

    /// Serial number, big endian, without a leading zero byte.
    pub(crate) fn serial(&self) -> &[u8] {
        let serial = self.signed.serial.value();
        serial.strip_prefix(&[0]).unwrap_or(serial)
    }

    /// Whether the issuer's name in this certificate is the subject of `authority`.
    pub(crate) fn names_issuer(&self, authority: &Self) -> bool {
        self.signed.issuer == authority.signed.subject
    }

    /// Name of the issuer, for people: the common name, or else the last part of its distinguished name.
    pub(crate) fn issuer(&self) -> String {
        short_name(&self.signed.issuer).unwrap_or_else(|_| "an authority without a name".into())
    }

    /// Name of the subject in the same form as [`Self::issuer`].
    pub(crate) fn subject_name(&self) -> String {
        short_name(&self.signed.subject).unwrap_or_default()
    }

    /// Encoded parts of the subject, which certificates of an authority must repeat byte by byte.
    pub(super) fn subject(&self) -> &[u8] {
        self.signed.subject.value()
    }

    /// Whether the subject consists of the common name `name`, encoded as this project does.
    pub(super) fn is_named_only(&self, name: &str) -> bool {
        let subject: Name = self.signed.subject.decode_as().unwrap_or_default();
        let attributes = Vec::from_iter(subject.iter());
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

    fn alt_names(&self) -> Vec<GeneralName> {
        let names = self.extension::<SubjectAltName>().and_then(Result::ok);
        names.map(|names| names.0).unwrap_or_default()
    }

    /// Hosts among the subject's alternative names.
    pub(super) fn hosts(&self) -> Vec<HostName> {
        HostName::among(&self.alt_names())
    }

    /// IP addresses among the subject's alternative names.
    pub(super) fn ip_addresses(&self) -> Vec<IpAddr> {
        let address = |name| match name {
            GeneralName::IpAddress(bytes) => ip_of(bytes.as_bytes()),
            _ => None,
        };
        self.alt_names().into_iter().filter_map(address).collect()
    }

    /// URIs among the subject's alternative names.
    pub(super) fn uris(&self) -> Vec<String> {
        let uri = |name| match name {
            GeneralName::UniformResourceIdentifier(uri) => Some(uri.to_string()),
            _ => None,
        };
        self.alt_names().into_iter().filter_map(uri).collect()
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

    /// Extensions that can be decoded.
    pub(super) fn extensions(&self) -> impl Iterator<Item = Extension> {
        let encoded = self.signed.extensions.iter().flatten();
        encoded.filter_map(|extension| extension.decode_as().ok())
    }

    /// First extension of the type `T`, or the reason why its value cannot be decoded.
    fn extension<T>(&self) -> Option<Result<T>>
    where
        T: for<'a> Decode<'a, Error = der::Error> + AssociatedOid,
    {
        let found = self.extensions().find(|found| found.extn_id == T::OID)?;
        Some(T::from_der(found.extn_value.as_bytes()))
    }
}

/// Certificate whose names are being replaced, and that must be signed again.
///
/// rcgen cannot write all names: it knows no repeated attributes, such as `DC=com,DC=example`, and no parts with several.
pub(super) struct Renamed(Encoded);

impl Renamed {
    /// `certificate` with another issuer and possibly subject, both as [`Certificate::subject`] returns them.
    pub(super) fn new(certificate: &[u8], issuer: &[u8], subject: Option<&[u8]>) -> Result<Self> {
        let mut encoded = Encoded::from_der(certificate)?;
        encoded.signed.issuer = Any::new(Tag::Sequence, issuer)?;
        if let Some(subject) = subject {
            encoded.signed.subject = Any::new(Tag::Sequence, subject)?;
        }
        Ok(Self(encoded))
    }

    /// Part to sign, DER.
    pub(super) fn signed(&self) -> Result<Vec<u8>> {
        self.0.signed.to_der()
    }

    /// Complete certificate, DER.
    pub(super) fn with_signature(mut self, signature: &[u8]) -> Result<Vec<u8>> {
        self.0.signature = BitString::from_bytes(signature)?;
        self.0.to_der()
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
            hosts: HostName::among(&requested_names(&request).unwrap_or_default()),
        })
    }
}

/// Alternative names in the extension request of `request` (RFC 2985, section 5.4.2).
fn requested_names(request: &CertReq) -> Option<Vec<GeneralName>> {
    let mut attributes = request.info.attributes.iter();
    let attribute = attributes.find(|attribute| attribute.oid == ExtensionReq::OID)?;
    let encoded = attribute.values.iter().next()?.to_der().ok()?;
    let mut extensions = Vec::<Extension>::from_der(&encoded).ok()?.into_iter();
    let found = extensions.find(|extension| extension.extn_id == SubjectAltName::OID)?;
    let names = SubjectAltName::from_der(found.extn_value.as_bytes()).ok()?;
    Some(names.0)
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
fn short_name(name: &Any) -> Result<String> {
    let name: Name = name.decode_as()?;
    let common = name
        .iter()
        .filter(|attribute| attribute.oid == COMMON_NAME)
        .last();
    let chosen = common.or_else(|| name.iter().last());
    let text = chosen
        .map(|attribute| attribute.value.value())
        .unwrap_or_default();
    // Lossy conversion is sufficient: the name is only shown to the operator who provided the file.
    Ok(String::from_utf8_lossy(text).replace(char::is_control, " "))
}

/// Encoding of `value` without its tag and length.
fn content(value: &(impl Tagged + EncodeValue)) -> Result<Vec<u8>> {
    Ok(Any::encode_from(value)?.value().to_vec())
}

#[cfg(test)]
mod tests {
    use rivven_crypto::SigningKey;

    use super::*;

    #[test]
    fn a_long_serial_number_and_an_extension_with_a_huge_id_are_accepted() {
        let mut params = rcgen::CertificateParams::default();
        params.serial_number = Some(vec![1; 30].into());
        params.key_usages = vec![rcgen::KeyUsagePurpose::DigitalSignature];
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.key_identifier_method = rcgen::KeyIdMethod::PreSpecified(vec![7]);
        let unknown = rcgen::CustomExtension::from_oid_content(&[2, 25, u64::MAX], vec![5, 0]);
        params.custom_extensions.push(unknown);
        let issued = params.self_signed(&SigningKey::generate().unwrap()).unwrap();

        let certificate = Certificate::read(issued.der()).unwrap();
        assert_eq!(certificate.serial(), [1; 30]);
        assert_eq!(certificate.subject_key_id(), Some(vec![7]));
        assert!(!certificate.may_sign_certificates());
    }
}
