//! [`SwimNode`]: the protocol core on a UDP socket.

mod batch;
mod builder;
mod envelope;
mod error;
mod event_log;
mod peers;
mod port_probe;
mod resolve;
mod run;
mod shared;
mod socket;
mod streams;
#[cfg(test)]
mod tests;
mod user_key;

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration, vec::Vec};

use rivven_transport_rpc::TaskGroup;
use rivven_types::{InstanceId, NodeId};
use tokio::sync::broadcast;

use self::shared::Shared;
use crate::{Broadcast, BroadcastError, Command, ConfigError, Identity, MemberEvent, MemberView};

pub use self::{batch::MemberBatches, builder::SwimBuilder, error::StartError};

/// Number of events buffered for a slow consumer; further ones are dropped and reported as missed.
const EVENT_BUFFER: usize = 1_024;

/// Timeout for gossiping the departure of this node.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for the end of the tasks, which end at their next await.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

/// Cluster member on a UDP socket. Cheap to clone; all clones are the same member.
///
/// Runs tasks on the current tokio runtime: one for the socket, one for each known peer given by name, one for the
/// peers file, and short-lived ones for port probes and streams. They end with [`Self::shutdown`], or when the last
/// clone is dropped.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use rivven_swim::{MemberEvent, PeerAddr, SwimConfig, SwimNode};
///
/// let any_port: PeerAddr = "127.0.0.1:0".parse()?;
/// let config = |known_peers| SwimConfig {
///     bind_addr: any_port.clone(),
///     known_peers,
///     protocol_period_ms: 1_000,
///     suspect_timeout_ms: 5_000,
/// };
/// let one = SwimNode::new(config(vec![])).await?;
/// let mut events = one.events();
/// let two = SwimNode::new(config(vec![one.local_addr().into()])).await?;
/// while let Some(event) = events.next().await {
///     if let MemberEvent::Alive(member) = event {
///         assert_eq!(member.addr, two.local_addr());
///         break;
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct SwimNode {
    inner: Arc<Inner>,
}

/// Ends the tasks when the last handle is dropped; the tasks hold only [`Shared`].
#[derive(Debug)]
struct Inner {
    shared: Arc<Shared>,
    tasks: TaskGroup,
    local_addr: SocketAddr,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.tasks.abort();
    }
}

impl SwimNode {
    /// All known members, including this node and dead or departed ones, sorted by node id.
    #[must_use]
    pub fn members(&self) -> Vec<MemberView> {
        self.inner.shared.swim().members()
    }

