//! [`NewRecord`]: the content of a record, and its encoding in a batch.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use rivven_types::internal::encoding;
use serde::{Deserialize, Serialize};

/// Size of the length prefix of each record.
pub(crate) const LENGTH_BYTES: usize = 4;

/// Flag in a record's length prefix. If it is set, attributes such as the key and headers precede the value.
const HAS_ATTRIBUTES: u32 = 1 << 31;

/// Fields of a [`NewRecord`] other than its value. Their order is part of the format of a batch.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Attributes<Text, Data> {
    key: Option<Data>,
    headers: Vec<(Text, Data)>,
    producer_time_ms: Option<u64>,
    is_tombstone: bool,
}

type Borrowed<'a> = Attributes<&'a str, &'a [u8]>;

/// Record to append. Any type that converts into [`Bytes`] also converts into a record that has only a value.
///
/// All fields count towards [`MAX_RECORD_BYTES`](crate::MAX_RECORD_BYTES).
///
/// ```
/// use rivven_log::NewRecord;
///
/// let record = NewRecord::new("one pizza").key("ann").header("trace", "4bf92f35");
/// assert_eq!(record.key.unwrap(), "ann");
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NewRecord {
    /// Content.
    pub value: Bytes,
    /// Key, by which a [`Producer`](crate::Producer) chooses the partition.
    pub key: Option<Bytes>,
    /// Names and values of the headers, in order. A name may repeat.
    pub headers: Vec<(String, Bytes)>,
    /// Time of the event, in milliseconds since 1970. The log only passes this time on to readers. Retention and seeks
    /// by time use the time of the append.
    pub producer_time_ms: Option<u64>,
    /// Whether the record is a tombstone, which tells readers that its key no longer has a value. The log itself
    /// deletes nothing because of a tombstone.
    pub is_tombstone: bool,
}

impl NewRecord {
    /// Record with only a value.
    pub fn new(value: impl Into<Bytes>) -> Self {
        Self {
            value: value.into(),
            ..Self::default()
        }
    }

