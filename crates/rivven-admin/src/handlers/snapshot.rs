//! Backups, which are streamed from a snapshot file, and clusters that were founded from one.

use std::{convert::Infallible, future::Future, io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::stream;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::{
    Response,
    body::Frame,
    header::{CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, HeaderValue},
};
use rivven_cluster::{
    lifecycle::{BackupOptions, BackupStates},
    offline::Backup,
};
use rivven_types::codes;
use tokio::{
    sync::{
        OwnedSemaphorePermit,
        mpsc::{self, error::SendError},
    },
    task::JoinSet,
    time::timeout,
};

use super::{Call, operation::operation};
use crate::{
    api::{RefoundingBody, RefoundingsBody, SNAPSHOT_CHECKSUM_HEADER, SNAPSHOT_INDEX_HEADER, schema::Raw},
    error::{Answer, ApiError},
    query::field::choices,
};

/// Maximum number of concurrent backups. Each keeps a snapshot file on disk until it is sent.
pub(crate) const MAX_BACKUPS: usize = 2;

/// Time limit for writing the snapshot.
const SNAPSHOT_TIME: Duration = Duration::from_mins(10);

/// Time after which a backup is aborted because its client reads nothing. This frees the snapshot file and the
/// permit.
const STALL_TIME: Duration = Duration::from_secs(60);

/// Number of chunks of 1 MiB that are buffered per backup.
const BUFFERED_CHUNKS: usize = 2;

/// Consistency of a backup, or of a read by the client of `rivven-node`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadLevel {
    /// Includes every write that was acknowledged before the read.
    Linearizable,
    /// Returns the data that the asked node has applied, which may be behind.
    Stale,
}

choices!(ReadLevel { "linearizable" => Linearizable, "stale" => Stale });

operation! {
    /// Download a backup of the replicated state.
    Snapshot {
        /// Default: `linearizable`. A stale backup needs no quorum.
        consistency: Option<ReadLevel>,
        /// Leave out the states of the program.
        without_states: bool,
        /// Leave out each state that cannot be saved.
        available: bool,
    }
    GET "/v1/snapshot" -> Raw as BYTES;
    tag: Cluster, needs: Administer, cost: CORE_READ, audit: "backup.read";
    respond: save
}

