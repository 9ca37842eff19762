//! Parser for some fields of certificates and signing requests. `webpki` verifies certificates.

use der::{
    DateTime, Decode, Encode, Reader, Result, SliceReader, Tag, Tagged,
    asn1::{AnyRef, BitStringRef, GeneralizedTime, ObjectIdentifier, UtcTime},
};

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");
const SUBJECT_KEY_ID: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.14");
const KEY_USAGE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.15");
const ALTERNATIVE_NAMES: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.17");
const NAME_CONSTRAINTS: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.30");

/// Tags of two kinds of names (RFC 5280, section 4.2.1.6).
pub(super) const DIRECTORY_NAME: u8 = 0xa4;
pub(super) const URI: u8 = 0x86;

/// Bit `keyCertSign` in the first byte of the key usage (RFC 5280, section 4.2.1.3).
const KEY_CERT_SIGN: u8 = 0x04;

/// Positions of the names among the signed fields of a certificate with a version.
const ISSUER_FIELD: usize = 3;
const SUBJECT_FIELD: usize = 5;

/// Parsed certificate (RFC 5280, section 4.1).
pub(crate) struct Certificate<'a> {
    /// Serial number, big endian, without a leading zero byte.
    pub(crate) serial: &'a [u8],
    pub(crate) not_before: DateTime,
    pub(crate) not_after: DateTime,
    pub(crate) key: PublicKey<'a>,
    issuer: AnyRef<'a>,
    subject: AnyRef<'a>,
    extensions: Option<AnyRef<'a>>,
}

/// Public key of a certificate or signing request.
pub(crate) struct PublicKey<'a> {
    /// Algorithm identifier with its parameters.
    pub(crate) algorithm: &'a [u8],
    pub(crate) bytes: &'a [u8],
}

/// Extension of a certificate.
pub(super) struct Extension<'a> {
    pub(super) id: ObjectIdentifier,
    pub(super) is_critical: bool,
    value: &'a [u8],
}

/// Parsed signing request (PKCS #10, RFC 2986, section 4).
pub(crate) struct Request<'a> {
    /// Signed part of the request.
    pub(crate) info: &'a [u8],
    pub(crate) key: PublicKey<'a>,
    /// Algorithm identifier of the signature.
    pub(crate) algorithm: &'a [u8],
    pub(crate) signature: &'a [u8],
}

impl<'a> Certificate<'a> {
    pub(crate) fn read(der: &'a [u8]) -> Result<Self> {
        fields(der, |outer| {
            let read = outer.sequence(Self::read_signed)?;
            // Signature algorithm and signature.
            skip(outer, 2)?;
            Ok(read)
        })
    }

    fn read_signed(reader: &mut SliceReader<'a>) -> Result<Self> {
        // Optional version, which X.509 v1 lacks.
        if Tag::peek(reader)?.is_context_specific() {
            skip(reader, 1)?;
        }
        let serial = of(Tag::Integer, reader.tlv_bytes()?)?;
        let serial = serial.strip_prefix(&[0]).unwrap_or(serial);
        // Signature algorithm.
        skip(reader, 1)?;
        let issuer = AnyRef::decode(reader)?;
        let (not_before, not_after) =
            reader.sequence(|times| Ok::<_, der::Error>((time(times)?, time(times)?)))?;
        let subject = AnyRef::decode(reader)?;
        let key = PublicKey::read(reader)?;
        // Extensions are the last field, after two obsolete optional ones.
        let mut extensions = None;
        while !reader.is_finished() {
            extensions = Some(AnyRef::decode(reader)?);
        }
        Ok(Self {
            serial,
            not_before,
            not_after,
            key,
            issuer,
            subject,
            extensions,
        })
    }

    /// Whether the issuer's name in this certificate is the subject of `authority`.
    pub(crate) fn names_issuer(&self, authority: &Certificate<'_>) -> bool {
        self.issuer == authority.subject
    }

    /// Name of the issuer, for people: the common name, or else the last part of its distinguished name.
    pub(crate) fn issuer(&self) -> String {
        short_name(self.issuer).unwrap_or_else(|_| "an authority without a name".into())
    }

    /// Name of the subject in the same form as [`Self::issuer`].
    pub(crate) fn subject_name(&self) -> String {
        short_name(self.subject).unwrap_or_default()
    }

