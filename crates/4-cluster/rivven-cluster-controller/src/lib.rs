//! Controller: the Raft leader, which adapts the partition assignments to the live nodes.
//!
//! It keeps no state of its own except an index of the partitions. Every decision follows from the replicated state and
//! from the current reports about the nodes (`rivven_partition::Reconciler`), so a new
//! controller continues where the previous one stopped.
//!
//! Part of `rivven-cluster`, which re-exports what programs need. The other items serve the crates of that family,
//! which require exactly this version, and may change in any release.

pub mod lease;
pub mod pace;
mod reports;
pub mod shard_servers;
pub mod usage;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::Duration,
};

use rivven_cluster_metadata::published::Published;
use rivven_cluster_peers::{observe, peers::Peers};
use rivven_cluster_runtime::{context::Context, raft_handle::RaftHandle, status::Stage};
use rivven_partition::{Liveness, NodeStatus, PartitionCommand, PartitionState, Policy, Reconciler};
use rivven_raft::{Consistency, RaftNode, Role};
use rivven_transport_rpc::internal::unix_ms;
use rivven_types::NodeId;
use tokio::time::Instant;

use self::{lease::LeaseKeeper, pace::Pace, reports::Reports};

/// Interval of rounds without a change of state: rebalancing depends on elapsed time, and refused commands must be
/// decided again.
const TICK: Duration = Duration::from_secs(1);

/// Timeout for committing one decision.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time in ms that a leader with data gets to release a partition before another leader is elected anyway.
const RELEASE_MS: u64 = 10_000;

/// Maximum number of consecutive rounds before the task yields; each round moves tens of thousands of leaders.
const MAX_ROUNDS: usize = 16;

/// Time for which a new controller gives no leaders back to its predecessor. That node may have given way because it is
/// slow, which the new controller has yet to observe.
const PREDECESSOR_HOLD: Duration = Duration::from_secs(3);

/// Liveness entry for this process if the map holds another data directory under its node id. No node has id 0.
const THIS_PROCESS: NodeId = 0;

/// Runs the controller whenever this node is the Raft leader. Never returns.
///
/// A member that gossip has not seen since the election counts as dead after twice the suspect timeout.
pub async fn run(raft: &RaftHandle, context: &Context, published: &Published, peers: &Peers) {
    let reports = Reports::default();
    let decisions = decide(raft, context, published, peers, &reports);
    tokio::join!(
        observe::as_controller(peers),
        decisions,
        reports.fetch(context, published, peers)
    );
}

async fn decide(
    raft: &RaftHandle,
    context: &Context,
    published: &Published,
    peers: &Peers,
    reports: &Reports,
) {
    let mut reported = reports.usage.subscribe();
    let mut concluded = peers.subscribe();
    let node = raft.started().await;
    let status = node.watch();
    let mut changes = published.subscribe();
    let mut events = context.swim.events();
    let mut leading: Option<(u64, Instant)> = None;
    let mut reconciler = Reconciler::default();
    let mut leases = LeaseKeeper::default();
    let mut term = 0;
    let mut predecessor = None;
    loop {
        concluded.mark_unchanged();
        let now = status.leadership();
        // A quorum with slow disks is lost and regained many times in one term.
        if mem::replace(&mut term, now.term) != now.term {
            leases = LeaseKeeper::default();
        }
        predecessor = now.leader.filter(|id| *id != context.local.node).or(predecessor);
        let mut servers_revision = None;
        if now.role == Role::Leader {
            servers_revision = revision_if_sharded(raft, published).await;
            let since = match leading {
                Some((term, since)) if term == now.term => since,
                _ => {
                    tracing::info!(node_id = context.local.node, term = now.term, "became controller");
                    let since = Instant::now();
                    leading = Some((now.term, since));
                    since
                }
            };
            let controller = Controller {
                raft,
                context,
                published,
                peers,
                reports,
                term: now.term,
                grace_end: since + 2 * context.config.suspect_timeout,
                predecessor: predecessor.filter(|_| since.elapsed() < PREDECESSOR_HOLD),
            };
            let mut pace = Pace::default();
            for _ in 0..MAX_ROUNDS {
                if !controller.round(&mut reconciler, &mut leases, &mut pace).await {
                    break;
                }
            }
        } else {
            leading = None;
            // The index is useful only to a controller, and takes memory.
            reconciler = Reconciler::default();
        }
        tokio::select! {
            biased;
            _ = status.leadership_changed(now) => {}
            _ = concluded.changed() => {}
            _ = changes.changed() => {}
            _ = reported.changed() => {}
            () = shard_servers::changed(raft, servers_revision) => {}
            Some(_) = events.next() => {}
            () = context.pause(TICK) => {}
        }
    }
}

