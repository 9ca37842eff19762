//! Reads findings and errors as an operator does. Commands come from their text, and steps in prose from their code.

use std::{collections::BTreeSet, time::Duration};

use rivven_cluster::{ClusterHealth, HealthFinding, NodeId};

use super::{mistake::Volume, site::NODES};

/// Step that a message advises.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Remedy {
    /// Restart the node with its right directories.
    PutBack(NodeId),
    /// Restart the node with an empty directory.
    Empty(NodeId, Volume),
    /// Stop all nodes of the unwanted cluster, and start them with their earlier data directories or with empty ones.
    EndUnwanted,
    Restart(NodeId),
    StopClone,
    SetClocks,
    /// Save a backup from the node. Then restart it if the other voters have their files, or else restore the backup.
    Rescue {
        node: NodeId,
        is_alone: bool,
    },
    Run(String),
    /// Stop the node, and run the command.
    RunStopped(NodeId, String),
    /// Run `store replay`, and remove its file.
    Replay(String),
    /// Salvage the replicas on these nodes that cannot be opened. If there are none, run the command.
    AcceptLoss(Vec<NodeId>, String),
    /// Run this `recover --plan` on the node, and then do what it says.
    Recover(NodeId, String),
    Restore,
}

/// Facts that answer the conditions in messages, such as "only if the disk is lost for good".
#[derive(Debug, Default)]
pub(super) struct Knowledge {
    /// Right directories that are not in use, and can be put back.
    pub(super) findable: BTreeSet<(NodeId, Volume)>,
    /// Nodes whose data directory is that of an unwanted cluster.
    pub(super) unwanted: BTreeSet<NodeId>,
    /// Nodes that have lost their data directory, or a part of it.
    pub(super) lost: BTreeSet<NodeId>,
    pub(super) has_clone: bool,
}

impl Remedy {
    /// Time for which the advice must stand before it is followed. Drastic steps wait for the others.
    pub(super) const fn patience(&self) -> Duration {
        Duration::from_secs(match self {
            Self::Replay(_) => 0,
            Self::PutBack(_) | Self::Empty(..) | Self::EndUnwanted | Self::StopClone | Self::SetClocks => 1,
            Self::Run(_) | Self::RunStopped(..) | Self::Rescue { .. } => 2,
            Self::AcceptLoss(..) => 4,
            Self::Restart(_) => 7,
            Self::Recover(..) | Self::Restore => 8,
        })
    }
}

impl Knowledge {
    /// Remedy for the error with which `node` has ended.
    pub(super) fn read_error(&self, node: NodeId, message: &str) -> Remedy {
        if message.contains("with its own storage") {
            self.own_or_empty(node, Volume::Store)
        } else if message.contains("another data_dir") || message.contains("rivven-node member replace") {
            self.own_or_empty(node, Volume::Data)
        } else {
            Remedy::Restart(node)
        }
    }

