//! Recognises the read errors which mean that stored bytes are lost.

use std::io;

/// OS error number of a low-level I/O error: `EIO`, or `ERROR_CRC` on Windows.
pub(crate) const UNREADABLE: i32 = if cfg!(windows) { 23 } else { 5 };

/// Returns whether the error of a read means that the stored bytes are lost, because of a bad sector or a checksum
/// mismatch in the file system. If so, treat the file as corrupt.
///
/// Use this only for reads. A failed write or sync has the same error number, but says nothing about the stored bytes.
#[must_use]
pub fn is_unreadable(error: &io::Error) -> bool {
    error.raw_os_error() == Some(UNREADABLE)
}
