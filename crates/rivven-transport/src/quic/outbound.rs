//! Outbound connection: dialled by this node, for its own calls and transfers.

use std::sync::{
    Arc, Mutex,
    atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use rivven_transport_rpc::Class;
use rivven_types::internal::lock;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout_at},
};
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};

use super::{
    call_stream::{CallStream, CallStreams},
    carrier::Connection,
    early_answers::{EarlyAnswers, Unused},
};
use crate::identity::NodeIdentity;

/// Reason why no further call uses a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Leave {
    /// Another connection is used.
    Replaced,
    /// The peer is shutting down.
    Shutdown,
}

/// Outbound connection, after both hellos.
pub(super) struct Outbound {
    pub(super) connection: Connection,
    streams: CallStreams,
    early_answers: Mutex<Unused>,
    /// Identity of this node when it dialled.
    own: NodeIdentity,
    /// The peer's certificate or authorities have changed since this connection was made.
    outdated: AtomicBool,
    left: watch::Sender<Option<Leave>>,
    /// Transfers that this node sends. Closed when the connection is left.
    transfers: TaskTracker,
    /// Whether the next call must notify `used`, because the connection is not checked at present.
    rests: AtomicBool,
    used: Notify,
}

impl Outbound {
    pub(super) fn new(
        connection: Connection,
        streams: CallStreams,
        own: NodeIdentity,
        early_answers: EarlyAnswers,
    ) -> Arc<Self> {
        Arc::new(Self {
            connection,
            streams,
            early_answers: Mutex::new(Unused::new(early_answers)),
            own,
            outdated: AtomicBool::new(false),
            left: watch::Sender::new(None),
            transfers: TaskTracker::new(),
            rests: AtomicBool::new(false),
            used: Notify::new(),
        })
    }

    /// Stream for the calls of `class`.
    pub(super) fn stream(&self, class: Class) -> Option<&Arc<CallStream>> {
        self.streams
            .iter()
            .find(|(of, _)| *of == class)
            .map(|(_, stream)| stream)
    }

    /// Takes the answer to `method` that the peer has sent in its hello.
    pub(super) fn take_early_answer(&self, method: u16) -> Option<Bytes> {
        lock(&self.early_answers).take(method)
    }

    pub(super) fn is_open(&self) -> bool {
        self.connection.close_reason().is_none()
    }

    /// Whether the certificate or authorities of either node have changed since the connection was made. `own` is the
    /// present identity of this node.
    pub(super) fn is_outdated(&self, own: &NodeIdentity) -> bool {
        self.outdated.load(Ordering::SeqCst) || !self.own.is(own)
    }

    pub(super) fn set_outdated(&self) {
        self.outdated.store(true, Ordering::SeqCst);
    }

    /// Accepts no further calls and transfers. The first reason counts.
    pub(super) fn leave(&self, why: Leave) {
        self.left.send_if_modified(|left| {
            let first = left.is_none();
            left.get_or_insert(why);
            first
        });
        for (_, stream) in &self.streams {
            stream.retire();
        }
        self.transfers.close();
    }

    /// Waits until the connection is left. Cancel safe.
    pub(super) async fn left(&self) -> Leave {
        let mut left = self.left.subscribe();
        loop {
            if let Some(why) = *left.borrow_and_update() {
                return why;
            }
            // The sender is part of `self`, so this only waits.
            let _ = left.changed().await;
        }
    }

    /// Waits until the connection is left and its last call and transfer have ended. Cancel safe.
    pub(super) async fn drained(&self) -> Leave {
        let why = self.left().await;
        for (_, stream) in &self.streams {
            stream.drained().await;
        }
        self.transfers.wait().await;
        why
    }

    /// Returns a function that tells whether another connection has replaced this one, also after its end.
    pub(super) fn replaced(&self) -> impl Fn() -> bool + Send + Sync + use<> {
        let left = self.left.subscribe();
        move || *left.borrow() == Some(Leave::Replaced)
    }

    /// Starts a transfer, which lasts until the returned token is dropped. `None` if the connection was left.
    pub(super) fn begin_transfer(&self) -> Option<TaskTrackerToken> {
        // Taken first: either `drained` waits for this transfer, or the connection is seen as left here.
        let transfer = self.transfers.token();
        self.note_use();
        self.left.borrow().is_none().then_some(transfer)
    }

    /// Number of calls started so far.
    pub(super) fn started_calls(&self) -> u64 {
        self.streams.iter().map(|(_, stream)| stream.started()).sum()
    }

    /// Number of calls and transfers that wait for the peer.
    pub(super) fn waiting(&self) -> usize {
        self.transfers.len()
            + self
                .streams
                .iter()
                .map(|(_, stream)| stream.waiting())
                .sum::<usize>()
    }

    /// Must be called when a call or transfer starts.
    pub(super) fn note_use(&self) {
        if self.rests.load(Ordering::SeqCst) && self.rests.swap(false, Ordering::SeqCst) {
            self.used.notify_waiters();
        }
    }

    /// Waits until more than `started` calls have started. Returns `false` at the `deadline`.
    pub(super) async fn is_called_before(&self, deadline: Instant, started: u64) -> bool {
        let used = self.used.notified();
        self.rests.store(true, Ordering::SeqCst);
        self.started_calls() != started || timeout_at(deadline, used).await.is_ok()
    }

    /// Fails the calls in flight. The first cause counts.
    pub(super) fn fail(&self, cause: &str) {
        for (_, stream) in &self.streams {
            stream.close(cause);
        }
    }
}
