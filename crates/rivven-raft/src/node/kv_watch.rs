//! Watches: stream of the changes to a replicated `KvStore`, in revision order.

use std::{
    fmt,
    marker::PhantomData,
    sync::{Arc, Weak},
};

use futures_util::Stream;
use rivven_kv::{KeyRange, KvEntry, KvEvent, KvReadError, KvStore};
use rivven_raft_client::{KvUpdate, KvWatchError, StateMachine, WatchFrom, watch::SNAPSHOT_KEYS};
use tokio::time::Instant;

use crate::{
    RaftNode,
    node::cut_off::{CutOff, GRACE},
    state::{
        applied::Shared,
        erased::typed,
        readers::{
            feed::{Signal, Subscription, Taken},
            kept_stores::KeptStore,
            size::event_bytes,
        },
    },
    status::StatusSource,
};

/// Size limit in bytes of keys and values in one part of a [`KvUpdate::Snapshot`], if it has more than one key.
const SNAPSHOT_BYTES: usize = 1 << 20;

/// Size limit in bytes of one [`KvUpdate::Changes`], if it has more than one revision.
const CHANGES_BYTES: usize = 1 << 20;

/// Maximum number of changes read in one step. The state is locked meanwhile.
const MAX_CHANGES_READ: usize = 1_024;

/// Watch of a key range, created by [`RaftNode::watch_kv`].
///
/// A waiting watch costs nothing while other keys change. The node queues up to 256 KiB of changes for it. Beyond that
/// it reads the store's history, and ends with [`KvWatchError::Compacted`] if it falls behind that too. A watch holds no
/// lock between calls and does not keep the node running. Followers deliver the same changes as the leader, slightly
/// later.
///
/// While a snapshot of several parts is read, the node keeps the values that writers replace. They count against the
/// node's memory budget. If that has no room for them, the watch can end with [`KvWatchError::Compacted`] in the middle
/// of its snapshot.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use rivven_raft::{Fabric, keys::{KeyRange, KvCommand, KvStore, KvUpdate, WatchFrom}, RaftConfig, RaftNode};
///
/// let config = RaftConfig {
///     node_id: 1,
///     peers: vec![],
///     election_timeout_ms: 150..300,
///     heartbeat_interval_ms: 50,
/// };
/// let builder = RaftNode::builder(config).fabric(&Fabric::new());
/// let node = builder.state_machine(KvStore::new()).start().await?;
/// let mut watch = node.watch_kv(KeyRange::prefix("jobs/"), WatchFrom::Current);
/// assert!(matches!(watch.next().await?, KvUpdate::Snapshot { last: true, .. }));
/// node.propose(KvCommand::put("other", "1")).await?;
/// node.propose(KvCommand::put("jobs/7", "2")).await?;
/// let KvUpdate::Changes { events } = watch.next().await? else { panic!("no changes") };
/// assert_eq!((events[0].key.as_str(), events[0].revision), ("jobs/7", 2));
/// # Ok(())
/// # }
/// ```
pub struct KvWatch<S> {
    shared: Weak<Shared>,
    source: Arc<StatusSource>,
    cut_off: Arc<CutOff>,
    /// Earliest time of the next [`KvWatchError::Lost`].
    may_be_lost: Instant,
    signal: Arc<Signal>,
    /// `None` before the first call of [`Self::next`].
    subscription: Option<Subscription>,
    range: KeyRange,
    state: State,
    machine: PhantomData<fn() -> S>,
}

enum State {
    /// No update has been delivered yet.
    New,
    /// The snapshot at `revision` has been delivered up to the start of `rest`.
    Snapshot {
        revision: u64,
        rest: KeyRange,
        kept: KeptStore,
    },
    /// All changes before revision `next` have been delivered.
    Changes { next: u64 },
}

impl<S> fmt::Debug for KvWatch<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KvWatch")
            .field("range", &self.range)
            .field("next_revision", &self.next_revision())
            .finish_non_exhaustive()
    }
}

impl<S: StateMachine + AsRef<KvStore>> RaftNode<S> {
    /// Watches the keys of `range`, as this node applies changes.
    #[must_use]
    pub fn watch_kv(&self, range: KeyRange, from: WatchFrom) -> KvWatch<S> {
        let node = self.inner();
        // Fails if an earlier watch has set the same function.
        let _ = node
            .shared
            .readers
            .local_store
            .set(|machine| typed::<S>(machine).as_ref());
        KvWatch {
            shared: Arc::downgrade(&node.shared),
            source: Arc::clone(&node.source),
            cut_off: Arc::clone(&node.cut_off),
            may_be_lost: Instant::now() + GRACE,
            signal: Arc::default(),
            subscription: None,
            range,
            state: match from {
                WatchFrom::Current => State::New,
                WatchFrom::Revision(next) => State::Changes { next: next.max(1) },
            },
            machine: PhantomData,
        }
    }
}