    /// Encoded parts of the subject, which certificates of an authority must repeat byte by byte.
    pub(super) fn subject(&self) -> &'a [u8] {
        self.subject.value()
    }

    /// Whether the subject consists of the common name `name`, encoded as this project does.
    pub(super) fn is_named_only(&self, name: &str) -> bool {
        attributes(self.subject).is_ok_and(|all| {
            matches!(all[..], [(COMMON_NAME, text)] if text.tag() == Tag::Utf8String && text.value() == name.as_bytes())
        })
    }

    /// Subject key identifier, which issued certificates repeat as their authority key identifier.
    pub(crate) fn subject_key_id(&self) -> Option<&'a [u8]> {
        of(Tag::OctetString, self.extension(SUBJECT_KEY_ID)?).ok()
    }

    /// Whether the key may sign certificates: it has that usage, or none is named.
    pub(super) fn may_sign_certificates(&self) -> bool {
        self.extension(KEY_USAGE).is_none_or(|usage| {
            let first = BitStringRef::from_der(usage)
                .ok()
                .and_then(|bits| bits.raw_bytes().first().copied());
            first.is_some_and(|bits| bits & KEY_CERT_SIGN != 0)
        })
    }

    /// URIs among the subject's alternative names.
    pub(super) fn uris(&self) -> impl Iterator<Item = &'a str> {
        let names = self.extension(ALTERNATIVE_NAMES).into_iter().flat_map(children);
        names
            .filter(|name| name.first() == Some(&URI))
            .filter_map(|name| std::str::from_utf8(AnyRef::from_der(name).ok()?.value()).ok())
    }

    /// Tags of the kinds of names that this authority permits or excludes (RFC 5280, section 4.2.1.10).
    pub(super) fn constrained_kinds(&self) -> Vec<u8> {
        let lists = self.extension(NAME_CONSTRAINTS).into_iter().flat_map(children);
        let bases = lists.flat_map(children).flat_map(children);
        bases.filter_map(|base| base.first().copied()).collect()
    }

    /// Extensions that are well-formed.
    pub(super) fn extensions(&self) -> impl Iterator<Item = Extension<'a>> {
        let list = self
            .extensions
            .into_iter()
            .flat_map(|list| children(list.value()));
        list.filter_map(|der| fields(der, extension).ok())
    }

    fn extension(&self, id: ObjectIdentifier) -> Option<&'a [u8]> {
        self.extensions()
            .find(|found| found.id == id)
            .map(|found| found.value)
    }
}

/// Certificate whose names are being replaced, and that must be signed again.
///
/// rcgen cannot write all names: it knows no repeated attributes, such as `DC=com,DC=example`, and no parts with several.
pub(super) struct Renamed<'a> {
    /// Part to sign.
    pub(super) signed: Vec<u8>,
    algorithm: &'a [u8],
}

impl<'a> Renamed<'a> {
    /// `certificate` with another issuer and possibly subject, both as [`Certificate::subject`] returns them.
    pub(super) fn new(certificate: &'a [u8], issuer: &[u8], subject: Option<&[u8]>) -> Result<Self> {
        let (signed, algorithm, _) = fields(certificate, |outer| {
            Ok((outer.tlv_bytes()?, outer.tlv_bytes()?, outer.tlv_bytes()?))
        })?;
        let mut content = Vec::new();
        for (at, field) in children(signed).into_iter().enumerate() {
            match (at, subject) {
                (ISSUER_FIELD, _) => content.extend(encode(Tag::Sequence, issuer)?),
                (SUBJECT_FIELD, Some(subject)) => content.extend(encode(Tag::Sequence, subject)?),
                _ => content.extend(field),
            }
        }
        let signed = encode(Tag::Sequence, &content)?;
        Ok(Self { signed, algorithm })
    }

    /// Complete certificate, DER.
    pub(super) fn with_signature(&self, signature: &[u8]) -> Result<Vec<u8>> {
        // The first byte is the number of unused bits.
        let bits = encode(Tag::BitString, &[&[0], signature].concat())?;
        encode(Tag::Sequence, &[&self.signed, self.algorithm, &bits].concat())
    }
}

