//! Attachments of a backup: data that a backup carries in addition to the cluster state, and that a restore writes to
//! files. An attachment is either the content of an additional (*attached*) Raft group, or a part of a service's data.
//!
//! The attachments precede the cluster state in the backup, so a release that does not know attachments refuses the
//! backup. `docs/formats/state.md` describes the format.

use std::{
    collections::BTreeMap,
    io::{self, BufWriter, Read, Write},
    panic::AssertUnwindSafe,
    path::{Path, PathBuf},
};

use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_disk::{File, PacedWriter};
use rivven_raft_store::{SnapshotFile, write_snapshot};
use rivven_types::ClusterId;
use tokio::sync::OwnedSemaphorePermit;

use super::Backup;
use crate::{state::snapshot::SnapshotData, types::codec::LogCodec};

/// First byte of an attachment. It cannot be mistaken for the start of the cluster state, whose first byte is a lower
/// version number.
const TAG: u8 = 0xa5;

/// Size in bytes of the chunks in which an attachment is written.
const PIECE_BYTES: usize = 256 << 10;

/// Name of an attachment, and the function that writes it.
pub type Attachment = (String, Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>);

/// Returns the name of the backup attachment that holds `part` of the data of `service`.
///
/// If `part` is `None`, returns the name of a marker attachment. The marker records that the backup contains no data of
/// this service.
///
/// The result has the form `-SERVICE_PART`. It cannot be mistaken for the name of a state, which never begins with `-`.
/// It can be split again, because the name of a service contains no `_`.
#[must_use]
pub fn service_attachment(service: &str, part: Option<&str>) -> String {
    match part {
        Some(part) => format!("-{service}_{part}"),
        None => format!("-{service}"),
    }
}

/// Splits the name of an attachment into the name of a service and the name of a part of that service's data. Returns
/// `None` if the attachment holds a state instead.
pub(crate) fn service_part(name: &str) -> Option<(&str, Option<&str>)> {
    let name = name.strip_prefix('-')?;
    Some(match name.split_once('_') {
        Some((service, part)) => (service, Some(part)),
        None => (name, None),
    })
}

/// File in which a restore leaves the attachment `name`.
#[must_use]
pub fn restored_path(data_dir: &Path, name: &str) -> PathBuf {
    match service_part(name) {
        None => data_dir.join("states").join(name).join("restored"),
        Some((service, Some(part))) => data_dir
            .join("services")
            .join(service)
            .join("restored")
            .join(part),
        Some((service, None)) => data_dir.join("services").join(service).join("not-restored"),
    }
}

impl Backup {
    /// Writes a new backup of `cluster` to `path`. The new backup consists of `attachments` and the content of `self`.
    /// Returns the new backup, which reads from that file.
    ///
    /// The file is unlinked as soon as it is written. The file's disk space and `permit` are released only when the
    /// returned backup is dropped.
    #[doc(hidden)]
    pub fn with_attachments(
        self,
        cluster: ClusterId,
        attachments: Vec<Attachment>,
        path: PathBuf,
        permit: OwnedSemaphorePermit,
    ) -> BoxFuture<'static, io::Result<Self>> {
        let tasks = self.tasks.clone();
        let written = tasks.blocking(move || {
            let write = || {
                let mut state = content(&self.data, &path)?;
                rivven_disk::remove(&path)?;
                let file = File::create_new(&path, 0o600)?;
                write_snapshot::<_, LogCodec>(cluster, &self.meta, PacedWriter::new(&file), |out| {
                    for attachment in attachments {
                        write_attachment(attachment, out)?;
                    }
                    io::copy(&mut state, out).map(drop)
                })?;
                Ok::<_, io::Error>(SnapshotData::File(SnapshotFile::open::<LogCodec>(&path)?))
            };
            let data = write();
            rivven_disk::remove(&path)?;
            let data = data?;
            Ok(Self {
                transfer: data.transfer(),
                data,
                _memory: AssertUnwindSafe(Some(permit)),
                ..self
            })
        });
        async move { written.await.map_err(io::Error::other)? }.boxed()
    }
}

/// Returns a reader of the cluster state that the backup `data` contains.
///
/// A backup in memory has the format of a snapshot file. To decode such a backup, this function writes it to `path`,
/// and opens that path as a snapshot file.
fn content(data: &SnapshotData, path: &Path) -> io::Result<Box<dyn Read + Send>> {
    let SnapshotData::Memory(bytes) = data else {
        return Ok(data.content());
    };
    rivven_disk::remove(path)?;
    (&File::create_new(path, 0o600)?).write_all(bytes)?;
    Ok(SnapshotData::File(SnapshotFile::open::<LogCodec>(path)?).content())
}

