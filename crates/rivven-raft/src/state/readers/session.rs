//! Sessions of [`PollWatches`](rivven_raft_client::watch::wire::PollWatches) on a node: the watches of each, and their results.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use rivven_kv::{ChangePosition, KvAnswer, KvQuery, KvStore, Refusal};
use rivven_raft_client::watch::wire::{PushedChanges, Wanted, WatchPoll, WatchResults};
use rivven_types::{
    codes,
    internal::{encoding, lock},
};
use tokio::{sync::watch, time::Instant};

use super::{
    feed::{Feed, Signal, Subscription, Taken},
    size::event_bytes,
};

/// Time after its last call at which a session ends.
const SESSION_TTL: Duration = WatchPoll::MAX_WAIT.saturating_mul(2);

/// Size in bytes at which an answer takes no further result.
const ANSWER_BYTES: usize = 1 << 20;

/// Size limit in bytes of the changes that are pushed each time that a watch is wanted. A client keeps them for its reader.
const WINDOW_BYTES: usize = 64 << 10;

/// Maximum number of reads of the history for one [`Session::collect`]. Commands wait meanwhile.
const MAX_HISTORY_READS: usize = 16;

/// Sessions of a node.
#[derive(Debug, Default)]
pub(crate) struct Sessions(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    /// Sessions by their id, with the time of the last call.
    sessions: BTreeMap<u64, (Arc<Session>, Instant)>,
    /// Each session of a client holds a reference, and so does each of its watches through [`Usage::watches`].
    clients: BTreeMap<String, Weak<Usage>>,
}

/// Use of a node by one client, in reference counts.
#[derive(Debug)]
struct Usage {
    client: String,
    watches: Arc<()>,
}

/// Watches of one client process.
#[derive(Debug)]
pub(crate) struct Session {
    id: u64,
    usage: Arc<Usage>,
    /// Raised when there may be results.
    pub(crate) signal: Arc<Signal>,
    /// Number of the latest call.
    pub(crate) turn: watch::Sender<u64>,
    watches: Mutex<BTreeMap<u64, Watch>>,
}

#[derive(Debug)]
struct Watch {
    subscription: Subscription,
    /// Position from which the client wants a result.
    wanted: Option<ChangePosition>,
    /// Bytes that may still be pushed.
    window: usize,
    _counted: Arc<()>,
}

/// Refusal of a watch beyond the quota `most` of `client`.
pub(crate) fn over_quota(client: &str, most: usize) -> Refusal {
    let message = format!(
        "{client} has {most} watches on this node, which is its quota; end some, or ask an operator to raise \
         `client-watches`"
    );
    Refusal::new(codes::WATCH_QUOTA, message)
}

impl Sessions {
    /// Opens a session with a random `id`.
    ///
    /// # Errors
    /// The client has `most` sessions, each of which has or has just had a watch.
    pub(crate) fn open(
        &self,
        id: u64,
        client: &str,
        most: usize,
        now: Instant,
    ) -> Result<Arc<Session>, Refusal> {
        let mut table = lock(&self.0);
        let known = table.clients.get(client);
        if known.map_or(0, Weak::strong_count) >= most {
            return Err(over_quota(client, most));
        }
        let usage = known.and_then(Weak::upgrade).unwrap_or_else(|| {
            let client = client.to_owned();
            let watches = Arc::default();
            Arc::new(Usage { client, watches })
        });
        table.clients.insert(client.to_owned(), Arc::downgrade(&usage));
        let session = Arc::new(Session {
            id,
            usage,
            signal: Arc::default(),
            turn: watch::Sender::new(0),
            watches: Mutex::default(),
        });
        table.sessions.insert(id, (Arc::clone(&session), now));
        Ok(session)
    }

    /// Returns a session of `client` for its next call.
    pub(crate) fn resume(&self, id: u64, client: &str, now: Instant) -> Option<Arc<Session>> {
        let mut table = lock(&self.0);
        let (session, called) = table.sessions.get_mut(&id)?;
        (session.usage.client == client).then(|| {
            *called = now;
            Arc::clone(session)
        })
    }

    /// Ends a session.
    pub(crate) fn close(&self, session: &Session) {
        lock(&self.0).sessions.remove(&session.id);
    }

    /// Ends a session that `client` has given up, and its watches at once.
    pub(crate) fn abandon(&self, id: u64, client: &str, now: Instant) {
        if let Some(session) = self.resume(id, client, now) {
            self.close(&session);
            lock(&session.watches).clear();
        }
    }

    /// Ends the sessions whose clients have gone.
    pub(crate) fn expire(&self, now: Instant) {
        let mut table = lock(&self.0);
        table
            .sessions
            .retain(|_, (_, called)| now <= *called + SESSION_TTL);
        table.clients.retain(|_, usage| usage.strong_count() > 0);
    }

    /// Number of sessions.
    pub(crate) fn count(&self) -> usize {
        lock(&self.0).sessions.len()
    }
}

impl Session {
    /// Makes the call `number` the latest one, and ends watches.
    pub(crate) fn advance(&self, number: u64, ended: &[u64]) {
        let mut watches = lock(&self.watches);
        self.turn.send_replace(number);
        for id in ended {
            watches.remove(id);
        }
    }

