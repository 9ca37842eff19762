//! Endpoint of one node: its queue of arriving frames, and the state that ends with the node.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, OnceLock, Weak},
};

use bytes::Bytes;
use rivven_types::{NodeId, internal::lock};
use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, sleep_until},
};
use tokio_util::{
    sync::CancellationToken,
    task::{TaskTracker, task_tracker::TaskTrackerToken},
};

use super::{limits::MAX_UNDER_WAY, parts::PartQueue};
use crate::{
    Caller, LocalIdentity, MethodSpec, Rejection, Router, TaskGroup, identity::Role, stream::TransferPermits,
};

/// Endpoint of a node on the network.
pub(super) struct Endpoint {
    pub(super) identity: LocalIdentity,
    pub(super) role: Role,
    pub(super) router: Router,
    /// Cancelled when the node has left. Ends calls in both directions, like a closed connection.
    pub(super) gone: CancellationToken,
    /// Cancelled when the node starts to shut down: it accepts and starts no further calls.
    pub(super) closing: CancellationToken,
    /// Calls in flight that this node makes or answers. A shutdown waits for them.
    pub(super) in_flight: TaskTracker,
    /// Limits of transfers from each peer.
    pub(super) transfers: TransferPermits,
    tasks: OnceLock<TaskGroup>,
    mailbox: Mutex<Mailbox>,
    changed: Notify,
}

/// Frames on their way to a node, in order of arrival.
#[derive(Default)]
struct Mailbox {
    frames: BTreeMap<(Instant, u64), (NodeId, Delivery)>,
    next: u64,
    /// Whether a task is delivering the frames.
    pumped: bool,
}

/// Action of a frame when it arrives.
#[derive(Clone)]
pub(super) enum Delivery {
    /// Starts a handler.
    Request(Box<Request>),
    /// Answers a call. The token marks the call as in flight at the answering node until the response
    /// arrives.
    Response {
        to: Waiter,
        answer: Answer,
        _served: TaskTrackerToken,
    },
    /// Delivers the parts of a call up to this number, unless the call has ended.
    Part(Weak<PartQueue>, usize),
    /// Cancels a handler.
    Cancel(CancellationToken),
}

/// Request on its way.
#[derive(Clone)]
pub(super) struct Request {
    pub(super) method: MethodSpec,
    pub(super) body: Bytes,
    pub(super) caller: Caller,
    /// Endpoint of the caller.
    pub(super) endpoint: Arc<Endpoint>,
    /// Cancelled when the caller no longer waits.
    pub(super) abandoned: CancellationToken,
    pub(super) waiter: Waiter,
    /// `None` if the caller takes no parts.
    pub(super) parts: Option<Weak<PartQueue>>,
}

/// Outcome of a call.
#[derive(Clone, Debug)]
pub(super) enum Answer {
    Response(Bytes),
    Rejected(Rejection),
    /// The handler ended without an answer.
    Lost,
}

/// Channel to the waiting caller; only the first answer is delivered.
#[derive(Clone)]
pub(super) struct Waiter(Arc<Mutex<Option<oneshot::Sender<Answer>>>>);

impl Waiter {
    pub(super) fn new() -> (Self, oneshot::Receiver<Answer>) {
        let (answer, answered) = oneshot::channel();
        (Self(Arc::new(Mutex::new(Some(answer)))), answered)
    }

    pub(super) fn answer(&self, answer: Answer) {
        let waiter = lock(&self.0).take();
        // The caller may have stopped waiting.
        let _ = waiter.map(|waiter| waiter.send(answer));
    }
}

/// Result of adding a frame to the mailbox.
pub(super) enum QueueResult {
    /// The frame is due; it was not queued.
    Due(Delivery),
    /// Queued; a task must be started to deliver it.
    First,
    /// Queued; a running task delivers it.
    Among,
    /// Dropped, because the mailbox is full.
    Overflowed,
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("End")
            .field("identity", &self.identity)
            .finish_non_exhaustive()
    }
}

impl Endpoint {
    pub(super) fn new(identity: LocalIdentity, role: Role, router: Router) -> Self {
        Self {
            identity,
            role,
            router,
            gone: CancellationToken::new(),
            closing: CancellationToken::new(),
            in_flight: TaskTracker::new(),
            transfers: TransferPermits::default(),
            tasks: OnceLock::new(),
            mailbox: Mutex::default(),
            changed: Notify::new(),
        }
    }

    pub(super) fn in_tasks(self, tasks: TaskGroup) -> Self {
        Self {
            tasks: OnceLock::from(tasks),
            ..self
        }
    }

    /// Task group of this node, on the runtime that first needs one.
    pub(super) fn tasks(&self) -> &TaskGroup {
        self.tasks.get_or_init(TaskGroup::current)
    }

    /// Queues a frame that arrives at `at`, unless it is due now.
    pub(super) fn queue(&self, at: Instant, from: NodeId, delivery: Delivery) -> QueueResult {
        let mut mailbox = lock(&self.mailbox);
        if at <= Instant::now() && mailbox.frames.is_empty() {
            return QueueResult::Due(delivery);
        }
        if mailbox.frames.len() >= MAX_UNDER_WAY {
            return QueueResult::Overflowed;
        }
        let number = mailbox.next;
        mailbox.next += 1;
        mailbox.frames.insert((at, number), (from, delivery));
        if !std::mem::replace(&mut mailbox.pumped, true) {
            return QueueResult::First;
        }
        self.changed.notify_one();
        QueueResult::Among
    }

    /// Waits until the first queued frame may be due. `false` if none is queued.
    pub(super) async fn frame_is_due(&self) -> bool {
        let first = {
            let mut mailbox = lock(&self.mailbox);
            let first = mailbox.frames.first_key_value().map(|((at, _), _)| *at);
            mailbox.pumped = first.is_some();
            first
        };
        let Some(at) = first else {
            return false;
        };
        // A frame with an earlier arrival may be added.
        tokio::select! {
            biased;
            () = sleep_until(at) => {}
            () = self.changed.notified() => {}
        }
        true
    }

    /// Removes the first queued frame that has arrived by `now`.
    pub(super) fn take_due(&self, now: Instant) -> Option<(NodeId, Delivery)> {
        let mut mailbox = lock(&self.mailbox);
        let first = mailbox.frames.first_entry()?;
        (first.key().0 <= now).then(|| first.remove())
    }

    /// Stops all activity of this node.
    pub(super) fn stop(&self) {
        self.gone.cancel();
        if let Some(tasks) = self.tasks.get() {
            tasks.abort();
        }
        let frames = std::mem::take(&mut lock(&self.mailbox).frames);
        drop(frames);
    }
}