impl<S> KvWatch<S> {
    /// Revision from which another watch can resume; `None` until the whole snapshot has been delivered.
    #[must_use]
    pub const fn next_revision(&self) -> Option<u64> {
        match &self.state {
            State::New | State::Snapshot { .. } => None,
            State::Changes { next } => Some(*next),
        }
    }
}

impl<S: StateMachine + AsRef<KvStore>> KvWatch<S> {
    /// Waits for the next update.
    ///
    /// Cancel safety: no update is lost if the future is dropped.
    ///
    /// # Errors
    /// After [`KvWatchError::Lost`] the next call resumes the watch. Other errors end it, and further calls return them
    /// again.
    pub async fn next(&mut self) -> Result<KvUpdate, KvWatchError> {
        let signal = Arc::clone(&self.signal);
        loop {
            if self.source.stop_reason().is_some() {
                return Err(KvWatchError::Stopped);
            }
            // Created before the changes are taken, so that later ones wake the watch.
            let raised = signal.raised.notified();
            if let Some(update) = self.take().await? {
                return Ok(update);
            }
            let _progress = Progress(self.subscription.as_ref(), &mut self.state);
            tokio::select! {
                biased;
                () = self.source.until_stopped() => return Err(KvWatchError::Stopped),
                () = raised => {}
                cause = self.cut_off.detect(self.may_be_lost) => {
                    self.may_be_lost = Instant::now() + GRACE;
                    return Err(KvWatchError::Lost { cause });
                }
            }
        }
    }

    /// Next update, if there is one.
    async fn take(&mut self) -> Result<Option<KvUpdate>, KvWatchError> {
        let shared = self.shared.upgrade().ok_or(KvWatchError::Stopped)?;
        loop {
            match (&self.subscription, &mut self.state) {
                (None, _) | (_, State::New) => {
                    let begin = |state: &S| self.begin(&shared, state.as_ref());
                    if let Some(update) = shared.read(begin).await.0? {
                        return Ok(Some(update));
                    }
                }
                (_, State::Snapshot { revision, rest, kept }) => {
                    let revision = *revision;
                    let read_history = |state: &S| next_part(state.as_ref(), rest, revision);
                    let part = match kept.get() {
                        Some(store) => next_part(&store, rest, revision),
                        None => shared.read(read_history).await.0,
                    }?;
                    match part.rest {
                        Some(keys) => *rest = keys,
                        None => self.state = State::Changes { next: revision + 1 },
                    }
                    return Ok(Some(part.update));
                }
                (Some(subscription), State::Changes { next }) => {
                    let events = changes::<S>(&shared, subscription, next).await?;
                    return Ok((!events.is_empty()).then_some(KvUpdate::Changes { events }));
                }
            }
        }
    }