    /// Notes that a watch wants its next result. A new one is added if `may_read` allows its query.
    ///
    /// # Errors
    /// The client may not read the range, or has `most` watches.
    pub(crate) fn want(
        &self,
        (feed, store): (&Arc<Feed>, &KvStore),
        Wanted { id, range, from }: Wanted,
        most: usize,
        may_read: impl FnOnce(&[u8]) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let mut watches = lock(&self.watches);
        if let Some(watch) = watches.get_mut(&id) {
            watch.wanted = Some(from);
            watch.window = WINDOW_BYTES;
        } else {
            if !WatchPoll::may_carry(&range) {
                return Err(Refusal::new(
                    codes::MALFORMED_REQUEST,
                    "the range of the watch is longer than any key",
                ));
            }
            // A position after every change, so that the query reads nothing.
            let query = KvQuery::Changes {
                range: range.clone(),
                from: ChangePosition::at(u64::MAX),
            };
            may_read(&encoding::to_vec(&query).unwrap_or_default())?;
            if Arc::strong_count(&self.usage.watches) > most {
                return Err(over_quota(&self.usage.client, most));
            }
            let watch = Watch {
                subscription: feed.subscribe(store, range, Arc::clone(&self.signal), id),
                wanted: Some(from),
                window: WINDOW_BYTES,
                _counted: Arc::clone(&self.usage.watches),
            };
            watches.insert(id, watch);
        }
        self.signal.raise(id);
        Ok(())
    }

    /// Whether the session has no watches.
    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.watches).is_empty()
    }

    /// Adds the queued changes to `part` of the call `number`, up to `room` bytes. Only the latest call gets any. Returns
    /// whether work is left for [`Self::collect`].
    pub(crate) fn push(&self, number: u64, part: &mut Vec<u8>, room: usize) -> bool {
        let mut watches = lock(&self.watches);
        if *self.turn.borrow() != number {
            return false;
        }
        let mut is_work_left = false;
        for id in self.signal.take() {
            if let Some(watch) = watches.get_mut(&id)
                && !watch.push(id, part, room)
            {
                self.signal.raise(id);
                is_work_left = true;
            }
        }
        is_work_left
    }

    /// Results for the call `number`, and their size in bytes. Only the latest call gets any, so that they reach the
    /// client in order. The signal is raised again if work is left. Commands must not be applied to `store` meanwhile.
    pub(crate) fn collect(&self, number: u64, store: &KvStore) -> (WatchResults, usize) {
        let mut watches = lock(&self.watches);
        let mut answer = WatchResults::default();
        let mut bytes = 0;
        let mut reads = 0;
        answer.session = self.id;
        if *self.turn.borrow() != number {
            return (answer, 0);
        }
        answer.quiet_before = store.revision() + 1;
        for id in self.signal.take() {
            let Some(watch) = watches.get_mut(&id) else {
                continue;
            };
            while let Some(from) = watch.wanted {
                if bytes >= ANSWER_BYTES || reads >= MAX_HISTORY_READS {
                    answer.quiet_before = 0;
                    self.signal.raise(id);
                    break;
                }
                match watch.read(store, from, &mut reads) {
                    // In the middle of a revision, the client may hold changes back until it learns of its end.
                    KvAnswer::Changes { events, next, more } if events.is_empty() && from.skip == 0 => {
                        watch.wanted = Some(next);
                        if !more {
                            break;
                        }
                    }
                    result => {
                        if let KvAnswer::Changes { events, .. } = &result {
                            bytes += events.iter().map(event_bytes).sum::<usize>();
                        }
                        answer.results.push((id, Ok(result)));
                        watch.wanted = None;
                    }
                }
            }
        }
        (answer, bytes)
    }
}

impl Watch {
    /// Adds the changes that the client wants to `part`. Returns `false` if they need the history, or do not fit.
    fn push(&mut self, id: u64, part: &mut Vec<u8>, room: usize) -> bool {
        let Some(from) = self.wanted else {
            return true;
        };
        if from.skip > 0 {
            return false;
        }
        // The size of a change in a queue exceeds that of its encoding, with the head of the watch.
        let room = self.window.min(room.saturating_sub(part.len()));
        let Some(queued) = self.subscription.take_within(from.revision, room) else {
            return false;
        };
        self.wanted = Some(ChangePosition::at(queued.next));
        self.window -= queued.bytes;
        if !queued.changes.is_empty() {
            let events = queued.changes.iter().map(|change| change.encoded());
            PushedChanges::append(part, id, queued.next, events);
        }
        true
    }

    /// Next changes from the queue, or else from the history. With `more`, the watch must be read again to be woken.
    fn read(&self, store: &KvStore, mut from: ChangePosition, reads: &mut usize) -> KvAnswer {
        if from.skip == 0 {
            match self.subscription.take(from.revision) {
                Taken::Changes { events, next } => {
                    let next = ChangePosition::at(next);
                    let more = false;
                    return KvAnswer::Changes { events, next, more };
                }
                Taken::Behind(revision) => from.revision = revision,
            }
        }
        *reads += 1;
        let range = self.subscription.range().clone();
        match store.evaluate(KvQuery::Changes { range, from }) {
            KvAnswer::Changes { events, next, .. } => KvAnswer::Changes {
                events,
                next,
                more: true,
            },
            other => other,
        }
    }
}