/// Answers with a backup as the body. An aborted body is shorter than its `Content-Length`.
async fn save(request: Snapshot, call: Call) -> Answer {
    let permit = Arc::clone(&call.backups).try_acquire_owned().map_err(|_| {
        ApiError::new(
            codes::TOO_MANY_BACKUPS,
            format!("this node serves {MAX_BACKUPS} backups already, a fixed limit"),
            "wait until a backup is done, or ask another node",
        )
    })?;
    let mut options = BackupOptions::within(SNAPSHOT_TIME);
    if request.consistency == Some(ReadLevel::Stale) {
        options = options.stale();
    }
    if request.without_states {
        options = options.states(BackupStates::None);
    } else if request.available {
        options = options.states(BackupStates::Available);
    }
    let backup = call.cluster.backup(options).await?;
    let headers = [
        (CONTENT_LENGTH.as_str(), backup.total_bytes().to_string()),
        (SNAPSHOT_INDEX_HEADER, backup.last_index().to_string()),
        (SNAPSHOT_CHECKSUM_HEADER, format!("{:08x}", backup.checksum())),
    ];
    let (chunks, buffered) = mpsc::channel(BUFFERED_CHUNKS);
    // Dropped with the body, so the end of the connection also ends the reader.
    let mut reader = JoinSet::new();
    reader.spawn(send_chunks(backup, chunks, permit));
    let frames = stream::unfold((buffered, reader), |(mut buffered, reader)| async {
        let chunk = buffered.recv().await?;
        Some((Ok::<_, Infallible>(Frame::data(chunk)), (buffered, reader)))
    });
    let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
    for (name, value) in headers {
        // The values are numbers, which are valid in every header.
        if let Ok(value) = HeaderValue::try_from(value) {
            response.headers_mut().insert(name, value);
        }
    }
    let fixed = [
        (CONTENT_TYPE, "application/octet-stream"),
        (CACHE_CONTROL, "no-store"),
    ];
    for (name, value) in fixed {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    Ok(response)
}

/// Source of the chunks of a body.
trait Source: Send {
    /// Next chunk; `None` at the end.
    fn next(&mut self) -> impl Future<Output = io::Result<Option<Bytes>>> + Send;
}

impl Source for Backup {
    fn next(&mut self) -> impl Future<Output = io::Result<Option<Bytes>>> + Send {
        Self::next(self)
    }
}

/// Reads chunks ahead of the connection until the backup is sent, the client disconnects, or it reads nothing for
/// [`STALL_TIME`].
///
/// The permit is held until then, because the buffered chunks stay in memory.
async fn send_chunks(mut source: impl Source, chunks: mpsc::Sender<Bytes>, permit: OwnedSemaphorePermit) {
    // Capacity is reserved first, so that no chunk is read that cannot be buffered.
    while let Some(slot) = before_stall(chunks.reserve()).await {
        match source.next().await {
            Ok(Some(chunk)) => slot.send(chunk),
            Ok(None) => {
                drop(slot);
                let _all_taken = before_stall(chunks.reserve_many(BUFFERED_CHUNKS)).await;
                break;
            }
            Err(error) => {
                tracing::error!(%error, "cannot read the backup; the download was aborted");
                break;
            }
        }
    }
    // Released before the body ends, so that a client that sees the end can start another backup.
    drop(permit);
}

/// Waits for capacity in the channel; `None` if the client disconnects or reads nothing for [`STALL_TIME`].
async fn before_stall<T>(slot: impl Future<Output = Result<T, SendError<()>>>) -> Option<T> {
    let Ok(slot) = timeout(STALL_TIME, slot).await else {
        tracing::warn!(waited = ?STALL_TIME, "backup aborted: the client reads nothing");
        return None;
    };
    // The channel is closed when the client disconnects.
    slot.ok()
}

operation! {
    /// List the restores and recoveries of the cluster.
    Refoundings
    GET "/v1/refoundings" -> RefoundingsBody;
    tag: Cluster, needs: View, cost: CORE_READ;
    answer: refoundings
}

async fn refoundings(_: Refoundings, call: Call) -> Result<RefoundingsBody, ApiError> {
    let refoundings = call.cluster.refoundings().await;
    Ok(RefoundingsBody {
        refoundings: refoundings.iter().map(RefoundingBody::of).collect(),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::{
        sync::Semaphore,
        time::{Instant, sleep},
    };

    use super::*;

    /// Backup with a fixed number of chunks, which counts those that were read.
    struct Chunks {
        left: usize,
        read: Arc<AtomicUsize>,
    }

    impl Source for Chunks {
        async fn next(&mut self) -> io::Result<Option<Bytes>> {
            let Some(left) = self.left.checked_sub(1) else {
                return Ok(None);
            };
            self.left = left;
            self.read.fetch_add(1, Ordering::Relaxed);
            Ok(Some(Bytes::from_static(b"chunk")))
        }
    }

    /// Running backup, with its observable state.
    struct Download {
        permits: Arc<Semaphore>,
        read: Arc<AtomicUsize>,
        buffered: mpsc::Receiver<Bytes>,
        _sending: JoinSet<()>,
    }

    impl Download {
        fn start(chunks: usize) -> Self {
            let permits = Arc::new(Semaphore::new(1));
            let permit = Arc::clone(&permits).try_acquire_owned().unwrap();
            let read = Arc::new(AtomicUsize::new(0));
            let source = Chunks {
                left: chunks,
                read: Arc::clone(&read),
            };
            let (sender, buffered) = mpsc::channel(BUFFERED_CHUNKS);
            let mut sending = JoinSet::new();
            sending.spawn(send_chunks(source, sender, permit));
            Self {
                permits,
                read,
                buffered,
                _sending: sending,
            }
        }

        fn is_free(&self) -> bool {
            self.permits.available_permits() == 1
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_reader_holds_two_chunks_and_its_permit_for_a_minute() {
        // A short backup also keeps its permit, because it is buffered as a whole.
        for chunks in [1, BUFFERED_CHUNKS, 1_000] {
            let download = Download::start(chunks);
            sleep(STALL_TIME - Duration::from_secs(1)).await;
            assert_eq!(download.read.load(Ordering::Relaxed), chunks.min(BUFFERED_CHUNKS));
            assert!(!download.is_free(), "it has its time");
            sleep(Duration::from_secs(2)).await;
            assert!(download.is_free());
            assert_eq!(download.read.load(Ordering::Relaxed), chunks.min(BUFFERED_CHUNKS));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_gets_every_chunk_and_frees_its_permit_with_the_last() {
        let mut download = Download::start(5);
        let begun = Instant::now();
        let mut taken = 0;
        loop {
            sleep(STALL_TIME - Duration::from_secs(1)).await;
            let Some(_chunk) = download.buffered.recv().await else {
                break;
            };
            taken += 1;
            let read = download.read.load(Ordering::Relaxed);
            assert!(read <= taken + BUFFERED_CHUNKS, "{read} read with {taken} taken");
        }
        assert_eq!(taken, 5);
        assert!(download.is_free() && begun.elapsed() > 4 * STALL_TIME);
    }

    #[tokio::test(start_paused = true)]
    async fn a_reader_that_disconnects_frees_its_permit_at_once() {
        let mut download = Download::start(1_000);
        let _first = download.buffered.recv().await.unwrap();
        assert!(!download.is_free());
        download.buffered.close();
        while download.buffered.recv().await.is_some() {}
        sleep(Duration::from_millis(1)).await;
        assert!(download.is_free());
    }
}
