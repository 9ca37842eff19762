//! Route to a peer for one purpose: the connection that this node's calls use, and the calls that wait for one.

use std::{
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use rivven_transport_rpc::{
    CallError, LinkFault,
    internal::{CallOrigin, WaitingCalls},
};
use rivven_types::NodeId;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout_at},
};

use super::{
    carrier::Connection,
    control_message::GoAway,
    outbound::{Leave, Outbound},
};
use crate::identity::NodeIdentity;

/// Route to a peer for one purpose. At most one connection is in use.
pub(super) struct Route {
    link: watch::Sender<Link>,
    /// Number of calls that wait for a connection.
    waiting: WaitingCalls,
    /// Notified when a call starts to wait, or when the connection in use must be replaced.
    pub(super) wanted: Notify,
    /// Notified when a further attempt is promising before the pause after a failure is over.
    pub(super) retry: Notify,
    /// True while the task that dials runs.
    started: AtomicBool,
    /// Whether a process has answered during the present attempt. Its handshake may still wait behind others.
    has_answered: AtomicBool,
    /// Queue that the peer has [told of](super::crowd) on the newest connection.
    pub(super) queue: Mutex<Duration>,
    /// Number of connections that have been in use.
    #[cfg(test)]
    pub(super) used: Mutex<u64>,
}

/// State of a [`Route`].
#[derive(Clone)]
pub(super) enum Link {
    /// There is no connection, and nothing suggests that the peer is unreachable.
    Idle,
    /// An attempt is in progress. Contains the error of the previous attempt.
    Dialing(Option<DialError>),
    /// Calls use this connection.
    Up(Arc<Outbound>),
    /// The peer is shutting down: it answers the calls in flight on this connection, and accepts no further ones.
    Leaving(Arc<Outbound>),
    /// The last attempt or connection failed.
    Failed(DialError),
}

/// Reason why an attempt to connect failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum DialError {
    /// No node answered, or the one that answered refused. A retry may succeed.
    Unreachable(String),
    /// Like `Unreachable`, with a known cause.
    Faulty(LinkFault, String),
    /// The answering node has seen a later start of this node.
    Superseded(String),
    /// Another process with the node id of this node or of the peer is connected.
    Duplicate(String),
    /// The answering node belongs to another cluster, or has no common protocol version.
    Incompatible(String),
    /// The answering node reports that this node was removed.
    Removed(String),
    /// The answering node reports that the certificate of this program is revoked.
    Revoked(String),
    /// The peer has reached a limit of its connections with members.
    Full(String),
    /// The peer has reached a limit of its connections with clients.
    TooManyClients(String),
    /// The peer is shutting down.
    Leaving,
    /// Too many calls wait for a connection.
    Overloaded,
}

impl DialError {
    pub(super) fn unreachable(fault: Option<LinkFault>, cause: String) -> Self {
        match fault {
            Some(fault) => Self::Faulty(fault, cause),
            None => Self::Unreachable(cause),
        }
    }

    pub(super) fn into_call_error(self, node: NodeId) -> CallError {
        match self {
            Self::Unreachable(cause) | Self::Faulty(_, cause) | Self::Full(cause) => {
                CallError::Unreachable { node, cause }
            }
            Self::Superseded(cause) => CallError::Superseded { cause },
            Self::TooManyClients(cause) => CallError::TooManyClients { cause },
            Self::Duplicate(cause) => CallError::DuplicateNode { cause },
            Self::Incompatible(cause) => CallError::Incompatible { cause },
            Self::Removed(cause) => CallError::Removed { node, cause },
            Self::Revoked(cause) => CallError::Revoked { cause },
            Self::Leaving => CallError::NotSent {
                cause: format!("node {node} is shutting down"),
            },
            Self::Overloaded => CallError::Overloaded { node },
        }
    }
}

impl Route {
    pub(super) fn new() -> Self {
        Self {
            link: watch::Sender::new(Link::Idle),
            waiting: WaitingCalls::default(),
            wanted: Notify::new(),
            retry: Notify::new(),
            started: AtomicBool::new(false),
            has_answered: AtomicBool::new(false),
            queue: Mutex::default(),
            #[cfg(test)]
            used: Mutex::default(),
        }
    }

    /// Returns `true` to the first caller, which must start the task that dials.
    pub(super) fn start(&self) -> bool {
        !self.started.swap(true, Ordering::AcqRel)
    }

    /// Reverts [`Self::start`], for the task that dials when it ends.
    pub(super) fn stop(&self) {
        self.started.swap(false, Ordering::AcqRel);
    }