fn write_attachment((name, write): Attachment, out: &mut dyn Write) -> io::Result<()> {
    out.write_all(&[TAG, u8::try_from(name.len()).map_err(io::Error::other)?])?;
    out.write_all(name.as_bytes())?;
    let mut pieces = BufWriter::with_capacity(PIECE_BYTES, Pieces(out));
    write(&mut pieces)?;
    let Pieces(out) = pieces.into_inner()?;
    out.write_all(&0_u32.to_le_bytes())
}

/// Writer that splits its input into chunks, and prefixes each chunk with its length.
struct Pieces<'a>(&'a mut dyn Write);

impl Write for Pieces<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = bytes.get(..PIECE_BYTES).unwrap_or(bytes);
        if !piece.is_empty() {
            let len = u32::try_from(piece.len()).map_err(io::Error::other)?;
            self.0.write_all(&len.to_le_bytes())?;
            self.0.write_all(piece)?;
        }
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads the attachments at the start of `content`, and writes them to files below `data_dir` if it is given. Returns
/// the size of each attachment by name, and a reader of the cluster state that follows the attachments. Blocks.
pub(crate) fn split<R: Read>(
    mut content: R,
    data_dir: Option<&Path>,
) -> io::Result<(BTreeMap<String, u64>, impl Read + use<R>)> {
    let mut sizes = BTreeMap::new();
    loop {
        let first = read_array(&mut content)?;
        if first != [TAG] {
            return Ok((sizes, io::Cursor::new(first).chain(content)));
        }
        let name = read_name(&mut content)?;
        let size = match data_dir.map(|dir| restored_path(dir, &name)) {
            None => copy_pieces(&mut content, &mut io::sink())?,
            Some(path) => {
                let dir = path.parent().unwrap_or(&path);
                rivven_disk::create_dir(dir)?;
                let file = File::create_new(&path, 0o600)?;
                let mut out = BufWriter::with_capacity(PIECE_BYTES, &file);
                let size = copy_pieces(&mut content, &mut out)?;
                out.flush()?;
                file.sync()?;
                rivven_disk::sync_dir(dir)?;
                size
            }
        };
        sizes.insert(name, size);
    }
}

/// Reads the name of an attachment. The name becomes part of a path, so characters that could lead to another directory
/// are refused.
fn read_name(content: &mut dyn Read) -> io::Result<String> {
    let [len] = read_array(content)?;
    let mut name = vec![0; len.into()];
    content.read_exact(&mut name)?;
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
    if name.is_empty() || !name.iter().all(is_plain) {
        return Err(io::Error::other("the name of a state is not valid"));
    }
    String::from_utf8(name).map_err(io::Error::other)
}

fn copy_pieces(content: &mut dyn Read, out: &mut dyn Write) -> io::Result<u64> {
    let mut size = 0;
    loop {
        match u32::from_le_bytes(read_array(content)?) {
            0 => return Ok(size),
            len => size += io::copy(&mut content.take(len.into()), out)?,
        }
    }
}

fn read_array<const N: usize>(content: &mut dyn Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    content.read_exact(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attached(name: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        write_attachment((name.into(), Box::new(|out| out.write_all(b"image"))), &mut bytes).unwrap();
        [&bytes[..], b"\x02state"].concat()
    }

    #[test]
    fn attachments_precede_the_state_and_are_restored_to_files() {
        let bytes = attached("bank");
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(bytes, b"\xa5\x04bank\x05\0\0\0image\0\0\0\0\x02state");
        let (sizes, state) = split(&bytes[..], Some(dir.path())).unwrap();
        assert_eq!(sizes, [("bank".into(), 5)].into());
        assert_eq!(io::read_to_string(state).unwrap(), "\x02state");
        assert_eq!(
            std::fs::read(restored_path(dir.path(), "bank")).unwrap(),
            b"image"
        );
    }

    #[test]
    fn a_path_as_a_name_and_a_short_attachment_are_refused() {
        assert!(split(&attached("../bank")[..], None).is_err());
        for len in 0..19 {
            assert!(split(&attached("bank")[..len], None).is_err(), "{len}");
        }
    }
}