    /// Subscribes to the changes of the live `store`. Returns the first part of the snapshot, if the watch has one.
    fn begin(&mut self, shared: &Shared, store: &KvStore) -> Result<Option<KvUpdate>, KvWatchError> {
        let signal = Arc::clone(&self.signal);
        self.subscription = Some(
            shared
                .readers
                .feed
                .subscribe(store, self.range.clone(), signal, 0),
        );
        if !matches!(self.state, State::New) {
            return Ok(None);
        }
        let revision = store.revision();
        let part = next_part(store, &self.range, revision)?;
        self.state = match part.rest {
            Some(rest) => State::Snapshot {
                revision,
                rest,
                kept: shared.readers.kept.keep(store),
            },
            None => State::Changes { next: revision + 1 },
        };
        Ok(Some(part.update))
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

/// Takes the changes from revision `next` on, and advances it. Empty if the watch is up to date.
async fn changes<S: StateMachine + AsRef<KvStore>>(
    shared: &Shared,
    subscription: &Subscription,
    next: &mut u64,
) -> Result<Vec<KvEvent>, KvWatchError> {
    loop {
        match subscription.take(*next) {
            Taken::Changes { events, next: end } => {
                *next = end;
                return Ok(events);
            }
            Taken::Behind(from) => *next = from,
        }
        let read = |state: &S| {
            state
                .as_ref()
                .changes(subscription.range(), *next, MAX_CHANGES_READ)
        };
        let mut changes = shared.read(read).await.0.map_err(ended)?;
        *next = cut_to_size(&mut changes.events).unwrap_or(changes.next);
        if !changes.events.is_empty() {
            return Ok(changes.events);
        }
    }
}

/// Removes the revisions that exceed [`CHANGES_BYTES`], but never the first one. Returns the first removed revision.
fn cut_to_size(events: &mut Vec<KvEvent>) -> Option<u64> {
    let first = events.first()?.revision;
    let mut bytes = 0;
    let beyond = events.iter().find(|event| {
        bytes += event_bytes(event);
        bytes > CHANGES_BYTES && event.revision > first
    });
    let cut = beyond?.revision;
    events.retain(|event| event.revision < cut);
    Some(cut)
}

const fn ended(error: KvReadError) -> KvWatchError {
    match error {
        KvReadError::Compacted { oldest } => KvWatchError::Compacted { oldest },
        _ => KvWatchError::Stopped,
    }
}

/// Advances a watch over the revisions of other keys when its wait ends, also by a dropped future.
struct Progress<'a>(Option<&'a Subscription>, &'a mut State);

impl Drop for Progress<'_> {
    fn drop(&mut self) {
        if let (Some(subscription), State::Changes { next }) = (self.0, &mut *self.1) {
            *next = subscription.quiet_until(*next);
        }
    }
}

/// Part of a snapshot.
struct Part {
    update: KvUpdate,
    /// Keys of the later parts; `None` after the last part.
    rest: Option<KeyRange>,
}

/// Reads the first keys of `range` at `revision`.
fn next_part(store: &KvStore, range: &KeyRange, revision: u64) -> Result<Part, KvWatchError> {
    let mut left = store.range_at(range, revision).map_err(ended)?.peekable();
    let mut entries: Vec<(String, KvEntry)> = Vec::new();
    let mut bytes = 0;
    while let Some((key, entry)) = left.next_if(|(key, entry)| {
        bytes += key.len() + entry.value.len();
        entries.is_empty() || (entries.len() < SNAPSHOT_KEYS && bytes <= SNAPSHOT_BYTES)
    }) {
        entries.push((key.to_owned(), entry.clone()));
    }
    let last = left.peek().is_none();
    let rest = entries.last().filter(|_| !last).map(|(key, _)| range.after(key));
    let update = KvUpdate::Snapshot {
        revision,
        entries,
        last,
    };
    Ok(Part { update, rest })
}

#[cfg(test)]
mod tests {
    use rivven_raft_client::{ApplyCtx, KvUpdate};

    use super::*;
    use crate::keys::{KvCommand, KvOp, KvTxn};

    #[test]
    fn a_snapshot_comes_in_bounded_parts_that_together_are_the_range() {
        let mut store = KvStore::new();
        let mut put = |key: String, value: usize| {
            let index = store.revision() + 1;
            store.apply(&ApplyCtx::new(index, 1), KvCommand::put(key, vec![0; value]));
        };
        for i in 0..2_500 {
            put(format!("a/{i:05}"), 10);
        }
        for i in 0..5 {
            put(format!("b/{i}"), crate::keys::MAX_VALUE_BYTES);
        }
        put("c".into(), 1);
        let range = KeyRange::from_to("a/00001", "c");
        let mut keys = Vec::new();
        let mut sizes = Vec::new();
        let mut unread = Some(range.clone());
        while let Some(keys_left) = unread {
            let Part { update, rest } = next_part(&store, &keys_left, 2_506).unwrap();
            let KvUpdate::Snapshot {
                revision,
                entries,
                last,
            } = update
            else {
                panic!("{update:?}")
            };
            assert_eq!((revision, last), (2_506, rest.is_none()));
            sizes.push(entries.len());
            keys.extend(entries.into_iter().map(|(key, _)| key));
            unread = rest;
        }
        assert_eq!(sizes, [1_000, 1_000, 499, 1, 1, 1, 1, 1]);
        assert!(
            keys.iter()
                .map(String::as_str)
                .eq(store.range(&range).map(|(key, _)| key))
        );
        let none = KeyRange::prefix("x");
        let Part { update, rest } = next_part(&store, &none, 2_506).unwrap();
        assert!(matches!(update, KvUpdate::Snapshot { last: true, .. }) && rest.is_none());
    }

    #[test]
    fn changes_are_cut_between_revisions() {
        let mut store = KvStore::new();
        let put = |key: &str, bytes: usize| KvOp::put(key, vec![0; bytes]);
        for puts in [
            [put("a", 1 << 20), put("b", 1)],
            [put("c", 1), put("d", 1)],
            [put("e", 1), put("f", 1 << 20)],
        ] {
            store.execute(KvCommand::Txn(puts.into_iter().fold(KvTxn::new(), KvTxn::then)));
        }
        for (from, cut) in [(1, Some(2)), (2, Some(3)), (3, None)] {
            let mut events = store.changes(&KeyRange::all(), from, usize::MAX).unwrap().events;
            assert_eq!((cut_to_size(&mut events), events.len()), (cut, 2));
        }
    }
}