    /// Returns a connection other than `gone`. Waits until the deadline while there is none.
    pub(super) async fn connection(
        &self,
        origin: CallOrigin,
        gone: Option<&Weak<Outbound>>,
        deadline: Instant,
    ) -> Result<Arc<Outbound>, DialError> {
        let mut link = self.link.subscribe();
        let mut last = DialError::Unreachable("no connection before the deadline".into());
        let mut waiting = None;
        let is_gone = |up: &Arc<Outbound>| gone.is_some_and(|gone| Weak::ptr_eq(gone, &Arc::downgrade(up)));
        loop {
            let current = link.borrow_and_update().clone();
            match current {
                // A connection that has just ended is in use until its task notices.
                Link::Up(up) if up.is_open() && !is_gone(&up) => return Ok(up),
                Link::Leaving(left) if left.is_open() => return Err(DialError::Leaving),
                // The peer refused an attempt that was made for this call, and will refuse the next ones.
                Link::Failed(
                    error @ (DialError::Leaving
                    | DialError::Revoked(_)
                    | DialError::Full(_)
                    | DialError::TooManyClients(_)),
                ) if waiting.is_some() => {
                    return Err(error);
                }
                Link::Up(_) | Link::Leaving(_) | Link::Dialing(None) | Link::Idle => {}
                Link::Dialing(Some(error)) | Link::Failed(error) => last = error,
            }
            if waiting.is_none() {
                waiting = Some(self.waiting.enter(origin).ok_or(DialError::Overloaded)?);
                self.wanted.notify_one();
            }
            match timeout_at(deadline, link.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) | Err(_) => return Err(last),
            }
        }
    }

    /// Connection in use, if it is open.
    pub(super) fn current(&self) -> Option<Connection> {
        self.open().map(|outbound| outbound.connection.clone())
    }

    /// [`Self::current`] with its call streams.
    pub(super) fn open(&self) -> Option<Arc<Outbound>> {
        match &*self.link.borrow() {
            Link::Up(up) => up.is_open().then(|| Arc::clone(up)),
            Link::Leaving(_) | Link::Idle | Link::Dialing(_) | Link::Failed(_) => None,
        }
    }

    /// Changes of the state, for the task that dials.
    pub(super) fn subscribe(&self) -> watch::Receiver<Link> {
        self.link.subscribe()
    }

    /// Whether this node, whose identity is `own` now, must dial: a call waits and there is no connection, or the one
    /// in use is outdated.
    pub(super) fn needs_connection(&self, own: &NodeIdentity) -> bool {
        match &*self.link.borrow() {
            Link::Up(up) if up.is_open() => up.is_outdated(own),
            // The task of the connection will report its end.
            Link::Up(_) | Link::Leaving(_) => false,
            Link::Idle | Link::Dialing(_) | Link::Failed(_) => !self.waiting.is_empty(),
        }
    }

    pub(super) fn is_up(&self) -> bool {
        matches!(&*self.link.borrow(), Link::Up(_))
    }

    pub(super) fn is_leaving(&self) -> bool {
        matches!(&*self.link.borrow(), Link::Leaving(_))
    }

    pub(super) fn has_failed(&self) -> bool {
        matches!(&*self.link.borrow(), Link::Failed(_))
    }

    /// Cause of the last failure, unless a connection has been made since.
    pub(super) fn fault(&self) -> Option<LinkFault> {
        match &*self.link.borrow() {
            Link::Failed(DialError::Faulty(fault, _)) | Link::Dialing(Some(DialError::Faulty(fault, _))) => {
                Some(*fault)
            }
            _ => None,
        }
    }

    /// Whether an attempt is in progress that follows a failed one, and has had no sign of the peer yet.
    pub(super) fn is_retrying_in_silence(&self) -> bool {
        matches!(&*self.link.borrow(), Link::Dialing(Some(_))) && !self.has_answered.load(Ordering::Relaxed)
    }

    /// Records the start of an attempt, and the error of the one before.
    pub(super) fn begin_attempt(&self, last_error: Option<DialError>) {
        self.has_answered.store(false, Ordering::Relaxed);
        self.note(Link::Dialing(last_error));
    }

    /// Records that a process listens at an address of the present attempt.
    pub(super) fn note_answer(&self) {
        self.has_answered.store(true, Ordering::Relaxed);
    }

    /// Records the state of the task that dials, unless a connection is in use.
    pub(super) fn note(&self, state: Link) {
        self.link.send_if_modified(|link| {
            let free = matches!(link, Link::Idle | Link::Dialing(_) | Link::Failed(_));
            if free {
                *link = state;
            }
            free
        });
    }

    /// Uses `connection` for all further calls. The previous connection is closed once its calls have ended.
    pub(super) fn replace(&self, connection: &Arc<Outbound>) {
        // Locked until the end, so that a test that sees the new number also sees the replacement.
        #[cfg(test)]
        let _used = self.used.lock().map(|mut used| {
            *used += 1;
            used
        });
        let before = self.link.send_replace(Link::Up(Arc::clone(connection)));
        if let Link::Up(before) = before {
            before.leave(Leave::Replaced);
        }
    }

    /// Follows the peer's request to leave `connection`.
    pub(super) fn go_away(&self, connection: &Arc<Outbound>, reason: GoAway) {
        match reason {
            GoAway::Renew => {
                connection.set_outdated();
                self.wanted.notify_one();
            }
            GoAway::Shutdown => {
                self.vacate(connection, Link::Leaving(Arc::clone(connection)));
                connection.leave(Leave::Shutdown);
            }
        }
    }

    /// Makes this node replace the connection in use.
    #[cfg(test)]
    pub(super) fn outdate(&self) {
        if let Link::Up(connection) = &*self.link.borrow() {
            self.go_away(connection, GoAway::Renew);
        }
    }

    /// Sets the state to `then` if `connection` is in use.
    pub(super) fn vacate(&self, connection: &Arc<Outbound>, then: Link) {
        self.link.send_if_modified(|link| {
            let in_use =
                matches!(link, Link::Up(used) | Link::Leaving(used) if Arc::ptr_eq(used, connection));
            if in_use {
                *link = then;
            }
            in_use
        });
    }

    /// Releases the connection for good, because this node is shut down.
    pub(super) fn close(&self, cause: &str) {
        let closed = Link::Failed(DialError::Unreachable(cause.into()));
        if let Link::Up(connection) | Link::Leaving(connection) = self.link.send_replace(closed) {
            connection.fail(cause);
        }
    }
}
