//! Parser for some fields of certificates and signing requests. `webpki` verifies certificates.

use der::{
    DateTime, Decode, Reader, Result, SliceReader, Tag, Tagged,
    asn1::{AnyRef, BitStringRef, GeneralizedTime, ObjectIdentifier, UtcTime},
};

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");
const SUBJECT_KEY_ID: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.14");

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

/// Common name with its encoding, which certificates of an authority must repeat.
pub(crate) enum CommonName<'a> {
    /// UTF8String, as this project and OpenSSL write.
    Utf8(&'a str),
    /// PrintableString, as programs in Go write, cert-manager among them.
    Printable(&'a str),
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

    /// Name of the issuer, for people: the last part of its distinguished name, usually the common name.
    pub(crate) fn issuer(&self) -> String {
        last_text(self.issuer).unwrap_or_else(|_| "an authority without a name".into())
    }

    /// Name of the subject in the same form as [`Self::issuer`].
    pub(crate) fn subject_name(&self) -> String {
        last_text(self.subject).unwrap_or_default()
    }

    /// Subject's common name, in its encoding. Fails if the subject has other parts.
    pub(crate) fn common_name(&self) -> Result<CommonName<'a>> {
        self.subject.sequence(|names| {
            let set = AnyRef::decode(names)?;
            set.tag().assert_eq(Tag::Set)?;
            fields(set.value(), |name| {
                let (kind, text) = (ObjectIdentifier::decode(name)?, AnyRef::decode(name)?);
                let name = std::str::from_utf8(text.value());
                match (kind, text.tag()) {
                    (COMMON_NAME, Tag::Utf8String) => Ok(CommonName::Utf8(name?)),
                    (COMMON_NAME, Tag::PrintableString) => Ok(CommonName::Printable(name?)),
                    (_, other) => Err(other.value_error().into()),
                }
            })
        })
    }

    /// Subject key identifier, which issued certificates repeat as their authority key identifier.
    pub(crate) fn subject_key_id(&self) -> Result<Option<&'a [u8]>> {
        let Some(extensions) = self.extensions else {
            return Ok(None);
        };
        fields(extensions.value(), |list| {
            let mut found = None;
            while !list.is_finished() {
                let (id, value) = list.sequence(extension)?;
                if id == SUBJECT_KEY_ID {
                    found = Some(of(Tag::OctetString, value)?);
                }
            }
            Ok(found)
        })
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

/// Last part of a distinguished name, by convention the most specific one.
fn last_text(name: AnyRef<'_>) -> Result<String> {
    name.sequence(|parts| {
        let mut last = String::new();
        while !parts.is_finished() {
            let set = AnyRef::decode(parts)?;
            let text = fields(set.value(), |part| {
                skip(part, 1)?;
                AnyRef::decode(part)
            })?;
            // Lossy conversion is sufficient: the name is only shown to the operator who provided the file.
            last = String::from_utf8_lossy(text.value()).replace(char::is_control, " ");
        }
        Ok(last)
    })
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

/// Id and value of an extension. Skips the optional `critical` flag between them.
fn extension<'a>(reader: &mut SliceReader<'a>) -> Result<(ObjectIdentifier, &'a [u8])> {
    let id = ObjectIdentifier::decode(reader)?;
    if Tag::peek(reader)? == Tag::Boolean {
        skip(reader, 1)?;
    }
    Ok((id, of(Tag::OctetString, reader.tlv_bytes()?)?))
}
