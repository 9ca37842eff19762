//! Task that stores the offsets of a consumer. It sends one commit at a time, and repeats failed commits.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use rivven_group::{Claim, GroupError, Offset, PartitionId};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep},
};

/// Pause before a commit is repeated.
const PAUSE: Duration = Duration::from_millis(100);

/// If commits keep failing for this long, the error is reported to the consumer. The retries continue nevertheless.
const REPORT_FAILURE_AFTER: Duration = Duration::from_secs(30);

/// Offsets to store, each with the `Claim` to its partition. Dropping a claim lets the partition's next owner begin.
/// The claim is therefore held until its last offset is stored.
#[derive(Debug)]
pub(crate) struct Commit {
    pub(crate) offsets: Vec<(Arc<Claim>, Offset)>,
    /// Receives the result of storing these offsets and all earlier offsets.
    pub(crate) done: Option<oneshot::Sender<Result<(), GroupError>>>,
}

type Offsets = BTreeMap<PartitionId, (Arc<Claim>, Offset)>;

/// Stores the offsets from `commits` until the consumer is dropped. Each attempt takes all queued commits, which keeps
/// the queue short.
pub(crate) async fn run(mut commits: mpsc::UnboundedReceiver<Commit>, failures: mpsc::Sender<GroupError>) {
    let mut offsets = Offsets::new();
    let mut waiting = Vec::new();
    let mut failing_since = None;
    loop {
        let first = match offsets.is_empty() {
            true => commits.recv().await,
            false => commits.try_recv().ok(),
        };
        if first.is_none() && offsets.is_empty() {
            return;
        }
        for commit in first
            .into_iter()
            .chain(std::iter::from_fn(|| commits.try_recv().ok()))
        {
            offsets.extend(
                commit
                    .offsets
                    .into_iter()
                    .map(|offset| (offset.0.partition(), offset)),
            );
            waiting.extend(commit.done);
        }
        let result = store(&mut offsets).await;
        match &result {
            Ok(()) | Err(GroupError::Fenced) => failing_since = None,
            Err(error) => {
                let since = *failing_since.get_or_insert_with(|| {
                    tracing::warn!(%error, "a commit has failed, and is repeated");
                    Instant::now()
                });
                sleep(PAUSE).await;
                if since.elapsed() < REPORT_FAILURE_AFTER {
                    continue;
                }
                failing_since = None;
                // If the channel is full, an earlier failure is still waiting to be reported, which is enough.
                let _ = failures.try_send(error.clone());
            }
        }
        waiting.drain(..).for_each(|done| drop(done.send(result.clone())));
    }
}

/// Commits `offsets`, and leaves in the map only the offsets that must be retried.
///
/// Returns [`GroupError::Fenced`] if the consumer has lost one of the partitions. That partition's offset is dropped
/// and the other offsets are committed, so the map is then empty.
async fn store(offsets: &mut Offsets) -> Result<(), GroupError> {
    let all: Vec<_> = offsets
        .values()
        .map(|(claim, offset)| (&**claim, offset.clone()))
        .collect();
    match Claim::commit_all(&all).await {
        Ok(()) => {
            offsets.clear();
            return Ok(());
        }
        Err(GroupError::Fenced) => {}
        Err(error) => return Err(error),
    }
    // The commit of all offsets together has failed, because the consumer has lost at least one partition. Commit each
    // offset separately, so that the offsets of the other partitions are still stored.
    while let Some(first) = offsets.first_entry() {
        let (claim, offset) = first.get();
        match claim.commit(offset.clone()).await {
            Ok(()) | Err(GroupError::Fenced) => drop(first.remove()),
            Err(error) => return Err(error),
        }
    }
    Err(GroupError::Fenced)
}
