//! Watch of a client: a snapshot in pages, then changes in order.

use std::{fmt, sync::Arc, time::Duration};

use crate::{
    Consistency, KvUpdate, KvWatchError, ReadError, StateMachine, WatchFrom,
    watch::{SNAPSHOT_KEYS, wire::WatchPoll},
};
use futures_util::Stream;
use rivven_kv::{ChangePosition, KeyRange, KvAnswer, KvEvent, KvQuery, KvStore};
use rivven_types::codes;
use tokio::time::{Instant, sleep};

use super::{
    Client, kv,
    watches::{Inbox, Received, Reply, Watches},
};

/// Longest time that a node may delay its answer to a query while nothing changes.
const WAIT: Duration = Duration::from_secs(10);

/// Delay after the answer of a node that has applied nothing new. It comes at once if too many queries wait there.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Delay after an answer without changes, so that writes of other keys do not cause one query each.
const REST: Duration = Duration::from_millis(10);

/// Watch of a key range by a client, created by [`Client::watch_kv`].
///
/// Delivers the same updates as a `KvWatch` on a node, each change once, from any node that can be reached. All watches
/// of a client share one call, in which a node pushes their changes, and cost nothing while other keys change. If it reads
/// too late, it ends with [`KvWatchError::Compacted`].
pub struct KvClientWatch<S: StateMachine> {
    client: Client<S>,
    range: KeyRange,
    state: State,
    pushed: Pushed,
}

/// Part of a watch in the session of its client.
struct Pushed {
    watches: Arc<Watches>,
    id: u64,
    /// Request in progress.
    request: Option<Arc<Inbox>>,
    /// Start of the present wait, from which the client's timeout counts. It outlasts a dropped future.
    asked: Option<Instant>,
}

impl Drop for Pushed {
    fn drop(&mut self) {
        self.watches.end(self.id);
    }
}

impl Pushed {
    /// Requests the changes from `from` on, unless a request is in progress or a query is needed.
    fn request(&mut self, range: &KeyRange, from: ChangePosition) {
        if self.request.is_none() && WatchPoll::may_carry(range) {
            self.request = self.watches.request(self.id, range, from);
        }
    }

    /// Waits for the next changes. `None` if they must be asked for by a query.
    async fn answer(
        &mut self,
        range: &KeyRange,
        reading: &mut Reading,
        timeout: Duration,
    ) -> Result<Option<KvAnswer>, ReadError> {
        self.request(range, reading.next);
        let Some(inbox) = &self.request else {
            return Ok(None);
        };
        let asked = *self.asked.get_or_insert_with(Instant::now);
        let progress = Progress(inbox, reading);
        let received = tokio::select! {
            biased;
            received = inbox.receive() => received,
            cause = self.watches.lost(asked, timeout) => {
                self.asked = Some(Instant::now());
                return Err(ReadError::NoLeader { waited: timeout, cause });
            }
        };
        drop(progress);
        self.asked = None;
        let reply = match received {
            Received::Last(reply) => reply,
            Received::Pushed { events, next } => {
                return Ok(Some(KvAnswer::Changes {
                    events,
                    next: ChangePosition::at(next),
                    more: false,
                }));
            }
        };
        self.request = None;
        match reply {
            Reply::Answered(answer) => answer.map(Some).map_err(ReadError::Refused),
            Reply::Unsupported => Ok(None),
        }
    }
}

/// Advances a watch over the revisions of other keys when its wait ends, also by a dropped future.
struct Progress<'a>(&'a Inbox, &'a mut Reading);

impl Drop for Progress<'_> {
    fn drop(&mut self) {
        if let Some(revision) = self.0.read_before()
            && self.1.next.revision < revision
        {
            self.1.next = ChangePosition::at(revision);
        }
    }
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

    /// Ends the call with which the watches of this client and its clones wait for changes, so that the shutdown of the
    /// transport does not wait for it. From then on, a watch that needs that call fails after its timeout.
    pub fn stop_watching(&self) {
        self.inner.watches.stopped.notify_one();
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
    pub(super) fn new(client: Client<S>, range: KeyRange, from: WatchFrom) -> Self {
        let state = match from {
            WatchFrom::Current => State::New,
            WatchFrom::Revision(revision) => State::Changes(Reading::from(revision.max(1), None)),
        };
        let watches = Arc::clone(&client.inner.watches);
        let id = watches.new_id();
        let pushed = Pushed {
            watches,
            id,
            request: None,
            asked: None,
        };
        Self {
            client,
            range,
            state,
            pushed,
        }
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
    /// answered within the client's timeout, the next call resumes at the same position. If the nodes have
    /// founded another cluster, the error is [`KvWatchError::Refused`] with the code `other-founding`.
    pub async fn next(&mut self) -> Result<KvUpdate, KvWatchError> {
        loop {
            match &mut self.state {
                State::New => {
                    let range = self.range.clone();
                    return self.page(range, None).await;
                }
                State::Snapshot { revision, rest } => {
                    let revision = *revision;
                    let rest = rest.clone();
                    return self.page(rest, Some(revision)).await;
                }
                State::Changes(reading) => {
                    let from = reading.next;
                    let pushed = self
                        .pushed
                        .answer(&self.range, reading, self.client.timeout)
                        .await
                        .map_err(|lost| {
                            let refusal = self.client.inner.search.abandonment();
                            let foreign = refusal.filter(|refusal| refusal.code == codes::OTHER_FOUNDING);
                            foreign.map_or(lost, ReadError::Refused)
                        })?;
                    let events = match pushed {
                        Some(KvAnswer::Changes { events, next, .. }) => {
                            reading.applied = None;
                            reading.take(events, next)
                        }
                        Some(other) => return Err(kv::unexpected(&other).into()),
                        None => changes(&self.client, &self.range, reading).await?,
                    };
                    if !events.is_empty() {
                        return Ok(KvUpdate::Changes { events });
                    }
                    if reading.applied.is_some() || reading.next == from {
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
        let page = read.value;
        let applied = read.applied_index;
        let revision = page.revision;
        // The node collects the later changes while the other pages are fetched.
        self.pushed
            .request(&self.range, ChangePosition::at(revision.saturating_add(1)));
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

/// Queries the next changes from a node that cannot push them, and waits while there are none. Returns the changes of complete revisions.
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
    if read.applied_index <= reading.applied {
        sleep(POLL_INTERVAL).await;
    }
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
