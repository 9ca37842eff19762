//! Reads and writes a replica's types file. The file describes the Rust types with which the replica's data was
//! encoded. All functions do blocking I/O.

use std::path::Path;

use rivven_cluster::disk;

use crate::{
    pin::Shapes,
    state::{decode, encode},
};

const FILE: &str = "types";

/// Maximum size of the file in bytes.
const MAX_BYTES: u64 = 256 << 10;

/// Detects that a developer has changed a type without raising the state's version, and returns the name of that type.
/// Compares this program's types, `own`, with the types recorded in `dir` for the state `id`.
///
/// Returns `None` if no type has changed, or if the types file is damaged or missing. Release 0.1.3 did not write that
/// file.
pub(super) fn changed(dir: &Path, id: u64, own: &Shapes) -> Option<&'static str> {
    let bytes = disk::read(&dir.join(FILE), MAX_BYTES).ok()?;
    let (content, checksum) = bytes.split_last_chunk()?;
    let (stored_id, stored): (u64, Shapes) = decode(content).ok()?;
    let counts = crc32c::crc32c(content) == u32::from_le_bytes(*checksum) && stored_id == id;
    stored.changed_type(own).filter(|_| counts)
}

/// Writes `own`, the description of this program's types, to the types file of the state `id`. Errors are ignored,
/// because the node writes the file again at its next start.
pub(super) fn store(dir: &Path, id: u64, own: &Shapes) {
    let Ok(mut bytes) = encode(&(id, own)) else { return };
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    let path = dir.join(FILE);
    if disk::read(&path, MAX_BYTES).ok().as_ref() != Some(&bytes) {
        drop(disk::replace(&path, &bytes, 0o600));
    }
}

/// Returns the error message for a program that has changed a type without raising its version. `what` names the
/// changed type.
pub(super) fn refusal(what: &str, version: u32) -> String {
    format!(
        "the data of version {version} has another {what} than this program; deploy the earlier program, or raise \
         `VERSION`, and decode a changed type in `upgrade` or `upgrade_command`"
    )
}
