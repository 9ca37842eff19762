//! [`DecodeError`], and the limit on the depth of nesting.

/// Deepest nesting of a value from a caller. Each enum, struct, tuple, list, map and `Some` is one level.
pub const MAX_DEPTH: usize = 512;

/// Reason why bytes are not a value of the expected type. Sending the same bytes again does not help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The value is nested more than [`MAX_DEPTH`] levels deep, or decoding it needs more than 512 KiB of stack.
    #[error(
        "it is nested deeper than the fixed limit of {MAX_DEPTH} levels or 512 KiB of stack; use a list instead of \
         a chain"
    )]
    TooDeep,
    /// The input has this many bytes after the value. Another release may have appended a field to the type.
    #[error("{0} bytes follow its last known field")]
    TrailingBytes(usize),
    /// The bytes are cut short, or belong to another type. Contains the error message of postcard.
    #[error("{0}")]
    Malformed(String),
    /// The sender has written the value with other types, so its bytes have another meaning here.
    #[error("it was written with other types than it is read with; give a changed method a new name")]
    OtherTypes,
}
