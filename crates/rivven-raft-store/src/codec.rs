//! [`EntryCodec`]: converts entries, votes and memberships to bytes; helpers to implement it.

use std::error::Error;

use openraft::{
    RaftTypeConfig,
    type_config::alias::{EntryOf, LogIdOf, StoredMembershipOf, VoteOf},
};
use rivven_types::explain;

/// Converts the Raft types of `C` to bytes and back.
///
/// Implementations are unit types and need no instance. They should write each field themselves (see [`put_u64`],
/// [`put_bytes`], [`FieldReader`]) and put a version byte into everything that may grow, because the format must stay
/// readable for every later release. The store adds a format version and a CRC32C, so a codec need not detect damage.
/// It must still treat its input as untrusted: no panic, no allocation larger than the input justifies, and an error
/// for trailing bytes.
///
/// `decode_x` must return the original value for the output of `encode_x`.
///
/// ```
/// use rivven_raft_store::{CodecError, FieldReader, put_bytes, put_u64};
///
/// // Essential part of a codec for a vote of (term, node, committed):
/// fn encode(term: u64, node: u64, committed: bool, out: &mut Vec<u8>) {
///     put_u64(out, term);
///     put_u64(out, node);
///     out.push(u8::from(committed));
/// }
/// fn decode(bytes: &[u8]) -> Result<(u64, u64, bool), CodecError> {
///     let mut fields = FieldReader::new(bytes);
///     let vote = (fields.u64()?, fields.u64()?, fields.bool()?);
///     fields.finish()?;
///     Ok(vote)
/// }
/// let mut bytes = Vec::new();
/// encode(7, 1, true, &mut bytes);
/// assert_eq!(decode(&bytes)?, (7, 1, true));
/// # Ok::<(), CodecError>(())
/// ```
pub trait EntryCodec<C: RaftTypeConfig>: Send + Sync + 'static {
    /// Appends the entry **without its log id** to `out`: the kind of payload and the payload.
    ///
    /// The store encodes the log id separately, so that it can read ids without decoding payloads.
    ///
    /// # Errors
    /// The entry cannot be encoded. The append is rejected and nothing is written.
    fn encode_entry(entry: &EntryOf<C>, out: &mut Vec<u8>) -> Result<(), CodecError>;

    /// Decodes the output of [`Self::encode_entry`] to the entry with this id.
    ///
    /// # Errors
    /// The bytes are not an entry.
    fn decode_entry(log_id: LogIdOf<C>, body: &[u8]) -> Result<EntryOf<C>, CodecError>;

    /// Appends a log id (leader id and index) to `out`. At most 64 KiB.
    fn encode_log_id(log_id: &LogIdOf<C>, out: &mut Vec<u8>);

    /// Decodes the output of [`Self::encode_log_id`].
    ///
    /// # Errors
    /// The bytes are not a log id.
    fn decode_log_id(bytes: &[u8]) -> Result<LogIdOf<C>, CodecError>;

    /// Appends a vote to `out`.
    fn encode_vote(vote: &VoteOf<C>, out: &mut Vec<u8>);

    /// Decodes the output of [`Self::encode_vote`].
    ///
    /// # Errors
    /// The bytes are not a vote.
    fn decode_vote(bytes: &[u8]) -> Result<VoteOf<C>, CodecError>;

    /// Appends a membership, including its log id, to `out`; used in snapshot headers.
    ///
    /// # Errors
    /// The membership cannot be encoded. The snapshot is rejected and removed.
    fn encode_membership(membership: &StoredMembershipOf<C>, out: &mut Vec<u8>) -> Result<(), CodecError>;

    /// Decodes the output of [`Self::encode_membership`].
    ///
    /// # Errors
    /// The bytes are not a membership.
    fn decode_membership(bytes: &[u8]) -> Result<StoredMembershipOf<C>, CodecError>;
}

/// Encoding or decoding error. Nothing was changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CodecError {
    /// The bytes end in the middle of a value. They are damaged or of another kind.
    Truncated,
    /// Bytes are left after the value. They are damaged or of a newer version.
    TrailingBytes(usize),
    /// This build does not support the version, kind or flag. Use the release that wrote it, or a newer one.
    Unknown {
        /// Kind of field.
        what: &'static str,
        /// Unsupported value.
        value: u64,
    },
    /// The value violates one of its own rules; see the source.
    Invalid(#[source] Box<dyn Error + Send + Sync>),
}

