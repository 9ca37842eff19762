//! [`Shared`]: state shared by the handles and tasks of a member.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
    vec::Vec,
};

use rivven_types::internal::lock;
use tokio::{
    sync::{Notify, broadcast, oneshot, watch},
    time::Instant,
};

use crate::{Broadcast, Command, MemberEvent, StreamEvent, Swim, Time};

/// Upper limit for requests of other members in progress. Further ones are rejected.
const MAX_ANSWERS: usize = 256;

/// State shared by handles and tasks.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) swim: Mutex<Swim>,
    /// Origin of the protocol core's time.
    pub(super) origin: Instant,
    /// Wakes the socket task after an input from elsewhere.
    pub(super) commanded: Notify,
    pub(super) answers: Answers,
    /// Weak: the socket task owns the sender, so that event streams end with the task.
    pub(super) events: broadcast::WeakSender<MemberEvent>,
    pub(super) messages: broadcast::WeakSender<Broadcast>,
    pub(super) left: watch::Sender<bool>,
    /// Number of dropped datagrams by reason.
    pub(super) dropped: Mutex<BTreeMap<&'static str, u64>>,
}

impl Shared {
    pub(super) fn swim(&self) -> MutexGuard<'_, Swim> {
        lock(&self.swim)
    }

    pub(super) fn dropped(&self) -> MutexGuard<'_, BTreeMap<&'static str, u64>> {
        lock(&self.dropped)
    }

    pub(super) fn now(&self) -> Time {
        Time::ZERO + self.origin.elapsed()
    }

    /// Passes an input to the protocol core, and wakes the socket task for its outputs.
    pub(super) fn input<T>(&self, input: impl FnOnce(&mut Swim, Time) -> T) -> T {
        let result = input(&mut self.swim(), self.now());
        self.commanded.notify_one();
        result
    }

    pub(super) fn command(&self, command: Command) {
        self.input(|swim, now| swim.command(now, command));
    }

    pub(super) fn stream(&self, event: StreamEvent<'_>) {
        self.input(|swim, now| swim.handle_stream(now, event));
    }
}

/// Id of the last request, and the channels that wait for a response of the core, by request id.
type PendingResponses = (u64, BTreeMap<u64, oneshot::Sender<Vec<u8>>>);

/// Requests of other members that wait for a response of the core.
#[derive(Debug, Default)]
pub(super) struct Answers(Mutex<PendingResponses>);

impl Answers {
    fn lock(&self) -> MutexGuard<'_, PendingResponses> {
        lock(&self.0)
    }

    pub(super) fn register(&self) -> Option<(u64, oneshot::Receiver<Vec<u8>>)> {
        let mut guard = self.lock();
        let (next, waiting) = &mut *guard;
        if waiting.len() >= MAX_ANSWERS {
            return None;
        }
        *next += 1;
        let (sender, receiver) = oneshot::channel();
        waiting.insert(*next, sender);
        Some((*next, receiver))
    }

    /// Removes request `id`, whose caller no longer waits.
    pub(super) fn cancel(&self, id: u64) {
        self.lock().1.remove(&id);
    }

    /// Passes the core's response to the caller of request `id`.
    pub(super) fn respond(&self, id: u64, body: Vec<u8>) {
        if let Some(waiting) = self.lock().1.remove(&id) {
            // Fails if the caller no longer waits.
            let _ = waiting.send(body);
        }
    }
}
