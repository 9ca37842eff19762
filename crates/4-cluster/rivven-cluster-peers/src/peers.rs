//! [`Peers`]: this node's view of every node. The controller bases its decisions on this view, and the cluster's health
//! report uses the view to explain them.

mod own;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::{Arc, Mutex, atomic::AtomicU64},
    time::Duration,
};

use rivven_cluster_metadata::published::Published;
use rivven_cluster_runtime::{context::Context, raft_handle::RaftHandle};
use rivven_partition::{Liveness, NodeStatus, PartitionMap, PartitionState};
use rivven_raft::RaftStatus;
use rivven_transport::PeerStatus;
use rivven_types::NodeId;
use tokio::{sync::watch, time::Instant};

use crate::{
    condition::{MeasuredLink, Samples},
    contacts::Contacts,
    fitness::{disk::DiskWatch, judge::Fitnesses, ranking::Rank, renewals::Renewals},
    reach::Reach,
    report::{Judged, PeerReport, PeerSummary},
    shared_rate::SharedRate,
};

/// Observations of this node about the others and about itself. The tasks in `observe` keep them current.
#[derive(Debug)]
pub struct Peers {
    pub(crate) raft: Arc<RaftHandle>,
    pub(crate) context: Arc<Context>,
    pub(crate) published: Arc<Published>,
    pub(crate) contacts: Contacts,
    /// Duration of this node's writes to its disk.
    pub(crate) disk: DiskWatch,
    /// Latest renewal of this node's lease.
    pub(crate) renewals: Renewals,
    /// Latest delays of this node's disk, process and writes.
    pub(crate) samples: Mutex<Samples>,
    /// Last measurement of this node's link. Set only while the link is full or slow.
    pub(crate) bandwidth: Mutex<Option<MeasuredLink>>,
    /// Held while this node measures its link.
    pub(crate) measuring: tokio::sync::Mutex<()>,
    pub(crate) rate_for_learners: SharedRate,
    /// Bytes that this node has sent and received for measurements of its own link, and of the links of other nodes.
    pub(crate) echo_bytes: AtomicU64,
    /// Last time at which the controller reported that writes are slow, and that this node may be the cause.
    pub(crate) writes_were_slow: Mutex<Option<Instant>>,
    /// Last time at which this node, as the controller, found that its own link keeps failing and returning.
    pub(crate) flapped: Mutex<Option<Instant>>,
    pub(crate) conclusions: watch::Sender<Conclusions>,
}

/// The controller's assessment of the registered nodes. It is empty on a node that is not the controller.
#[derive(Debug, Default)]
pub struct Conclusions {
    pub(crate) reach: BTreeMap<NodeId, Reach>,
    pub(crate) fitness: Fitnesses,
    pub(crate) ranks: BTreeMap<NodeId, Rank>,
}

impl Peers {
    /// Creates the initial view for a node that is starting.
    pub fn new(raft: &Arc<RaftHandle>, context: &Arc<Context>, published: &Arc<Published>) -> Self {
        let simulated = context.machine.as_ref().map(|machine| machine.log.clone());
        Self {
            raft: Arc::clone(raft),
            context: Arc::clone(context),
            published: Arc::clone(published),
            contacts: Contacts::new(),
            disk: DiskWatch::new(&context.config.data_dir, simulated),
            renewals: Renewals::default(),
            samples: Mutex::default(),
            bandwidth: Mutex::default(),
            measuring: tokio::sync::Mutex::default(),
            rate_for_learners: SharedRate::default(),
            echo_bytes: AtomicU64::default(),
            writes_were_slow: Mutex::default(),
            flapped: Mutex::default(),
            conclusions: watch::Sender::default(),
        }
    }

    /// All that this node knows about `node`.
    pub fn report(&self, node: NodeId) -> PeerReport {
        let (reach, fitness, rank) = {
            let conclusions = self.conclusions.borrow();
            let fitness = conclusions.fitness.iter().find(|(start, _)| start.node == node);
            let fitness = fitness.map(|(&start, &fitness)| Judged { start, fitness });
            let rank = conclusions.ranks.get(&node).copied().unwrap_or_default();
            (conclusions.reach.get(&node).copied(), fitness, rank)
        };
        let context = &self.context;
        PeerReport {
            gossip: context.swim.member(node),
            is_connected: context.transport.status(node) == PeerStatus::Up,
            answers: self.contacts.answers(node),
            reach,
            fitness,
            rank,
        }
    }