impl CodecError {
    /// Creates [`Self::Invalid`] from an error or a text.
    pub fn invalid(cause: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Invalid(cause.into())
    }
}

explain! {
    impl CodecError -> &'static str {
        Self::Truncated => TRUNCATED("the bytes end before the value does"),
        Self::TrailingBytes(value) => TRAILING_BYTES("{value} bytes are left over after the value"),
        Self::Unknown { what, value } => UNKNOWN_KIND("unknown {what} {value}")
            remedy("a newer release may have written it"),
        Self::Invalid(error) => INVALID_VALUE("invalid value: {error}"),
    }
}

/// Appends eight bytes, little endian.
pub fn put_u64(out: &mut Vec<u8>, value: u64) {
    out.extend_from_slice(&value.to_le_bytes());
}

/// Appends the length of `bytes` as eight bytes, little endian, then `bytes`.
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_u64(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Reads fields from a byte slice. Never panics and never allocates.
#[derive(Clone, Debug)]
pub struct FieldReader<'a> {
    rest: &'a [u8],
}

impl<'a> FieldReader<'a> {
    /// Creates a reader at the first byte.
    #[must_use]
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Creates a reader after the first byte, which must be `version`.
    ///
    /// # Errors
    /// [`CodecError::Unknown`] for another version, [`CodecError::Truncated`] if `bytes` is empty.
    pub fn versioned(bytes: &'a [u8], version: u8) -> Result<Self, CodecError> {
        let mut fields = Self::new(bytes);
        match fields.u8()? {
            found if found == version => Ok(fields),
            other => Err(CodecError::Unknown {
                what: "codec version",
                value: other.into(),
            }),
        }
    }

    /// Reads the next `len` bytes.
    ///
    /// # Errors
    /// [`CodecError::Truncated`] if fewer are left.
    pub fn take(&mut self, len: usize) -> Result<&'a [u8], CodecError> {
        let (head, rest) = self.rest.split_at_checked(len).ok_or(CodecError::Truncated)?;
        self.rest = rest;
        Ok(head)
    }

    /// Reads the next `N` bytes as an array.
    ///
    /// # Errors
    /// [`CodecError::Truncated`] if fewer are left.
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], CodecError> {
        let (head, rest) = self.rest.split_first_chunk().ok_or(CodecError::Truncated)?;
        self.rest = rest;
        Ok(*head)
    }

    /// Reads the next byte.
    ///
    /// # Errors
    /// [`CodecError::Truncated`] if none is left.
    pub fn u8(&mut self) -> Result<u8, CodecError> {
        self.array::<1>().map(|[byte]| byte)
    }

    /// Reads two bytes, little endian.
    ///
    /// # Errors
    /// [`CodecError::Truncated`] if fewer are left.
    pub fn u16(&mut self) -> Result<u16, CodecError> {
        self.array().map(u16::from_le_bytes)
    }

    /// Reads four bytes, little endian.
    ///
    /// # Errors
    /// [`CodecError::Truncated`] if fewer are left.
    pub fn u32(&mut self) -> Result<u32, CodecError> {
        self.array().map(u32::from_le_bytes)
    }

    /// Reads a number written by [`put_u64`].
    ///
    /// # Errors
    /// [`CodecError::Truncated`] if fewer than eight bytes are left.
    pub fn u64(&mut self) -> Result<u64, CodecError> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads a byte that is 0 or 1.
    ///
    /// # Errors
    /// [`CodecError::Truncated`] at the end, [`CodecError::Unknown`] for any other byte.
    pub fn bool(&mut self) -> Result<bool, CodecError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(CodecError::Unknown {
                what: "flag",
                value: other.into(),
            }),
        }
    }

    /// Reads bytes written by [`put_bytes`].
    ///
    /// # Errors
    /// [`CodecError::Truncated`] if the length exceeds the remaining bytes.
    pub fn bytes(&mut self) -> Result<&'a [u8], CodecError> {
        let len = usize::try_from(self.u64()?).map_err(|_| CodecError::Truncated)?;
        self.take(len)
    }

    /// Remaining bytes.
    #[must_use]
    pub const fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Ends reading.
    ///
    /// # Errors
    /// [`CodecError::TrailingBytes`] if any bytes are left.
    pub const fn finish(self) -> Result<(), CodecError> {
        match self.rest.len() {
            0 => Ok(()),
            left => Err(CodecError::TrailingBytes(left)),
        }
    }
}