    /// Sets the key.
    #[must_use]
    pub fn key(mut self, key: impl Into<Bytes>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Adds a header.
    #[must_use]
    pub fn header(mut self, name: impl Into<String>, value: impl Into<Bytes>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    /// Sets the time of the event.
    #[must_use]
    pub const fn producer_time_ms(mut self, time_ms: u64) -> Self {
        self.producer_time_ms = Some(time_ms);
        self
    }
}

impl<T: Into<Bytes>> From<T> for NewRecord {
    fn from(value: T) -> Self {
        Self::new(value)
    }
}

/// Record whose attributes are already encoded, so that its size is known.
#[derive(Debug)]
pub(crate) struct Encoded {
    /// Encoded attributes. Empty if the record has only a value.
    attributes: Vec<u8>,
    value: Bytes,
}

impl From<NewRecord> for Encoded {
    fn from(record: NewRecord) -> Self {
        let attributes = Attributes {
            key: record.key,
            headers: record.headers,
            producer_time_ms: record.producer_time_ms,
            is_tombstone: record.is_tombstone,
        };
        let is_plain = attributes == Attributes::default();
        Self {
            // Encoding cannot fail here: postcard fails only on sequences of unknown length.
            attributes: (!is_plain)
                .then(|| encoding::to_vec(&attributes).ok())
                .flatten()
                .unwrap_or_default(),
            value: record.value,
        }
    }
}

impl Encoded {
    /// Number of bytes that the record takes in a batch.
    pub(crate) const fn size(&self) -> usize {
        LENGTH_BYTES + self.attributes.len() + self.value.len()
    }

    /// Appends the record to the body of a batch. The caller ensures that the batch has room for the record.
    pub(crate) fn put(&self, body: &mut BytesMut) {
        let length = u32::try_from(self.size() - LENGTH_BYTES).unwrap_or(u32::MAX);
        body.put_u32_le(
            length
                | if self.attributes.is_empty() {
                    0
                } else {
                    HAS_ATTRIBUTES
                },
        );
        body.put_slice(&self.attributes);
        body.put_slice(&self.value);
    }
}

/// Removes the first record from `body`. Returns the record's attributes and value, or `None` if the record is
/// malformed.
fn take<'a>(body: &mut &'a [u8]) -> Option<(Option<Borrowed<'a>>, &'a [u8])> {
    let length = body.try_get_u32_le().ok()?;
    let record = body.split_off(..(length & !HAS_ATTRIBUTES) as usize)?;
    if length & HAS_ATTRIBUTES == 0 {
        return Some((None, record));
    }
    let (attributes, value) = encoding::take_from_bytes(record).ok()?;
    Some((Some(attributes), value))
}

/// Counts the records in the body of a batch. Returns `None` if the body is malformed or empty.
pub(crate) fn count_records(mut body: &[u8]) -> Option<u32> {
    let mut count = 0;
    while !body.is_empty() {
        take(&mut body)?;
        count += 1;
    }
    (count > 0).then_some(count)
}

/// Body of a batch without its first `count` records.
pub(crate) fn skip(mut body: &[u8], mut count: u64) -> &[u8] {
    while count > 0 && take(&mut body).is_some() {
        count -= 1;
    }
    body
}

/// Whether any record in the body of a batch has attributes, such as a key or headers.
pub(crate) fn has_attributes(mut body: &[u8]) -> bool {
    std::iter::from_fn(|| take(&mut body)).any(|(attributes, _)| attributes.is_some())
}

/// Decodes the records in `body`, which is a slice of `batch`. The records share the memory of `batch`.
pub(crate) fn decode<'a>(batch: &'a Bytes, mut body: &'a [u8]) -> impl Iterator<Item = NewRecord> {
    std::iter::from_fn(move || {
        let (attributes, value) = take(&mut body)?;
        let Attributes {
            key,
            headers,
            producer_time_ms,
            is_tombstone,
        } = attributes.unwrap_or_default();
        let header = |(name, value): (&str, &[u8])| (name.to_owned(), batch.slice_ref(value));
        Some(NewRecord {
            value: batch.slice_ref(value),
            key: key.map(|key| batch.slice_ref(key)),
            headers: headers.into_iter().map(header).collect(),
            producer_time_ms,
            is_tombstone,
        })
    })
}

#[cfg(test)]
mod tests {
    use rivven_types::internal::SplitMix64;

    use super::*;

    fn body(records: &[NewRecord]) -> Bytes {
        let mut body = BytesMut::new();
        records
            .iter()
            .for_each(|record| Encoded::from(record.clone()).put(&mut body));
        body.freeze()
    }

    fn records() -> [NewRecord; 3] {
        let full = NewRecord::new("v")
            .key("k")
            .header("h", "1")
            .producer_time_ms(300);
        let tombstone = NewRecord {
            is_tombstone: true,
            ..NewRecord::new("").key("")
        };
        ["plain".into(), full, tombstone]
    }

    #[test]
    fn records_have_these_bytes_for_ever() {
        let bytes = body(&records());
        let expected =
            b"\x05\0\0\0plain\x0d\0\0\x80\x01\x01k\x01\x01h\x011\x01\xac\x02\0v\x05\0\0\x80\x01\0\0\0\x01";
        assert_eq!(bytes, &expected[..]);
        assert_eq!(Vec::from_iter(decode(&bytes, &bytes)), records());
        assert!(has_attributes(&bytes) && !has_attributes(&bytes[..9]));
    }

    #[test]
    fn any_body_is_refused_or_has_as_many_records_as_were_counted() {
        let mut random = SplitMix64(1);
        for _ in 0..5_000 {
            let mut bytes = body(&records()).to_vec();
            let at = usize::try_from(random.below(bytes.len() as u64)).unwrap();
            bytes[at] = random.bits().to_le_bytes()[0];
            let bytes = Bytes::from(bytes);
            let decoded = u32::try_from(decode(&bytes, &bytes).count()).unwrap();
            assert!(count_records(&bytes).is_none_or(|count| count == decoded));
        }
    }
}