    /// Remedy for a finding of `health`; `None` if it advises to wait, or if its conditions do not hold.
    pub(super) fn read_finding(&self, health: &ClusterHealth, finding: &HealthFinding) -> Option<Remedy> {
        let node = finding.nodes.first().copied().unwrap_or(health.asked);
        let printed = |part| printed(finding, part);
        match finding.code.as_str() {
            "superseded" | "duplicate-node-id" if self.has_clone => Some(Remedy::StopClone),
            "instance-differs" | "duplicate-node-id" => self.put_back(&[node], Volume::Data).or_else(|| {
                health.leader?;
                printed("member replace").map(Remedy::Run)
            }),
            "superseded" | "instance-fenced" | "cluster-recovered" => {
                Some(self.own_or_empty(node, Volume::Data))
            }
            "other-founding" => (!self.unwanted.is_empty()).then_some(Remedy::EndUnwanted),
            "founding-off" => {
                let restore = (self.lost.len() == NODES.len()).then_some(Remedy::Restore);
                self.put_back(&[node], Volume::Data)
                    .or(restore.filter(|_| self.findable.is_empty()))
            }
            "no-quorum" => self
                .put_back(&NODES, Volume::Data)
                .or_else(|| self.last_resort(finding)),
            "files-missing" => {
                let is_alone = self.lost.len() <= 1;
                self.put_back(&[node], Volume::Data)
                    .or(Some(Remedy::Rescue { node, is_alone }))
            }
            // The store is the node's own then, and the finding about two histories comes first.
            "foreign-store" if self.unwanted.contains(&node) => None,
            "foreign-store" => Some(self.own_or_empty(node, Volume::Store)),
            "replica-failed" => self
                .put_back(&[node], Volume::Store)
                .or(Some(Remedy::Restart(node))),
            "partitions-leaderless" | "plane-cannot-serve" | "plane-impaired" => {
                self.for_records(health, finding)
            }
            "data-set-aside" => printed("store replay").map(Remedy::Replay),
            // Its command deletes records, which no mistake calls for.
            "store-nearly-full" => None,
            "clock-off" => Some(Remedy::SetClocks),
            // The manual's restore and recovery let all nodes join first.
            _ => printed("topic change")
                .filter(|_| have_all_joined(health))
                .map(Remedy::Run),
        }
    }

    fn for_records(&self, health: &ClusterHealth, finding: &HealthFinding) -> Option<Remedy> {
        if let Some(command) = printed(finding, "store salvage") {
            return Some(Remedy::RunStopped(*finding.nodes.first()?, command));
        }
        if let Some(plan) = printed(finding, "elect --all --plan") {
            return have_all_joined(health).then(|| Remedy::Run(plan.replace("--plan", "--reason WHY")));
        }
        let elect = printed(finding, "--accept-loss --reason").map(|line| (finding.nodes.clone(), line));
        let (to_check, command) =
            elect.or_else(|| Some((Vec::new(), printed(finding, "x-accepted-loss")?)))?;
        let all_run = health.nodes.iter().filter(|node| node.answers).count() == NODES.len();
        let accept = all_run.then_some(Remedy::AcceptLoss(to_check, command));
        self.put_back(&NODES, Volume::Store).or(accept)
    }

    fn last_resort(&self, finding: &HealthFinding) -> Option<Remedy> {
        if self.lost.len() * 2 < NODES.len() {
            return None;
        }
        let Some(plan) = printed(finding, "recover --plan") else {
            // "If all disks are lost".
            return (self.lost.len() == NODES.len()).then_some(Remedy::Restore);
        };
        let named = NODES
            .into_iter()
            .find(|node| finding.message.contains(&format!("stop node {node}")));
        Some(Remedy::Recover(named?, plan))
    }

    fn put_back(&self, nodes: &[NodeId], volume: Volume) -> Option<Remedy> {
        let node = nodes
            .iter()
            .find(|node| self.findable.contains(&(**node, volume)));
        node.copied().map(Remedy::PutBack)
    }

    fn own_or_empty(&self, node: NodeId, volume: Volume) -> Remedy {
        self.put_back(&[node], volume)
            .unwrap_or(Remedy::Empty(node, volume))
    }
}

/// Returns `true` if the cluster has a leader and all of its three voters.
pub(super) fn have_all_joined(health: &ClusterHealth) -> bool {
    health.leader.is_some() && health.tolerance.quorum >= Some(1)
}

/// Returns `true` if a finding says to keep a node running, for which the remedy of `files-missing` waits.
pub(super) fn has_open_last_copy(health: &ClusterHealth) -> bool {
    let says = |finding: &HealthFinding| finding.message.contains("Keep it running");
    health.findings.iter().any(says)
}

/// Command that `finding` shows, in its message or below it, and that contains `part`.
fn printed(finding: &HealthFinding, part: &str) -> Option<String> {
    let mut commands = finding.message.split('`').chain([finding.command.as_str()]);
    commands
        .find(|line| line.starts_with("rivven-node ") && line.contains(part))
        .map(str::to_owned)
}
