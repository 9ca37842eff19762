//! Attached groups: additional Raft groups that share the transport of a node's main Raft group.
//!
//! The code that owns an attached group changes the group's members and starts its elections. It bases these decisions
//! on what the main group knows about the nodes. An attached group therefore needs no fast heartbeats or probes of its
//! own. Only the main group sets the gauges of the metrics.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use futures_util::{FutureExt as _, future::BoxFuture};
use openraft::{
    ChangeMembers, ServerState, async_runtime::watch::WatchReceiver as _, storage::RaftLogStorage as _,
};
use rivven_raft_client::StateMachine;
use rivven_raft_store::{LogOptions, NodeDir, RedbLogStore, WriterMode};
use rivven_transport_rpc::{Router, Transport};
use rivven_types::{InstanceId, NodeId, PeerAddr};

use crate::{
    RaftBuilder, RaftNode,
    node::{Inner, leader_exit::stand},
    offline::LogPosition,
    state::applied::Consumer,
    types::{Member, TypeConfig, codec::LogCodec, vote},
};

/// An attached Raft group shares a transport with the main group, so it needs its own range of RPC method ids. The
/// group in slot `n` gets its ids by adding `FIRST_OFFSET + n * SLOT_IDS` to the main group's ids.
///
/// The main group's Raft method ids must stay below `0x0180`.
const FIRST_OFFSET: u16 = 0x0f00;
const SLOT_IDS: u16 = 0x80;

impl<S: StateMachine> RaftBuilder<S> {
    /// Runs the group on an existing transport. `slot` selects the group's range of method ids. It must be below 224,
    /// and the same on all nodes.
    #[must_use]
    #[doc(hidden)]
    pub fn attached(
        self,
        (transport, router): (&Transport, &Router),
        slot: u16,
        consumer: Arc<dyn Consumer>,
    ) -> Self {
        let id_offset = FIRST_OFFSET.saturating_add(slot.saturating_mul(SLOT_IDS));
        let (transport, router) = transport.shifted(router, id_offset);
        self.transport(transport, router).feeding(consumer)
    }
}

/// Newest membership in the log of a node.
#[derive(Clone, Debug, Default)]
pub struct GroupMembers {
    /// Address of each member, and the instance id of its data directory.
    pub nodes: BTreeMap<NodeId, (PeerAddr, Option<InstanceId>)>,
    /// Sets of voters: normally one set, and during a change of the voters the old and the new set.
    pub configs: Vec<BTreeSet<NodeId>>,
}

/// Change of the members of an attached group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberEdit {
    /// Completes a change of the voters that an earlier leader has begun.
    Finish,
    /// Adds a learner.
    Add(NodeId, PeerAddr, InstanceId),
    /// Makes a learner a voter.
    Promote(NodeId),
    /// Makes a voter a learner.
    Demote(NodeId),
    /// Removes a learner.
    Remove(NodeId),
}

impl<S: StateMachine> RaftNode<S> {
    /// Newest membership in the log of this node.
    #[must_use]
    #[doc(hidden)]
    pub fn members(&self) -> GroupMembers {
        let stored = Arc::clone(&self.inner().source.metrics().borrow_watched().membership_config);
        let nodes = stored
            .nodes()
            .map(|(node, member)| (*node, (member.addr.clone(), member.instance)));
        GroupMembers {
            nodes: nodes.collect(),
            configs: stored.membership().get_joint_config().clone(),
        }
    }

    /// Returns the position of the last log entry, and whether this node may stand for election. Returns `None` if the
    /// node has no log.
    #[doc(hidden)]
    pub fn candidacy(&self) -> BoxFuture<'_, Option<(LogPosition, bool)>> {
        candidacy(self.inner()).boxed()
    }

    /// Starts an election with this node as candidate. The other voters may grant their vote even if they have recently
    /// heard from a leader, that is, while that leader's lease still lasts.
    #[doc(hidden)]
    pub fn stand(&self) -> BoxFuture<'_, ()> {
        stand(self.inner()).boxed()
    }

    /// Asks the leader to tell this node of the next commits at once. Call it whenever a caller is about to wait for an
    /// entry to be applied here.
    #[doc(hidden)]
    pub fn expect_commits(&self) {
        self.inner().shared.readers.feed.demand.renew();
    }

    /// Applies `edit` to the membership, and waits until the change is committed. This node must be the leader.
    #[doc(hidden)]
    pub fn edit_members(&self, edit: MemberEdit) -> BoxFuture<'_, Result<(), String>> {
        edit_members(self.inner(), edit).boxed()
    }

    /// Delays the removal of a member for as long as `is_needed` returns `true` for that member. The member still loses
    /// its vote during the delay.
    ///
    /// The delay applies only while this node leads. Only the first call of this method has an effect.
    #[doc(hidden)]
    pub fn delay_removals(&self, is_needed: Box<dyn Fn(NodeId) -> bool + Send + Sync>) {
        let _ = self.inner().driver.is_needed.set(is_needed);
    }
}

async fn candidacy(node: &Inner) -> Option<(LogPosition, bool)> {
    let raft = node.raft().ok()?;
    let end = raft.log_end().await.ok()??.last();
    let leads = node.source.metrics().borrow_watched().state == ServerState::Leader;
    let is_complete = !raft.refill().is_active() && raft.refill().lacked().is_none();
    Some((LogPosition::of(&end), is_complete && !leads))
}

async fn edit_members(node: &Inner, edit: MemberEdit) -> Result<(), String> {
    let change: ChangeMembers<NodeId, Member> = match edit {
        MemberEdit::Finish => ChangeMembers::AddVoterIds(BTreeSet::new()),
        MemberEdit::Add(node, addr, instance) => {
            let instance = Some(instance);
            ChangeMembers::AddNodes([(node, Member { addr, instance })].into())
        }
        MemberEdit::Promote(node) => ChangeMembers::AddVoterIds([node].into()),
        MemberEdit::Demote(node) => ChangeMembers::RemoveVoters([node].into()),
        MemberEdit::Remove(node) => ChangeMembers::RemoveNodes([node].into()),
    };
    let raft = node.raft().map_err(|down| down.to_string())?;
    let changed = raft.call(|raft| async move { raft.change_membership_if(change, true, []).await });
    changed.await.map(drop).map_err(|error| error.to_string())
}

/// Creates the log of a node that `leader` admits to the group in `term`. Blocks.
///
/// The new log starts with a vote for `leader` in `term`. This vote keeps the node from following the leader of an
/// earlier term. It is needed because the node may have lost its previous vote together with its previous log.
///
/// # Errors
/// Errors of the disk.
pub async fn create_log(dir: &NodeDir, term: u64, leader: NodeId) -> io::Result<()> {
    let options = LogOptions {
        writer: WriterMode::Inline,
        ..LogOptions::default()
    };
    let mut log: RedbLogStore<TypeConfig, LogCodec> = dir.open_log(options)?;
    log.save_vote(&vote(term, leader, false)).await
}
