//! Format of the files that a node keeps about its data plane in the data directory. Each file holds a version byte,
//! the content in postcard encoding, and a checksum.

use std::{io, path::Path};

use rivven_types::internal::encoding;
use serde::{Serialize, de::DeserializeOwned};
use xxhash_rust::xxh3::xxh3_64;

/// Format version, stored as the first byte of each file.
const VERSION: u8 = 0;

/// Maximum size of a file that is read, in bytes. Even with the maximum number of topics and partitions, a file stays
/// below this size.
const MAX_BYTES: u64 = 256 << 20;

/// Reads a file. `None` if it is missing or damaged.
pub(super) fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    let damaged = || io::Error::from(io::ErrorKind::InvalidData);
    let read = rivven_disk::read(path, MAX_BYTES).and_then(|bytes| decode(&bytes).ok_or_else(damaged));
    let warn = |error: &io::Error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(path = %path.display(), %error, "the list of replicas is unreadable and is written anew");
        }
    };
    read.inspect_err(warn).ok()
}

/// Replaces a file durably.
pub(super) fn write(path: &Path, content: &impl Serialize) -> io::Result<()> {
    rivven_disk::replace(path, &encode(content)?, 0o600)
}

pub(super) fn encode(content: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut bytes = encoding::to_vec(&(VERSION, content)).map_err(io::Error::other)?;
    bytes.extend(xxh3_64(&bytes).to_le_bytes());
    Ok(bytes)
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let (body, checksum) = bytes.split_last_chunk()?;
    let body = Some(body).filter(|body| xxh3_64(body).to_le_bytes() == *checksum)?;
    encoding::from_bytes(body.strip_prefix(&[VERSION])?).ok()
}
