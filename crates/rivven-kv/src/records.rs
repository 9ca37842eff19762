//! Encoding of snapshots as records with a length prefix.

use std::io::{self, Read, Write};

use rivven_types::internal::encoding;
use serde::{Serialize, de::DeserializeOwned};

/// Error for a snapshot with invalid content.
pub fn invalid(what: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// Writes a number in 8 bytes, little endian.
///
/// # Errors
/// Errors of `out`.
pub fn write_u64(out: &mut dyn Write, number: u64) -> io::Result<()> {
    out.write_all(&number.to_le_bytes())
}

/// Reads a number written by [`write_u64`].
///
/// # Errors
/// Errors of `input`.
pub fn read_u64(input: &mut dyn Read) -> io::Result<u64> {
    let mut number = [0; 8];
    input.read_exact(&mut number)?;
    Ok(u64::from_le_bytes(number))
}

/// Writes the length in 4 bytes, then the record encoded by postcard.
///
/// # Errors
/// Errors of `out`, or a record that postcard cannot encode.
pub fn write_record<T: Serialize>(out: &mut dyn Write, record: &T) -> io::Result<()> {
    let bytes = encoding::to_vec(record).map_err(io::Error::other)?;
    let len = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    out.write_all(&len.to_le_bytes())?;
    out.write_all(&bytes)
}

/// Reads a record. Longer ones than `max` are refused before memory is allocated.
///
/// # Errors
/// Errors of `input`, or an invalid record.
pub fn read_record<T: DeserializeOwned>(input: &mut dyn Read, max: usize) -> io::Result<T> {
    let mut len = [0; 4];
    input.read_exact(&mut len)?;
    let len = u32::from_le_bytes(len) as usize;
    if len > max {
        return Err(invalid(format!(
            "a record of the snapshot has {len} bytes, the limit is {max}"
        )));
    }
    let mut bytes = vec![0; len];
    input.read_exact(&mut bytes)?;
    encoding::from_bytes(&bytes).map_err(|error| invalid(error.to_string()))
}
