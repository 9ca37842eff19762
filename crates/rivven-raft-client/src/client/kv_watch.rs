//! Watch of a client: requests changes in order; the node delays its answer until there are some.

use std::{fmt, time::Duration};

use futures_util::Stream;
use rivven_kv::{ChangePosition, KeyRange, KvAnswer, KvEvent, KvQuery, KvStore};
use rivven_raft_proto::{Consistency, KvUpdate, KvWatchError, StateMachine, WatchFrom, watch::SNAPSHOT_KEYS};
use tokio::time::sleep;

use super::{Client, kv};

/// Longest time that a node may delay its answer while nothing changes.
const WAIT: Duration = Duration::from_secs(10);

/// Delay after changes of other keys only, so that such writes do not cause one request each.
const REST: Duration = Duration::from_millis(10);

/// Watch of a key range by a client, created by [`Client::watch_kv`].
///
/// Delivers the same updates as a `KvWatch` on a node, each change once, from any node that can
/// be reached. The nodes keep no state for it. If it reads too late, it ends with [`KvWatchError::Compacted`].
pub struct KvClientWatch<S: StateMachine> {
    client: Client<S>,
    range: KeyRange,
    state: State,
}

enum State {
    /// No update has been delivered yet.
    New,
    /// The snapshot has been delivered up to the start of `rest`.
    Snapshot { revision: u64, rest: KeyRange },
    /// The watch delivers changes.
    Changes(Reading),
}

/// Position up to which changes were read.
struct Reading {
    next: ChangePosition,
    /// Changes of the revision of `next`, which was not read completely yet.
    held: Vec<KvEvent>,
    /// All changes up to this index were read. `None` if there may be more, to be requested at once.
    applied: Option<u64>,
}

impl<S: StateMachine + AsRef<KvStore>> Client<S> {
    /// Watches the keys of `range`, as the node that answers applies changes.
    #[must_use]
    pub fn watch_kv(&self, range: KeyRange, from: WatchFrom) -> KvClientWatch<S> {
        KvClientWatch::new(self.clone(), range, from)
    }
}

impl Reading {
    const fn from(revision: u64, applied: Option<u64>) -> Self {
        Self {
            next: ChangePosition::at(revision),
            held: Vec::new(),
            applied,
        }
    }

    /// Adds changes up to `next`, and returns those of complete revisions.
    fn take(&mut self, events: Vec<KvEvent>, next: ChangePosition) -> Vec<KvEvent> {
        self.held.extend(events);
        self.next = next;
        let whole = self.held.partition_point(|event| event.revision < next.revision);
        let rest = self.held.split_off(whole);
        std::mem::replace(&mut self.held, rest)
    }
}

impl<S: StateMachine> fmt::Debug for KvClientWatch<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KvClientWatch")
            .field("range", &self.range)
            .field("next_revision", &self.next_revision())
            .finish_non_exhaustive()
    }
}

impl<S: StateMachine> KvClientWatch<S> {
    pub(super) const fn new(client: Client<S>, range: KeyRange, from: WatchFrom) -> Self {
        let state = match from {
            WatchFrom::Current => State::New,
            WatchFrom::Revision(revision) => State::Changes(Reading::from(revision, None)),
        };
        Self { client, range, state }
    }

    /// Revision from which another watch can resume; `None` until the whole snapshot has been delivered.
    #[must_use]
    pub const fn next_revision(&self) -> Option<u64> {
        match &self.state {
            State::New | State::Snapshot { .. } => None,
            State::Changes(reading) => Some(reading.next.revision),
        }
    }
}

impl<S: StateMachine + AsRef<KvStore>> KvClientWatch<S> {
    /// Waits for the next update, without a time limit.
    ///
    /// Cancel safety: no update is lost if the future is dropped.
    ///
    /// # Errors
    /// After [`KvWatchError::Compacted`] the watch has ended. After [`KvWatchError::Lost`], when no node with a quorum
    /// answered within the client's timeout, the next call resumes at the same position.
    pub async fn next(&mut self) -> Result<KvUpdate, KvWatchError> {
        loop {
            match &mut self.state {
                State::New => {
                    let range = self.range.clone();
                    return self.page(range, None).await;
                }
                State::Snapshot { revision, rest } => {
                    let (revision, rest) = (*revision, rest.clone());
                    return self.page(rest, Some(revision)).await;
                }
                State::Changes(reading) => {
                    let events = changes(&self.client, &self.range, reading).await?;
                    if !events.is_empty() {
                        return Ok(KvUpdate::Changes { events });
                    }
                    if reading.applied.is_some() {
                        sleep(REST).await;
                    }
                }
            }
        }
    }

    /// Next part of the snapshot.
    async fn page(&mut self, range: KeyRange, revision: Option<u64>) -> Result<KvUpdate, KvWatchError> {
        let limit = SNAPSHOT_KEYS as u64;
        let page = self
            .client
            .range(range.clone(), limit, revision, Consistency::Linearizable);
        let read = page.await?;
        let (page, applied) = (read.value, read.applied_index);
        let revision = page.revision;
        let last = page.entries.last().filter(|_| page.more);
        self.state = match last {
            Some((key, _)) => State::Snapshot {
                revision,
                rest: range.after(key),
            },
            None => State::Changes(Reading::from(revision.saturating_add(1), applied)),
        };
        Ok(KvUpdate::Snapshot {
            revision,
            last: !page.more,
            entries: page.entries,
        })
    }

    /// Converts the watch to a stream, which ends after the first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<KvUpdate, KvWatchError>> {
        futures_util::stream::unfold(Some(self), |watch| async {
            let mut watch = watch?;
            let update = watch.next().await;
            let rest = update.is_ok().then_some(watch);
            Some((update, rest))
        })
    }
}

/// Requests the next changes, and waits while there are none. Returns the changes of complete revisions.
async fn changes<S: StateMachine + AsRef<KvStore>>(
    client: &Client<S>,
    range: &KeyRange,
    reading: &mut Reading,
) -> Result<Vec<KvEvent>, KvWatchError> {
    let query = kv::encode(&KvQuery::Changes {
        range: range.clone(),
        from: reading.next,
    })?;
    let read = client.query_beyond(reading.applied, query, WAIT).await?;
    match kv::decode(&read.value)? {
        // An answer that announces more changes but makes no progress would cause an endless loop.
        KvAnswer::Changes { next, more: true, .. } if next == reading.next => Err(KvWatchError::Lost {
            cause: "a node announced more changes but returned none".into(),
        }),
        KvAnswer::Changes { events, next, more } => {
            reading.applied = read.applied_index.filter(|_| !more);
            Ok(reading.take(events, next))
        }
        other => Err(kv::unexpected(&other).into()),
    }
}
