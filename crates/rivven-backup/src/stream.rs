//! Stream format of a backup: a frame with the manifest, a frame for each chunk, and an empty frame that marks the end.
//!
//! The checksum of a frame also covers all earlier frames, so that a missing or repeated frame is detected.
//!
//! The signature covers all frames before its own. That frame begins like a chunk without batches, which earlier releases
//! skip.

use std::{
    io::{self, Read, Write},
    path::{Path, PathBuf},
};

use rivven_cluster::{
    identity::{Authorities, NodeIdentity},
    transport::Sha256,
};
use rivven_types::internal::encoding;

use crate::{
    error::ArchiveError,
    manifest::{Chunk, FORMAT, Manifest},
    signature::{Signed, require, sign},
};

/// Maximum size of the frame that holds the manifest. The reader does not allocate this much in advance. It
/// preallocates at most `MAX_CHUNK_BYTES`, and grows its buffer only as further bytes arrive.
const MAX_MANIFEST_BYTES: u32 = 1 << 30;
const MAX_CHUNK_BYTES: u32 = 2 << 20;

pub(crate) struct StreamWriter {
    output: Box<dyn Write + Send>,
    checksum: u32,
    signer: Option<NodeIdentity>,
    digest: Sha256,
}

/// Beginning of the frame with the signature: the highest topic id, partition 0, and no batches.
const SIGNATURE_FRAME: [u8; 12] = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1, 0, 0];

/// Adds a frame to the digest. The length keeps the bytes of one frame apart from those of the next.
fn hash(digest: &mut Sha256, content: &[u8]) {
    digest.update(&(content.len() as u64).to_le_bytes());
    digest.update(content);
}

impl StreamWriter {
    pub(crate) fn begin(
        mut output: Box<dyn Write + Send>,
        manifest: &Manifest,
        signer: Option<NodeIdentity>,
    ) -> io::Result<Self> {
        output.write_all(FORMAT.as_bytes())?;
        let mut writer = Self {
            output,
            checksum: 0,
            signer,
            digest: Sha256::default(),
        };
        writer.frame(&serde_json::to_vec(manifest)?, MAX_MANIFEST_BYTES)?;
        Ok(writer)
    }

    pub(crate) fn write(&mut self, chunk: &Chunk) -> io::Result<()> {
        self.frame(
            &encoding::to_vec(chunk).map_err(io::Error::other)?,
            MAX_CHUNK_BYTES,
        )
    }

    pub(crate) fn finish(&mut self) -> io::Result<()> {
        let digest = std::mem::take(&mut self.digest);
        if let Some(signature) = self.signer.as_ref().and_then(|signer| sign(signer, digest)) {
            self.frame(&[&SIGNATURE_FRAME[..], &signature].concat(), MAX_CHUNK_BYTES)?;
        }
        self.frame(&[], 0)?;
        self.output.flush()
    }

    fn frame(&mut self, content: &[u8], max_bytes: u32) -> io::Result<()> {
        let length = u32::try_from(content.len())
            .ok()
            .filter(|length| *length <= max_bytes);
        let length = length.ok_or(io::ErrorKind::FileTooLarge)?;
        self.checksum = crc32c::crc32c_append(self.checksum, content);
        hash(&mut self.digest, content);
        // The inverted copy of the length lets the reader detect a damaged length before it reads the content.
        for field in [length, !length, self.checksum] {
            self.output.write_all(&field.to_le_bytes())?;
        }
        self.output.write_all(content)
    }
}

pub(crate) struct StreamReader {
    input: Box<dyn Read + Send>,
    name: PathBuf,
    checksum: u32,
    /// Number of bytes that were read.
    position: u64,
    /// Set if the origin is checked.
    authorities: Option<Authorities>,
    cluster_id: String,
    digest: Sha256,
}

impl StreamReader {
    pub(crate) fn begin(
        input: Box<dyn Read + Send>,
        name: &Path,
        authorities: Option<Authorities>,
    ) -> Result<(Self, Manifest), ArchiveError> {
        let mut reader = Self {
            input,
            name: name.to_owned(),
            checksum: 0,
            position: 0,
            authorities,
            cluster_id: String::new(),
            digest: Sha256::default(),
        };
        if reader.up_to(FORMAT.len())? != FORMAT.as_bytes() {
            return Err(ArchiveError::not_found(
                name,
                "backup of records in a format of this release",
            ));
        }
        let content = reader.frame(MAX_MANIFEST_BYTES)?;
        hash(&mut reader.digest, &content);
        let manifest: Manifest =
            serde_json::from_slice(&content).map_err(|_| reader.damaged("the manifest is malformed"))?;
        reader.cluster_id.clone_from(&manifest.cluster_id);
        Ok((reader, manifest))
    }

    /// Reads the next chunk. Returns `None` at the end of an intact stream.
    pub(crate) fn next(&mut self) -> Result<Option<Chunk>, ArchiveError> {
        let content = self.frame(MAX_CHUNK_BYTES)?;
        let signature = content.strip_prefix(&SIGNATURE_FRAME);
        if signature.is_none() && !content.is_empty() {
            if self.authorities.is_some() {
                hash(&mut self.digest, &content);
            }
            return encoding::from_bytes(&content)
                .map(Some)
                .map_err(|_| self.damaged("a frame is malformed"));
        }
        if let Some(authorities) = &self.authorities {
            let digest = std::mem::take(&mut self.digest);
            let signed = signature.map(|signature| Signed::check(signature, digest, Some(authorities)));
            let signed = signed
                .transpose()
                .map_err(ArchiveError::not_authentic(&self.name))?;
            require(signed.as_ref(), &self.cluster_id, authorities, &self.name)?;
        }
        if signature.is_some() && !self.frame(MAX_CHUNK_BYTES)?.is_empty() {
            return Err(self.damaged("a frame follows the signature"));
        }
        match self.up_to(1)?.is_empty() {
            true => Ok(None),
            false => Err(self.damaged("other data follows the backup")),
        }
    }

    fn frame(&mut self, max_bytes: u32) -> Result<Vec<u8>, ArchiveError> {
        let length = self.number()?;
        if self.number()? != !length || length > max_bytes {
            return Err(self.damaged("a frame has a wrong length"));
        }
        let checksum = self.number()?;
        let content = self.exactly(length as usize)?;
        self.checksum = crc32c::crc32c_append(self.checksum, &content);
        match checksum == self.checksum {
            true => Ok(content),
            false => Err(self.damaged("a frame has a wrong checksum")),
        }
    }

    fn number(&mut self) -> Result<u32, ArchiveError> {
        Ok(u32::from_le_bytes(
            self.exactly(4)?.try_into().unwrap_or_default(),
        ))
    }

    fn exactly(&mut self, length: usize) -> Result<Vec<u8>, ArchiveError> {
        let bytes = self.up_to(length)?;
        match bytes.len() == length {
            true => Ok(bytes),
            false => Err(self.damaged("it is cut short")),
        }
    }

    fn up_to(&mut self, length: usize) -> Result<Vec<u8>, ArchiveError> {
        let mut bytes = Vec::with_capacity(length.min(MAX_CHUNK_BYTES as usize));
        let read = self.input.by_ref().take(length as u64).read_to_end(&mut bytes);
        self.position += read.map_err(ArchiveError::io(&self.name))? as u64;
        Ok(bytes)
    }

    fn damaged(&self, cause: &str) -> ArchiveError {
        ArchiveError::damaged(&self.name, format!("{cause}, after {} bytes", self.position))
    }
}