/// Revision of the keys, if the cluster has shards, whose servers declare themselves in keys.
async fn revision_if_sharded(raft: &RaftHandle, published: &Published) -> Option<u64> {
    if published.read(|state| state.map().shard_sets().next().is_none()) {
        return None;
    }
    let read = raft.read(Consistency::Stale, PROPOSE_TIMEOUT, |state| state.kv.revision());
    Some(read.await.ok()?.value)
}

/// Handles of the controller during one term.
struct Controller<'a> {
    raft: &'a RaftHandle,
    context: &'a Context,
    published: &'a Published,
    peers: &'a Peers,
    reports: &'a Reports,
    term: u64,
    /// Time from which a member that gossip has never seen counts as dead, not as late.
    grace_end: Instant,
    /// Previous controller, during [`PREDECESSOR_HOLD`].
    predecessor: Option<NodeId>,
}

impl Controller<'_> {
    /// Runs one reconciliation on the latest state. Returns `true` if it changed something, so that more may follow.
    async fn round(&self, reconciler: &mut Reconciler, leases: &mut LeaseKeeper, pace: &mut Pace) -> bool {
        let asked = Instant::now();
        // The state of a linearizable read includes everything that earlier controllers have decided.
        let state = self
            .raft
            .read(Consistency::Linearizable, PROPOSE_TIMEOUT, |state| {
                (
                    state.partitions.clone(),
                    shard_servers::of_all_sets(&state.kv, state.partitions.map()),
                )
            });
        let (state, shard_servers) = match state.await {
            Ok(read) => read.value,
            Err(error) => {
                tracing::debug!(node_id = self.context.local.node, %error, "the controller cannot read its state");
                return false;
            }
        };
        let answered = asked.elapsed();
        if !self.leads() {
            // The new leader has answered the read, possibly long after this node was cut off.
            return false;
        }
        let mut changed = false;
        let mut decided = match self.majorities(&state).await {
            // The other decisions depend on the minimums, so they follow in the next round.
            Some(command) => vec![command],
            None => self.reconcile(reconciler, &state, shard_servers).await,
        };
        if !self.leads() {
            // A scan of many partitions can outlast the term.
            return false;
        }
        decided.extend(self.remove_non_members(&state));
        decided.extend(self.leader_lease(&state, leases, answered));
        let propose = |part| self.raft.propose_partitions(part, PROPOSE_TIMEOUT);
        for command in decided {
            let what = describe(&command);
            match pace.propose(command, propose).await {
                Ok(()) => {
                    tracing::info!(
                        node_id = self.context.local.node,
                        decision = what,
                        "applied a decision of the controller"
                    );
                    changed = true;
                }
                Err(error) => {
                    // While this node stops, failures are expected; the next controller decides again.
                    if self.context.stage() == Stage::Up {
                        tracing::warn!(
                            node_id = self.context.local.node,
                            decision = what,
                            %error,
                            "a decision of the controller was not applied"
                        );
                    }
                    return false;
                }
            }
        }
        changed
    }

    /// Commands that adapt `state` to the live nodes. The first call of a term scans all partitions.
    async fn reconcile(
        &self,
        reconciler: &mut Reconciler,
        state: &PartitionState,
        shard_servers: shard_servers::BySet,
    ) -> Vec<PartitionCommand> {
        let policy = Policy {
            in_sync: state.map().effective().in_sync(),
            // A new leader itself waits out the lease of its predecessor, by its own clock (`rivven-cluster-partitions`).
            lease_ms: 0,
            release_ms: RELEASE_MS,
        };
        if reconciler.policy() != policy {
            *reconciler = Reconciler::new(policy);
        }
        let mut slow = self.peers.avoided();
        slow.extend(self.predecessor.filter(|node| state.map().leaders_of(*node) == 0));
        reconciler.set_slow(slow);
        reconciler.set_shard_servers(shard_servers);
        reconciler.set_replaced(self.replaced_nodes(state));
        reconciler.set_usage(self.reports.current(state.map()));
        let liveness = self.liveness(state);
        let now_ms = unix_ms();
        let mut moved = mem::take(reconciler);
        let state = state.clone();
        let work = move || (moved.reconcile(&state, &liveness, now_ms), moved);
        let (decided, moved) = self.context.scan(self.published, work).await;
        *reconciler = moved;
        if reconciler.wants_usage() {
            self.reports.are_wanted.send_replace(true);
        }
        decided
    }

    /// Nodes whose registered data directory is shut out, while their id is still welcome with another one.
    fn replaced_nodes(&self, state: &PartitionState) -> BTreeSet<NodeId> {
        let valid_directory = self.context.local.instance;
        let removed = state
            .map()
            .nodes()
            .filter(|node| node.status == NodeStatus::Removed);
        removed
            .map(|node| node.id())
            .filter(|node| !self.raft.is_shut_out(*node, valid_directory))
            .collect()
    }

    fn leads(&self) -> bool {
        let status = self.raft.get().map(RaftNode::status);
        status.is_some_and(|status| status.role == Role::Leader && status.term == self.term)
    }

    /// Command that makes majorities the default, once every member understands it.
    async fn majorities(&self, state: &PartitionState) -> Option<PartitionCommand> {
        let command = PartitionCommand::RequireMajorities;
        let is_due = !state.map().requires_majorities() && self.raft.has_level(command.level()).await;
        is_due.then_some(command)
    }

    /// Change of the lease of partition leaders, if one is due.
    fn leader_lease(
        &self,
        state: &PartitionState,
        leases: &mut LeaseKeeper,
        answered: Duration,
    ) -> Option<PartitionCommand> {
        let shortest_ms = lease::shortest_ms(self.context.config.election_timeout_ms.end);
        let round_trips = state.map().nodes().map(|node| self.context.round_trip(node.id()));
        leases.set_round_trip(round_trips.max().unwrap_or_default());
        leases.decide(state.map(), shortest_ms, (answered, Instant::now()))
    }

    /// Marks nodes that were removed from the Raft membership as removed from the partition map, once they lead no
    /// partition.
    fn remove_non_members(&self, state: &PartitionState) -> Vec<PartitionCommand> {
        let shut_out = state.map().nodes().filter(|node| {
            let registration = &node.registration;
            node.status != NodeStatus::Removed
                && self.raft.is_shut_out(registration.node, registration.instance)
                && !state.map().owns_any(registration.node)
        });
        let commands = shut_out.map(|node| PartitionCommand::SetNodeStatus {
            node: node.registration.node,
            boot_epoch: node.registration.boot_epoch,
            status: NodeStatus::Removed,
            at_ms: unix_ms(),
        });
        commands.collect()
    }

    /// Liveness of the registered nodes, from gossip and from the controller's own checks.
    fn liveness(&self, state: &PartitionState) -> BTreeMap<NodeId, Liveness> {
        let local = self.context.local.node;
        let grace_over = Instant::now() >= self.grace_end;
        let nodes = state
            .map()
            .nodes()
            .filter(|node| node.status != NodeStatus::Removed);
        let seen = nodes.map(|node| {
            let id = node.id();
            let start = node.registration.start();
            // A removed member must lead nothing, whether it is alive or not.
            if self.raft.is_shut_out(id, start.instance) {
                return (id, Liveness::Dead);
            }
            if id == local {
                return (id, Liveness::Alive);
            }
            let leads = state.map().owns_any(id);
            (
                id,
                self.peers
                    .report(id)
                    .service(start, node.status, leads, grace_over),
            )
        });
        let mut seen: BTreeMap<NodeId, Liveness> = seen.collect();
        // After a recovery the map may know only data directories that were given up.
        if seen.get(&local) != Some(&Liveness::Alive) {
            seen.insert(THIS_PROCESS, Liveness::Alive);
        }
        seen
    }
}

