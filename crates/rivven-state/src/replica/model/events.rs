//! [`Event`]: the commands, deployments and faults of a script.

use rivven_cluster::NodeId;
use rivven_cluster_metadata::states::StateRecord;

use super::{
    log::{Logged, Position},
    node::{Activity, Node},
    program::{NEW, OLD},
    world::{NODES, Product, World},
};
use crate::local::upgrade;

/// Event in the script of a model check. Each event happens once, at any time after the previous event.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Event {
    /// A batch with this number of commands is committed. The commands have the old version.
    Propose(u8),
    /// A client submits a command of the new version. The command is committed if any node accepts it.
    ProposeNew,
    /// The last batch of commands is committed a second time, as after a retry by the client.
    Repeat,
    Compare,
    /// The script waits until no node has a step to take.
    Rest,
    /// A fault silently changes the open data of a replica. Possible only after the replica has applied a command.
    Drift(NodeId),
    /// The process crashes without syncing its data.
    Crash(NodeId),
    /// The process ends, and its data is lost.
    LoseData(NodeId),
    /// The process ends, and its data and its log are lost.
    LoseDisk(NodeId),
    /// The node is lagging, and receives a Raft snapshot instead of the log entries.
    Snapshot(NodeId),
    /// The given node's `AskOrigin` call times out. A node makes this call before it copies another node's data, to
    /// learn whether that data is itself a copy.
    LoseOrigin(NodeId),
    /// The process syncs its data and exits. The node restarts with the new program.
    Deploy(NodeId),
    /// The node restarts with the old program, before the new version is in use.
    RollBack(NodeId),
    /// The node is rolled back too late: it restarts with the old program although the new version is already in use.
    /// The node itself may not have learned of the upgrade yet.
    RollBackLate(NodeId),
}

impl World {
    /// Returns the model state after `event`, or `None` if the event cannot happen now. `is_at_rest` is `true` if no
    /// node has a step to take.
    pub(super) fn after(&self, product: &Product, event: Event, is_at_rest: bool) -> Option<Self> {
        let is_possible = match event {
            Event::Propose(_) | Event::ProposeNew | Event::Repeat | Event::Compare | Event::Deploy(_) => true,
            Event::Crash(_) | Event::LoseData(_) | Event::LoseDisk(_) => true,
            Event::Rest => is_at_rest,
            Event::Drift(id) => self.node(id).data.is_some_and(|data| data.index > 0),
            Event::Snapshot(id) => self.may_get_snapshot(product, id),
            Event::LoseOrigin(id) => {
                matches!(
                    self.node(id).activity,
                    Activity::Refilling { request: Some(_), .. }
                )
            }
            Event::RollBack(_) => self.version == OLD,
            Event::RollBackLate(_) => self.version == NEW,
        };
        is_possible.then(|| {
            let mut next = self.clone();
            next.undergo(event);
            next
        })
    }

    fn undergo(&mut self, event: Event) {
        match event {
            Event::Propose(count) => self.log.propose(count, OLD),
            Event::ProposeNew if self.nodes.iter().any(admits_new_command) => self.log.propose(1, NEW),
            Event::Repeat => {
                let batch = self.log.last_batch();
                self.log.entries.extend(batch);
            }
            Event::Compare => self.log.entries.push(Logged::Compare),
            Event::ProposeNew | Event::Rest => {}
            Event::Drift(id) => self.node_mut(id).data.as_mut().unwrap().has_drifted = true,
            Event::Crash(id) => self.node_mut(id).kill(),
            Event::LoseData(id) => self.node_mut(id).lose_data(),
            Event::LoseDisk(id) => {
                let node = self.node_mut(id);
                node.lose_data();
                node.has_log = false;
                node.position = Position::default();
            }
            Event::Snapshot(id) => {
                let compacted = self.log.entries.len();
                self.node_mut(id).position = Position {
                    compacted,
                    removed: 0,
                };
            }
            Event::LoseOrigin(id) => {
                if let Activity::Refilling {
                    request: Some(request),
                    ..
                } = &mut self.node_mut(id).activity
                {
                    request.origin = None;
                }
            }
            Event::Deploy(id) => {
                let node = self.node_mut(id);
                node.stored = node.data.or(node.stored);
                node.kill();
                node.version = NEW;
            }
            Event::RollBack(id) | Event::RollBackLate(id) => {
                let node = self.node_mut(id);
                node.kill();
                node.version = OLD;
                node.was_rolled_back_late |= matches!(event, Event::RollBackLate(_));
            }
        }
    }

    /// Whether the node `id` can be sent a snapshot. The node must be lagging, and another node must have applied the
    /// whole log, so that the other node can compact its log.
    fn may_get_snapshot(&self, product: &Product, id: NodeId) -> bool {
        let takes_part = |id| self.node(id).is_running() && self.node(id).gets_entries();
        let is_current = |id| takes_part(id) && self.node(id).is_applying() && !self.has_task(product, id);
        takes_part(id) && !is_current(id) && NODES.into_iter().any(is_current)
    }
}

/// Whether `node` accepts a command of the new version. Models `Replica::admit`, and the check that the node can decode
/// the command.
fn admits_new_command(node: &Node) -> bool {
    let record = StateRecord {
        version: node.version_in_use,
        ..StateRecord::default()
    };
    node.version == NEW && node.is_applying() && node.gets_entries() && upgrade::is_in_use(NEW, &record)
}
