//! Errors of reads that mean lost bytes.

use std::io;

/// Error number of a failed input or output: `EIO`, or `ERROR_CRC` on Windows.
pub(crate) const UNREADABLE: i32 = if cfg!(windows) { 23 } else { 5 };

/// Returns whether the error of a read means that the stored bytes are lost: a bad sector, or a checksum of the file
/// system that does not match. Treat the file like one with wrong bytes.
///
/// A failed write or sync has the same error number, and says nothing about the stored bytes.
#[must_use]
pub fn is_unreadable(error: &io::Error) -> bool {
    error.raw_os_error() == Some(UNREADABLE)
}