    /// View of `node`, if it is known.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<MemberView> {
        self.inner.shared.swim().member(node)
    }

    /// See [`Swim::datagrams_blocked`](crate::Swim::datagrams_blocked).
    #[must_use]
    pub fn datagrams_blocked(&self) -> bool {
        self.inner.shared.swim().datagrams_blocked()
    }

    /// Number of datagrams dropped since the start, by error code: received ones that could not be opened, and own ones
    /// that could not be sealed.
    #[must_use]
    pub fn dropped(&self) -> BTreeMap<&'static str, u64> {
        self.inner.shared.dropped().clone()
    }

    /// Subscribes to membership changes from now on.
    #[must_use]
    pub fn events(&self) -> MemberEvents {
        let sender = self.inner.shared.events.upgrade();
        // After the shutdown, return a closed channel.
        let receiver = sender.map_or_else(|| broadcast::channel(1).1, |sender| sender.subscribe());
        MemberEvents { receiver }
    }

    /// Subscribes to the messages that other members [`Self::broadcast`] from now on.
    #[must_use]
    pub fn messages(&self) -> Messages {
        let sender = self.inner.shared.messages.upgrade();
        let receiver = sender.map_or_else(|| broadcast::channel(1).1, |sender| sender.subscribe());
        Messages { receiver }
    }

    /// Gossips `body` to all members. Best effort: each member receives it at most once, possibly late or never.
    ///
    /// # Errors
    /// [`BroadcastError`]; nothing was sent.
    pub fn broadcast(&self, body: &[u8]) -> Result<(), BroadcastError> {
        self.inner.shared.input(|swim, now| swim.broadcast(now, body))
    }

    /// Replaces the metadata that others see in [`MemberView::meta`].
    ///
    /// # Errors
    /// [`ConfigError::MetaTooLong`]; nothing changed.
    pub fn set_meta(&self, meta: &[u8]) -> Result<(), ConfigError> {
        self.inner.shared.input(|swim, now| swim.set_meta(now, meta))
    }

    /// Identity of this member.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.inner.shared.swim().identity()
    }

    /// Local address of the socket.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.inner.local_addr
    }

    /// Probes `node` at once, because something suggests that it has failed or returned.
    ///
    /// Does not change its state. Frequent calls are cheap.
    pub fn hint(&self, node: NodeId) {
        self.inner.shared.command(Command::Hint(node));
    }

    /// Removes `node` from the member list if it has the data directory `instance`, so that another directory can use
    /// the node id.
    ///
    /// For users with an authoritative membership. Gossip from members without this call adds the node again: make the
    /// call on all members, and repeat it as long as the node reappears.
    pub fn forget(&self, node: NodeId, instance: InstanceId) {
        self.inner.shared.command(Command::Forget(node, instance));
    }

    /// Forgets `node` if it has the data directory `instance`, and ignores all gossip from and about that directory. See
    /// [`Command::Ignore`].
    pub fn ignore(&self, node: NodeId, instance: InstanceId) {
        self.inner.shared.command(Command::Ignore(node, instance));
    }

    /// Leaves the cluster gracefully, so that others do not suspect this member. Returns when the departure has been
    /// gossiped, or after five seconds.
    ///
    /// The member still answers until [`Self::shutdown`]. Cancel safe: the departure is gossiped anyway.
    pub async fn leave(&self) {
        if self.inner.tasks.is_aborted() {
            return;
        }
        let mut left = self.inner.shared.left.subscribe();
        self.inner.shared.command(Command::Leave);
        // A timeout is harmless: others then detect the departure like a crash.
        let _ = tokio::time::timeout(LEAVE_TIMEOUT, left.wait_for(|left| *left)).await;
    }

    /// Ends the tasks and closes the socket without leaving the cluster. Idempotent.
    pub async fn shutdown(&self) {
        self.inner.tasks.abort();
        self.inner.tasks.join(SHUTDOWN_GRACE).await;
    }
}

/// Membership changes in order. Created by [`SwimNode::events`].
#[derive(Debug)]
pub struct MemberEvents {
    receiver: broadcast::Receiver<MemberEvent>,
}

impl MemberEvents {
    /// Returns the next change; `None` after the shutdown, once all changes have been read.
    ///
    /// A consumer that is too slow gets [`MemberEvent::Missed`] and should read the member list again. Cancel safe.
    pub async fn next(&mut self) -> Option<MemberEvent> {
        match self.receiver.recv().await {
            Ok(event) => Some(event),
            Err(broadcast::error::RecvError::Lagged(count)) => Some(MemberEvent::Missed { count }),
            Err(broadcast::error::RecvError::Closed) => None,
        }
    }
}

/// Messages from other members. Created by [`SwimNode::messages`].
#[derive(Debug)]
pub struct Messages {
    receiver: broadcast::Receiver<Broadcast>,
}

impl Messages {
    /// Returns the next message; `None` after the shutdown, once all messages have been read.
    ///
    /// A consumer that is too slow loses messages. Cancel safe.
    pub async fn next(&mut self) -> Option<Broadcast> {
        loop {
            match self.receiver.recv().await {
                Ok(message) => return Some(message),
                Err(broadcast::error::RecvError::Lagged(_)) => {}
                Err(broadcast::error::RecvError::Closed) => return None,
            }
        }
    }
}
