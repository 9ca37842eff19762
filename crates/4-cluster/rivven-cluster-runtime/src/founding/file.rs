//! `founding.json`: the accepted founding, durable before any peer learns of it.
//!
//! The file has no checksum, because earlier releases must be able to read it. `founding.copy` has its SHA-256,
//! followed by the same text.

use std::{
    io,
    path::{Path, PathBuf},
};

use rivven_transport::{LocalIdentity, Sha256};
use rivven_types::{ClusterId, InstanceId, NodeId, PeerAddr};
use serde::{Deserialize, Serialize};

use super::{Founder, Founding, FoundingId};
use crate::StartError;

/// Name of the founding file in a data directory.
pub(crate) const FOUNDING_FILE: &str = "founding.json";

/// Format version. 0 is unstable: the next release may refuse it.
const VERSION: u32 = 0;

/// Maximum size in bytes; typical files have a few kilobytes.
const MAX_BYTES: u64 = 256 * 1024;

/// File content. Ids are text, in the format that logs and errors use.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Record {
    version: u32,
    cluster: String,
    node: NodeId,
    founding_id: String,
    founders: Vec<RecordFounder>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    predecessors: Vec<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RecordFounder {
    node: NodeId,
    instance: String,
    address: PeerAddr,
}

/// Founding accepted in this data directory, if any. Taken from the copy if the file is damaged or missing.
pub(crate) fn read(path: &Path, local: &LocalIdentity) -> Result<Option<Founding>, StartError> {
    let file = match rivven_disk::read(path, MAX_BYTES) {
        Ok(text) => parse(&text, path, local).map(Some),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if rivven_disk::is_unreadable(&error) => Err(StartError::file(path, error)),
        Err(error) => return Err(StartError::file(path, error)),
    };
    match (file, read_copy(path, local)) {
        (file, None) => file,
        // Earlier releases recover a cluster without a change of the copy.
        (Ok(Some(file)), Some(copy)) if file == copy || file.succeeds(&copy) => Ok(Some(file)),
        (_, copy) => {
            tracing::warn!(path = %path.display(), "the founding is damaged or missing; its copy is used");
            Ok(copy)
        }
    }
}

fn read_copy(path: &Path, local: &LocalIdentity) -> Option<Founding> {
    let bytes = rivven_disk::read(&copy_path(path), MAX_BYTES).ok()?;
    let (sum, text) = bytes.split_first_chunk()?;
    parse(text, path, local).ok().filter(|_| *sum == checksum(text))
}

fn copy_path(path: &Path) -> PathBuf {
    path.with_extension("copy")
}

fn checksum(text: &[u8]) -> [u8; 32] {
    let mut digest = Sha256::default();
    digest.update(text);
    digest.finish()
}

fn parse(text: &[u8], path: &Path, local: &LocalIdentity) -> Result<Founding, StartError> {
    let unusable = |cause: io::Error| StartError::File {
        path: path.to_path_buf(),
        cause,
    };
    let record: Record = serde_json::from_slice(text).map_err(|error| unusable(error.into()))?;
    if record.version != VERSION {
        let cause = format!("format version {} is not known to this release", record.version);
        return Err(unusable(io::Error::new(io::ErrorKind::InvalidData, cause)));
    }
    let invalid = |error| unusable(io::Error::new(io::ErrorKind::InvalidData, error));
    let cluster: ClusterId = record.cluster.parse().map_err(invalid)?;
    if (cluster, record.node) != (local.cluster, local.node) {
        return Err(StartError::ForeignFounding {
            path: path.to_path_buf(),
            cluster,
            node: record.node,
        });
    }
    let id: InstanceId = record.founding_id.parse().map_err(invalid)?;
    let founder = |founder: RecordFounder| {
        let instance = founder.instance.parse().map_err(invalid)?;
        let addr = founder.address;
        Ok((founder.node, Founder { instance, addr }))
    };
    let founders = record
        .founders
        .into_iter()
        .map(founder)
        .collect::<Result<_, StartError>>()?;
    let predecessor = |text: String| text.parse().map(FoundingId).map_err(invalid);
    let predecessors = record.predecessors.into_iter().map(predecessor);
    Ok(Founding {
        id: FoundingId(id),
        founders,
        predecessors: predecessors.collect::<Result<_, StartError>>()?,
    })
}

/// Replaces the file, and then its copy, atomically and durably.
pub(crate) fn write(path: &Path, local: &LocalIdentity, founding: &Founding) -> io::Result<()> {
    let founder = |(node, founder): (&NodeId, &Founder)| RecordFounder {
        node: *node,
        instance: founder.instance.to_string(),
        address: founder.addr.clone(),
    };
    let record = Record {
        version: VERSION,
        cluster: local.cluster.to_string(),
        node: local.node,
        founding_id: founding.id.to_string(),
        founders: founding.founders.iter().map(founder).collect(),
        predecessors: founding.predecessors.iter().map(ToString::to_string).collect(),
    };
    let text = serde_json::to_vec_pretty(&record)?;
    rivven_disk::replace(path, &text, 0o600)?;
    rivven_disk::replace(&copy_path(path), &[&checksum(&text)[..], &text].concat(), 0o600)
}

/// Makes the founding in the file `from` that of the file `to`.
pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    if rivven_disk::exists(&copy_path(from))? {
        rivven_disk::rename(&copy_path(from), &copy_path(to))?;
    }
    rivven_disk::rename(from, to)
}

/// Removes the file and its copy.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    rivven_disk::remove(&copy_path(path))?;
    rivven_disk::remove(path)
}