impl<'a> Request<'a> {
    pub(crate) fn read(der: &'a [u8]) -> Result<Self> {
        fields(der, |outer| {
            let info = outer.tlv_bytes()?;
            let key = fields(info, |info| {
                // Version and subject; attributes follow the key.
                skip(info, 2)?;
                let key = PublicKey::read(info)?;
                skip(info, 1)?;
                Ok(key)
            })?;
            Ok(Self {
                info,
                key,
                algorithm: sequence(outer)?,
                signature: BitStringRef::decode(outer)?.raw_bytes(),
            })
        })
    }
}

impl<'a> PublicKey<'a> {
    fn read(reader: &mut SliceReader<'a>) -> Result<Self> {
        reader.sequence(|info| {
            Ok(Self {
                algorithm: sequence(info)?,
                bytes: BitStringRef::decode(info)?.raw_bytes(),
            })
        })
    }
}

/// Bytes as upper-case hexadecimal digits, the usual form of serial numbers.
pub(super) fn hex(bytes: &[u8]) -> String {
    data_encoding::HEXUPPER.encode(bytes)
}

/// Last common name in a distinguished name, or else its last part, by convention the most specific one.
fn short_name(name: AnyRef<'_>) -> Result<String> {
    let all = attributes(name)?;
    let chosen = all.iter().rfind(|(kind, _)| *kind == COMMON_NAME).or(all.last());
    let text = chosen.map(|(_, text)| text.value()).unwrap_or_default();
    // Lossy conversion is sufficient: the name is only shown to the operator who provided the file.
    Ok(String::from_utf8_lossy(text).replace(char::is_control, " "))
}

/// Kinds and values of all attributes in a distinguished name.
fn attributes(name: AnyRef<'_>) -> Result<Vec<(ObjectIdentifier, AnyRef<'_>)>> {
    let all = values(name.value()).into_iter().flat_map(children);
    all.map(|der| {
        fields(der, |pair| {
            Ok((ObjectIdentifier::decode(pair)?, AnyRef::decode(pair)?))
        })
    })
    .collect()
}

/// Encoded values that follow each other in `content`, up to the first malformed one.
fn values(content: &[u8]) -> Vec<&[u8]> {
    let Ok(mut reader) = SliceReader::new(content) else {
        return Vec::new();
    };
    std::iter::from_fn(|| reader.tlv_bytes().ok()).collect()
}

/// Encoded values within the sequence or set `der`.
fn children(der: &[u8]) -> Vec<&[u8]> {
    AnyRef::from_der(der).map_or_else(|_| Vec::new(), |any| values(any.value()))
}

fn encode(tag: Tag, content: &[u8]) -> Result<Vec<u8>> {
    let any = AnyRef::new(tag, content)?;
    let mut der = vec![0; usize::try_from(any.encoded_len()?)?];
    any.encode_to_slice(&mut der)?;
    Ok(der)
}

/// Reads the fields of `der`, which must be one sequence without trailing data.
fn fields<'a, T>(der: &'a [u8], read: impl FnOnce(&mut SliceReader<'a>) -> Result<T>) -> Result<T> {
    let mut reader = SliceReader::new(der)?;
    let value = reader.sequence(read)?;
    reader.finish()?;
    Ok(value)
}

fn skip(reader: &mut SliceReader<'_>, fields: usize) -> Result<()> {
    (0..fields).try_for_each(|_| reader.tlv_bytes().map(|_| ()))
}

/// Content of a DER value with this tag.
fn of(tag: Tag, der: &[u8]) -> Result<&[u8]> {
    let any = AnyRef::from_der(der)?;
    any.tag().assert_eq(tag)?;
    Ok(any.value())
}

/// Content of the next value, which must be a sequence.
fn sequence<'a>(reader: &mut SliceReader<'a>) -> Result<&'a [u8]> {
    of(Tag::Sequence, reader.tlv_bytes()?)
}

fn time(reader: &mut SliceReader<'_>) -> Result<DateTime> {
    Ok(match Tag::peek(reader)? {
        Tag::UtcTime => UtcTime::decode(reader)?.to_date_time(),
        _ => GeneralizedTime::decode(reader)?.to_date_time(),
    })
}

fn extension<'a>(reader: &mut SliceReader<'a>) -> Result<Extension<'a>> {
    Ok(Extension {
        id: ObjectIdentifier::decode(reader)?,
        is_critical: Tag::peek(reader)? == Tag::Boolean && bool::decode(reader)?,
        value: of(Tag::OctetString, reader.tlv_bytes()?)?,
    })
}
