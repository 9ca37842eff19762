//! Signs a backup.

use std::io;

use rivven_crypto::Sha256;
use rivven_raft_store::{SNAPSHOT_END_BYTES, Trailer};
use rivven_transport_pki::identity::NodeIdentity;
use rivven_types::internal::encoding;

use super::{Backup, Signed};

impl Backup {
    /// Adds a signature by `signer`, this node, which [`verify_backup`](crate::recovery::verify_backup) checks. Reads
    /// the whole backup once. The backup stays unsigned if the key of `signer` cannot sign.
    ///
    /// # Errors
    /// Error of the disk.
    pub async fn signed_by(mut self, signer: &NodeIdentity) -> io::Result<Self> {
        let total = self.transfer.len;
        let before = total.saturating_sub(SNAPSHOT_END_BYTES as u64);
        let mut digest = Sha256::default();
        let mut checksum = 0;
        let mut offset = 0;
        while offset < before {
            let piece = self.read(offset, before - offset).await?;
            offset = offset.saturating_add(piece.len() as u64);
            let hash = move || {
                digest.update(&piece);
                (digest, crc32c::crc32c_append(checksum, &piece))
            };
            (digest, checksum) = self.tasks.blocking(hash).await.map_err(io::Error::other)?;
        }
        let signature = signer.sign(SIGNATURE_PURPOSE, &digest.finish());
        let record = signature.and_then(|signature| encoding::to_vec(&signature).ok());
        let end = self.read(before, total - before).await?;
        let end = record.and_then(|record| Trailer::append(&end, &record));
        self.signed = end.map(|end| Signed {
            before,
            checksum: crc32c::crc32c_append(checksum, &end),
            end: end.into(),
        });
        Ok(self)
    }
}

/// Kind of data that the signature of a backup is valid for.
pub(crate) const SIGNATURE_PURPOSE: &str = "backup";