fn describe(command: &PartitionCommand) -> String {
    match command {
        PartitionCommand::ChangePartitions { changes, .. } => format!("change {} partitions", changes.len()),
        PartitionCommand::SetNodeStatus { node, status, .. } => format!("node {node} is {status:?}"),
        PartitionCommand::RegisterNode(registration) => format!("register node {}", registration.node),
        PartitionCommand::CreateTopic { name, .. } => format!("create topic {name}"),
        PartitionCommand::DeleteTopic { name } => format!("delete topic {name}"),
        PartitionCommand::Rebalance(command) => format!("rebalance: {command:?}"),
        PartitionCommand::SetLeaderLease { minimum_ms, .. } => {
            format!("partition leaders have leases of at least {minimum_ms} ms")
        }
        PartitionCommand::RequireMajorities => "writes need a majority of their replicas".into(),
        PartitionCommand::SetNodeWeight { .. }
        | PartitionCommand::AddPartitions { .. }
        | PartitionCommand::SetReplicationFactor { .. }
        | PartitionCommand::Configure { .. }
        | PartitionCommand::ConfigureQuotas { .. }
        | PartitionCommand::ReportInSync { .. }
        | PartitionCommand::Release { .. }
        | PartitionCommand::ElectUnclean(_)
        | PartitionCommand::KeepsMinimum(_) => "a command that only operators or leaders propose".into(),
    }
}