    /// Summaries of peers for a health report. They cover the members that this node calls regularly. On the
    /// controller, they cover all nodes.
    pub fn summaries(&self) -> BTreeMap<NodeId, PeerSummary> {
        let mut nodes = BTreeSet::from_iter(self.contacts.called());
        nodes.extend(self.conclusions.borrow().ranks.keys());
        let summary = |node| (node, self.report(node).summary(self.context.transport.link(node)));
        nodes.into_iter().map(summary).collect()
    }

    /// Nodes that should not be leaders, because they perform clearly worse than the others. Only the controller knows
    /// these nodes.
    pub fn avoided(&self) -> BTreeSet<NodeId> {
        let conclusions = self.conclusions.borrow();
        let avoided = conclusions.ranks.iter().filter(|(_, rank)| rank.is_avoided);
        avoided.map(|(node, _)| *node).collect()
    }

    /// Calls `field` with this node's report on each member, and collects the results that are not `None`. Covers only
    /// the members that this node checks regularly.
    pub fn collect<T>(&self, field: impl Fn(PeerReport) -> Option<T>) -> BTreeMap<NodeId, T> {
        let called = self.contacts.called().into_iter();
        called
            .filter_map(|node| Some((node, field(self.report(node))?)))
            .collect()
    }

    /// Returns a receiver that is notified whenever the controller's assessment of the nodes changes.
    pub fn subscribe(&self) -> watch::Receiver<Conclusions> {
        self.conclusions.subscribe()
    }

    /// Liveness of all nodes in `state`, for placing replicas.
    pub fn liveness(&self, state: &PartitionState) -> BTreeMap<NodeId, Liveness> {
        let nodes = state.map().nodes().map(|node| node.registration.node);
        nodes.map(|node| (node, self.liveness_of(node))).collect()
    }

    /// Liveness of `node` according to gossip. If gossip does not know the node, the state of the connection decides.
    pub fn liveness_of(&self, node: NodeId) -> Liveness {
        if node == self.context.local.node {
            return Liveness::Alive;
        }
        self.report(node).liveness()
    }

    /// Whether gossip considers `node` alive or suspect. A suspect node counts as possibly alive, because most
    /// suspicions are refuted within a second.
    pub fn may_be_alive(&self, node: NodeId) -> bool {
        matches!(self.liveness_of(node), Liveness::Alive | Liveness::Suspect)
    }

    /// Whether `node` can become the leader of partitions.
    pub fn may_lead(&self, map: &PartitionMap, node: NodeId) -> bool {
        let active = map
            .node(node)
            .is_some_and(|node| node.status == NodeStatus::Active && node.weight() > 0);
        active && self.may_be_alive(node)
    }

    /// Whether `node` is unreachable both by gossip and by direct calls.
    pub fn is_gone(&self, node: NodeId) -> bool {
        node != self.context.local.node && self.report(node).is_gone(self.age())
    }

    /// Time since the start of this node.
    pub fn age(&self) -> Duration {
        self.contacts.age()
    }

    /// Returns the current Raft leader, or the previous leader while an election runs. Returns `None` if there is no
    /// quorum, or while this node does not take part in Raft.
    pub fn steady_leader(&self, raft: &RaftStatus) -> Option<NodeId> {
        self.contacts.steady_leader(raft)
    }

    /// Sends the periodic check call to each other member that is due for one. Returns `true` if all called members
    /// have answered.
    pub async fn call_members(&self, raft: &RaftStatus) -> bool {
        self.contacts.ask(&self.context.transport, raft).await
    }

    /// Median of the members' wall clocks, in milliseconds since 1970. For an even number of clocks, returns the range
    /// between the two middle values. Returns `None` unless the clocks of a majority of the voters are known.
    pub async fn agreed_ms(&self) -> Option<RangeInclusive<u64>> {
        let status = self.raft.get()?.status();
        self.contacts.agreed_ms(&self.context.transport, &status).await
    }
}
