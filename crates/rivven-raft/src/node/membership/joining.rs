//! Join loop: announces this node until the leader has registered it, as a new or an existing member.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use rivven_kv::Refusal;
use rivven_raft_client::{
    MemberError, MemberRefusal, StartError, StateMachine,
    system::membership::{DEFAULT_PRIORITY, JoinRequest, MemberRole},
};
use rivven_transport_rpc::LocalIdentity;
use rivven_types::{NodeId, PeerAddr, internal::Backoff};
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    api::{ask_to_join_as, joined},
    contacts::ask_in_turn,
};
use crate::{
    RaftNode,
    fabric::fabric_addr,
    node::Inner,
    wire::{joiner::Joiner, membership::WireAsk},
};

/// Delay between attempts: doubles from the first value up to the second.
const RETRY: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));

/// Time limit for the leader to register a member.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(5);

/// Properties that a node announces when it joins a running group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JoinAs {
    /// Address for other members. Required to join over a transport with sockets; a fabric finds nodes by id.
    pub addr: Option<PeerAddr>,
    /// Zone name. Default: empty, no zone.
    pub zone: String,
    /// Requested role. Default [`MemberRole::Auto`].
    pub role: MemberRole,
    /// Leadership priority. Default [`DEFAULT_PRIORITY`].
    pub priority: u16,
}

impl Default for JoinAs {
    fn default() -> Self {
        Self {
            addr: None,
            zone: String::new(),
            role: MemberRole::Auto,
            priority: DEFAULT_PRIORITY,
        }
    }
}

impl JoinAs {
    /// Default properties: role [`MemberRole::Auto`], no zone.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the address for other members.
    #[must_use]
    pub fn addr(mut self, addr: PeerAddr) -> Self {
        self.addr = Some(addr);
        self
    }

    /// Sets the zone.
    #[must_use]
    pub fn zone(mut self, zone: &str) -> Self {
        zone.clone_into(&mut self.zone);
        self
    }

    /// Sets the role.
    #[must_use]
    pub const fn role(mut self, role: MemberRole) -> Self {
        self.role = role;
        self
    }

    /// Sets the leadership priority, at most [`MAX_PRIORITY`](crate::membership::MAX_PRIORITY).
    ///
    /// A leader transfers leadership to a voter of higher priority once that voter has been healthy without
    /// interruption for [`RaftBuilder::priority_hold`](crate::RaftBuilder::priority_hold). Each interruption
    /// within the last hour doubles the time. A leader of priority 0 transfers at once to a voter without
    /// recent interruptions. Elections ignore the priority.
    #[must_use]
    pub const fn priority(mut self, priority: u16) -> Self {
        self.priority = priority;
        self
    }

    /// Converts to a request of the node `local`. The default address is only valid on a fabric.
    pub(crate) fn request(self, local: &LocalIdentity) -> JoinRequest {
        JoinRequest {
            node: local.node,
            instance: local.instance,
            addr: self.addr.unwrap_or_else(|| fabric_addr(local.node)),
            zone: self.zone,
            role: self.role,
            priority: self.priority,
        }
    }
}

impl From<JoinRequest> for JoinAs {
    fn from(request: JoinRequest) -> Self {
        Self {
            addr: Some(request.addr),
            zone: request.zone,
            role: request.role,
            priority: request.priority,
        }
    }
}

/// Announces this node until it is a member and registered with the leader. Ends with the node.
pub(crate) async fn announce_until_known(node: Weak<Inner>, contacts: Vec<NodeId>, request: JoinRequest) {
    let mut backoff = RETRY;
    loop {
        let Some(inner) = node.upgrade().filter(|node| node.stop_reason().is_none()) else {
            return;
        };
        let member = inner.status().initialized;
        let known = if member {
            let ask = WireAsk::Join(request.clone());
            inner.ask(&ask, ANNOUNCE_TIMEOUT).await.map(drop)
        } else {
            ask_any(&inner, &contacts, &request).await
        };
        match known {
            Ok(()) if member => {
                inner.source.refuse(None);
                return;
            }
            // The leader adds the node, and the next attempts go to the leader as a member.
            Ok(()) => inner.source.refuse(None),
            Err(MemberError::Refused(refusal)) => {
                tracing::error!(
                    node_id = request.node,
                    code = refusal.code(),
                    %refusal,
                    "join request refused, retrying"
                );
                inner.source.refuse(Some(refusal));
            }
            Err(error) => tracing::debug!(node_id = request.node, %error, "join request failed, retrying"),
        }
        drop(inner);
        sleep(backoff.advance()).await;
    }
}

/// Asks the contacts in order until one accepts or refuses.
async fn ask_any(inner: &Arc<Inner>, contacts: &[NodeId], request: &JoinRequest) -> Result<(), MemberError> {
    let ask = |contact| {
        ask_to_join_as(
            Joiner::of_node(&inner.supported),
            &inner.transport,
            contact,
            request.clone(),
        )
    };
    let nobody = MemberError::NoLeader {
        waited: Duration::ZERO,
        cause: "no member is known".into(),
    };
    ask_in_turn(contacts.to_vec(), ask)
        .await
        .map_or(Err(nobody), |(_, answer)| answer)
}

impl<S: StateMachine> RaftNode<S> {
    /// Sends this node's address, zone, role and priority to the leader, or its request to join if it is not
    /// yet a member. Without [`JoinAs::addr`], a member keeps its address.
    ///
    /// # Errors
    /// The node is refused because its id was removed or belongs to another data directory, it needs an address, or no
    /// leader answered.
    pub async fn announce(&self, mut join: JoinAs) -> Result<(), MemberError> {
        let transport = &self.inner().transport;
        let source = &self.inner().source;
        join.addr = join
            .addr
            .or_else(|| source.addresses().remove(&transport.local().node));
        if join.addr.is_none() && transport.local_addr().is_some() {
            let error = StartError::NoAddress;
            let refusal = Refusal::new(error.code(), error.to_string());
            return Err(MemberError::Refused(MemberRefusal::Refused(refusal)));
        }
        let request = join.request(transport.local());
        joined(
            self.inner()
                .ask(&WireAsk::Join(request), ANNOUNCE_TIMEOUT)
                .await?,
        )
    }

    /// Waits until this node is a member: it founded the group, or joined it and received the membership.
    ///
    /// # Errors
    /// The node was refused or has stopped, or no member accepted it within `timeout`. The node keeps asking
    /// in the background.
    pub async fn wait_joined(&self, timeout: Duration) -> Result<(), MemberError> {
        let deadline = Instant::now() + timeout;
        let mut watch = self.watch();
        let mut refused = self.inner().source.refused();
        loop {
            let status = self.status();
            if let Some(cause) = status.stopped {
                return Err(MemberError::Stopped { cause });
            }
            if status.initialized {
                return Ok(());
            }
            if let Some(refusal) = refused.borrow_and_update().clone() {
                return Err(MemberError::Refused(refusal));
            }
            let news = async {
                tokio::select! {
                    biased;
                    _ = watch.changed() => {}
                    _ = refused.changed() => {}
                }
            };
            if timeout_at(deadline, news).await.is_err() {
                return Err(MemberError::NoLeader {
                    waited: timeout,
                    cause: "no member has accepted this node yet".into(),
                });
            }
        }
    }
}
