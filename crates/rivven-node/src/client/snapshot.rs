//! Download of a backup through the admin API.

use std::{fmt, time::Duration};

use bytes::Bytes;
use hyper::header::CONTENT_LENGTH;
use rivven_admin::internal::{Operation as _, SNAPSHOT_CHECKSUM_HEADER, SNAPSHOT_INDEX_HEADER, ops};
use rivven_types::{Explanation, codes};
use tokio::time::timeout;

use super::{AdminClient, AnswerStream, ClientError, exchange::Ask};

/// Longest wait for the next bytes of a backup.
const STALL_TIME: Duration = Duration::from_secs(60);

/// Backup that is being received.
pub struct SnapshotStream {
    body: AnswerStream,
    received: u64,
    /// Size of the backup, as announced by the node.
    pub total_bytes: u64,
    /// Index of the last log entry in the backup.
    pub last_index: u64,
    /// CRC32C of the backup, in hexadecimal.
    pub checksum: String,
}

impl fmt::Debug for SnapshotStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotStream")
            .field("received", &self.received)
            .field("total_bytes", &self.total_bytes)
            .finish_non_exhaustive()
    }
}

impl AdminClient {
    /// Starts to receive a backup, on a connection of its own. The client's time limit covers the wait for the first
    /// bytes, while the node writes its snapshot.
    pub async fn snapshot(&self, request: ops::Snapshot) -> Result<SnapshotStream, ClientError> {
        let (head, body) = self.open(Ask::get(&request.encode().target)).await?;
        let text = |name: &str| head.headers.get(name)?.to_str().ok();
        let number = |name: &str| text(name)?.parse().ok();
        let announced = (
            number(CONTENT_LENGTH.as_str()),
            number(SNAPSHOT_INDEX_HEADER),
            text(SNAPSHOT_CHECKSUM_HEADER),
        );
        let (Some(total_bytes), Some(last_index), Some(checksum)) = announced else {
            return Err(self.not_understood("its headers do not describe a backup"));
        };
        Ok(SnapshotStream {
            body,
            received: 0,
            total_bytes,
            last_index,
            checksum: checksum.to_owned(),
        })
    }
}

impl SnapshotStream {
    /// Next bytes of the backup; `None` at its end. Fails if the connection breaks, or nothing comes for 60 s.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        if self.received >= self.total_bytes {
            return Ok(None);
        }
        let cause = match timeout(STALL_TIME, self.body.next()).await {
            Ok(Ok(Some(bytes))) => {
                self.received = self.received.saturating_add(bytes.len() as u64);
                return Ok(Some(bytes));
            }
            Ok(Ok(None)) => "the connection was closed".to_owned(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "nothing came for a minute".to_owned(),
        };
        let received = self.received;
        let total = self.total_bytes;
        let cause = format!("the backup broke off after {received} of {total} bytes: {cause}");
        let error = Explanation::new(codes::NO_ANSWER, cause).with_remedy("save it again");
        Err(ClientError::Call(error.with_outcome(false)))
    }
}
