//! Each replicated state has a Raft group of its own, which should have the same members and leader as the cluster's
//! main Raft group. [`Plan`] chooses the next change that the leader of the state's group makes to get there.

use std::{collections::BTreeSet, fmt};

use rivven_cluster::{
    NodeId,
    raft::internal::{GroupMembers, MemberEdit},
};

use crate::{
    local::Reports,
    state::planted::is_planted,
    wire::{LogState, Report},
};

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Edit(MemberEdit),
    HandOver(NodeId),
    /// Records in the cluster's log that the group's bootstrap is complete. From then on, the group accepts commands.
    Found,
    /// Lets the group accept commands of this version.
    Upgrade(u32),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Edit(MemberEdit::Finish) => f.write_str("finish a change of the voters"),
            Self::Edit(MemberEdit::Add(node, ..)) => write!(f, "add node {node}"),
            Self::Edit(MemberEdit::Promote(node)) => write!(f, "promote node {node}"),
            Self::Edit(MemberEdit::Demote(node)) => write!(f, "demote node {node}"),
            Self::Edit(MemberEdit::Remove(node)) => write!(f, "remove node {node}"),
            Self::HandOver(node) => write!(f, "hand over to node {node}"),
            Self::Found => f.write_str("take commands"),
            Self::Upgrade(version) => write!(f, "use version {version}"),
        }
    }
}

/// Facts from which the leader of a group derives its next step.
///
/// # Terms
///
/// - The *wanted* voters are the voters of the cluster's own Raft group.
/// - A member is *gone* if it has left the cluster, or has lost its log.
/// - A node *serves* if its replica has the data, and applies commands without delay.
/// - A wanted voter is *awaited* if it does not vote yet, but its node answers and its replica has not stopped.
///
/// # Rule
///
/// The leader takes one step at a time. It chooses the first step in this table whose condition holds.
///
/// | Step | Condition |
/// |---|---|
/// | finish a change of the voters | the group is in a joint configuration |
/// | demote a voter | the voter is gone or not wanted, most other voters are running, and another voter has the data |
/// | remove a learner | the learner is gone |
/// | add a learner | a member of the cluster is not in the group yet, but has opened a log for it |
/// | promote a learner | the learner is a wanted voter, and serves |
/// | start to accept commands | a majority of the wanted voters votes, no voter is awaited, and the leader serves |
/// | upgrade | all members of the cluster have a newer version, and the same data |
/// | hand over | another voter serves, and either that voter leads the cluster or this node is unfit to lead |
///
/// If the leader would have to demote itself, it hands over the leadership instead.
///
/// # Reason
///
/// Old log entries are purged, so the state cannot be rebuilt from the logs alone. Every step must therefore leave the
/// group with both a quorum and at least one replica that has the data.
pub(crate) struct Plan {
    pub(crate) me: NodeId,
    /// Whether this node is being drained or is shutting down.
    pub(crate) is_leaving: bool,
    pub(crate) controller: Option<NodeId>,
    pub(crate) cluster: GroupMembers,
    pub(crate) group: GroupMembers,
    pub(crate) is_founded: bool,
    /// Version of the state that is in use.
    pub(crate) version: u32,
    /// Reports of the members about the current Raft group.
    pub(crate) reports: Reports,
    /// Whether all replicas have the same data, which is required before the next version comes into use.
    pub(crate) is_aligned: bool,
}

fn voters(members: &GroupMembers) -> BTreeSet<NodeId> {
    members.configs.iter().flatten().copied().collect()
}

impl Plan {
    /// Whether the state's Raft group already has the same members and leader as the cluster, and needs no other step.
    /// If so, the leader need not ask the members for their reports.
    ///
    /// Assumes that this replica is applying commands without lag, and that no node has lost its log.
    pub(super) fn is_settled(&self, own_version: u32) -> bool {
        let has_same_nodes = self.cluster.nodes.keys().eq(self.group.nodes.keys())
            && !self.group.nodes.keys().any(|node| self.is_gone(*node));
        let leads_both = self.controller == Some(self.me);
        has_same_nodes
            && self.cluster.configs == self.group.configs
            && leads_both
            && self.is_founded
            && own_version <= self.version
    }

    pub(crate) fn next(&self) -> Option<Step> {
        if self.group.configs.len() > 1 {
            return Some(Step::Edit(MemberEdit::Finish));
        }
        let wanted = voters(&self.cluster);
        let voters = voters(&self.group);
        let edit = self
            .shrink(&wanted, &voters)
            .or_else(|| self.grow(&wanted, &voters).map(Step::Edit));
        // Finish the membership changes before declaring the group ready for commands, so that a new state starts with
        // all reachable voters.
        let has_majority = wanted.intersection(&voters).count() > wanted.len() / 2;
        let is_complete = has_majority && !self.awaits_voter(&wanted, &voters);
        let found = (!self.is_founded && is_complete && self.serves(self.me)).then_some(Step::Found);
        edit.or(found)
            .or_else(|| self.upgrade())
            .or_else(|| self.better_leader(&voters).map(Step::HandOver))
    }

    /// Chooses the voter to which this node can hand over the leadership. The voter's replica must have the data, and
    /// must apply commands without delay. Prefers the cluster's leader.
    pub(super) fn successor(&self) -> Option<NodeId> {
        let wanted = voters(&self.cluster);
        let voters = voters(&self.group);
        let able = voters
            .into_iter()
            .filter(|node| *node != self.me && self.serves(*node) && !self.is_gone(*node));
        able.max_by_key(|node| (Some(*node) == self.controller, wanted.contains(node)))
    }

    /// Whether some voter of the cluster is still expected to become a voter of this group. A node is expected to do so
    /// if it has sent a report, and its replica has not stopped.
    fn awaits_voter(&self, wanted: &BTreeSet<NodeId>, voters: &BTreeSet<NodeId>) -> bool {
        let may_join = |node: &NodeId| self.reports.get(node).is_some_and(|report| !report.is_stopped);
        wanted.difference(voters).any(may_join)
    }

    fn shrink(&self, wanted: &BTreeSet<NodeId>, voters: &BTreeSet<NodeId>) -> Option<Step> {
        // A node that has lost its vote in the cluster should lose its vote in this group too. But if the cluster has
        // replaced that node, wait until the replacement has the data. `has_spare` is true if there is no need to wait.
        let has_spare = voters.len() > wanted.len() || !self.awaits_voter(wanted, voters);
        let leaves = |node: &&NodeId| self.is_gone(**node) || (has_spare && !wanted.contains(node));
        for &node in voters.iter().filter(leaves) {
            let rest = || voters.iter().filter(|other| **other != node);
            let running = rest().filter(|other| self.report(**other, LogState::Running).is_some());
            if running.count() > rest().count() / 2 && rest().any(|other| self.has_data(*other)) {
                return match node == self.me {
                    true => self.successor().map(Step::HandOver),
                    false => Some(Step::Edit(MemberEdit::Demote(node))),
                };
            }
        }
        let mut learners = self.group.nodes.keys().filter(|node| !voters.contains(node));
        learners
            .find(|node| self.is_gone(**node))
            .map(|node| Step::Edit(MemberEdit::Remove(*node)))
    }

    fn grow(&self, wanted: &BTreeSet<NodeId>, voters: &BTreeSet<NodeId>) -> Option<MemberEdit> {
        let add = self.cluster.nodes.iter().find_map(|(node, (addr, instance))| {
            self.report(*node, LogState::Running)
                .filter(|_| !self.group.nodes.contains_key(node))?;
            Some(MemberEdit::Add(*node, addr.clone(), (*instance)?))
        });
        let is_ready = |node: &&NodeId| {
            self.group.nodes.contains_key(node) && !self.is_gone(**node) && self.serves(**node)
        };
        add.or_else(|| {
            wanted
                .difference(voters)
                .find(is_ready)
                .map(|node| MemberEdit::Promote(*node))
        })
    }

    /// Step that upgrades the state to the lowest program version among all members. `None` while a member does not
    /// answer, because that member may run an older version.
    fn upgrade(&self) -> Option<Step> {
        let versions = self
            .cluster
            .nodes
            .keys()
            .map(|node| self.reports.get(node).map(|report| report.version))
            .filter(|version| version.is_some() || !is_planted("state-upgrade-without-silent-member"));
        let is_aligned = self.is_aligned || is_planted("state-upgrade-without-alignment");
        versions
            .min()?
            .filter(|lowest| *lowest > self.version && is_aligned)
            .map(Step::Upgrade)
    }

    fn better_leader(&self, voters: &BTreeSet<NodeId>) -> Option<NodeId> {
        // A leaving node that still leads the cluster waits for its successor there. Any other voter would give the
        // group back to it, or pass it on, and each change of the leader pauses the commands.
        let must_leave = self.is_leaving && self.controller != Some(self.me);
        let is_unfit = must_leave || !self.serves(self.me) || !voters.contains(&self.me);
        self.successor()
            .filter(|next| self.is_founded && (is_unfit || Some(*next) == self.controller))
    }

    /// Whether a member has left the cluster, or has lost its Raft log and with it the record of its vote.
    fn is_gone(&self, node: NodeId) -> bool {
        let instance = |members: &GroupMembers| members.nodes.get(&node).map(|(_, instance)| *instance);
        instance(&self.cluster) != instance(&self.group) || self.report(node, LogState::Missing).is_some()
    }

    fn report(&self, node: NodeId, log: LogState) -> Option<&Report> {
        self.reports.get(&node).filter(|report| report.log == log)
    }

    fn has_data(&self, node: NodeId) -> bool {
        self.report(node, LogState::Running)
            .is_some_and(|report| report.index.is_some())
    }

    fn serves(&self, node: NodeId) -> bool {
        self.report(node, LogState::Running)
            .is_some_and(|report| report.is_serving)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use rivven_cluster::membership::InstanceId;

    use super::{MemberEdit::*, *};

    fn members(voters: &[NodeId], learners: &[NodeId]) -> GroupMembers {
        let member = |node: &NodeId| {
            (
                *node,
                ("host:1".parse().unwrap(), Some(InstanceId::from_bytes([1; 16]))),
            )
        };
        GroupMembers {
            nodes: voters.iter().chain(learners).map(member).collect(),
            configs: vec![voters.iter().copied().collect()],
        }
    }

    /// `nodes` has a letter for each node from 1 on: it serves, is refilled, has no log, or is silent.
    fn plan(cluster: GroupMembers, group: GroupMembers, nodes: &str) -> Plan {
        let report = |(node, letter)| {
            let log = if letter == 'n' {
                LogState::Missing
            } else {
                LogState::Running
            };
            let is_serving = letter == 's';
            let index = (letter == 's').then_some(9);
            (letter != '-').then(|| {
                (
                    node,
                    Report {
                        version: 1,
                        log,
                        is_serving,
                        index,
                        ..Report::default()
                    },
                )
            })
        };
        let reports = (1..).zip(nodes.chars()).filter_map(report).collect();
        Plan {
            me: 1,
            is_leaving: false,
            controller: Some(1),
            cluster,
            group,
            is_founded: true,
            version: 1,
            reports,
            is_aligned: true,
        }
    }

    #[test]
    fn members_follow_the_cluster_without_risking_quorum_or_data() {
        let three = || members(&[1, 2, 3], &[]);
        for (cluster, group, nodes, expected) in [
            (three(), three(), "ss-", None),
            (three(), members(&[1, 2], &[]), "ssn", None),
            (three(), members(&[1, 2], &[3]), "ssr", None),
            (three(), members(&[1, 2], &[3]), "sss", Some(Promote(3))),
            (three(), three(), "ssn", Some(Demote(3))),
            (three(), members(&[1, 2], &[3]), "ssn", Some(Remove(3))),
            (members(&[1, 2, 4], &[3]), members(&[1, 2, 3], &[4]), "sssr", None),
            (
                members(&[1, 2, 4], &[3]),
                members(&[1, 2, 3, 4], &[]),
                "ssss",
                Some(Demote(3)),
            ),
            (members(&[1, 2], &[3]), three(), "sss", Some(Demote(3))),
            (members(&[1, 2], &[3]), three(), "s-s", None),
            (members(&[1, 2], &[3]), three(), "rrs", None),
        ] {
            let plan = Plan {
                is_founded: !nodes.starts_with('r'),
                ..plan(cluster, group, nodes)
            };
            assert_eq!(
                plan.next(),
                expected.map(Step::Edit),
                "{nodes} {:?}",
                plan.group.configs
            );
        }
        assert_matches!(
            plan(three(), members(&[1, 2], &[]), "ssr").next(),
            Some(Step::Edit(Add(3, ..)))
        );
    }

    #[test]
    fn a_majority_founds_and_only_all_members_upgrade() {
        let unfounded = |group, nodes| {
            Plan {
                is_founded: false,
                ..plan(members(&[1, 2, 3], &[]), group, nodes)
            }
            .next()
        };
        assert_eq!(unfounded(members(&[1], &[]), "s--"), None);
        assert_eq!(unfounded(members(&[1, 2], &[3]), "ssr"), None);
        assert_eq!(unfounded(members(&[1, 2], &[]), "ss-"), Some(Step::Found));
        for (nodes, is_aligned, expected) in [
            ("ss-", true, None),
            ("sss", false, None),
            ("sss", true, Some(Step::Upgrade(1))),
        ] {
            let all = || members(&[1, 2], &[3]);
            assert_eq!(
                Plan {
                    version: 0,
                    is_aligned,
                    ..plan(all(), all(), nodes)
                }
                .next(),
                expected
            );
        }
    }

    #[test]
    fn a_leaving_leader_hands_over_only_once_the_cluster_has_another_leader() {
        for (controller, nodes, expected) in [(1, "sss", None), (2, "sss", Some(2)), (2, "srs", Some(3))] {
            let three = || members(&[1, 2, 3], &[]);
            let plan = Plan {
                is_leaving: true,
                controller: Some(controller),
                ..plan(three(), three(), nodes)
            };
            assert_eq!(plan.next(), expected.map(Step::HandOver), "{nodes}");
        }
    }

    #[test]
    fn the_leader_of_the_cluster_leads_if_its_replica_serves() {
        for (controller, nodes, expected) in [
            (1, "sss", None),
            (2, "sss", Some(2)),
            (2, "srs", None),
            (1, "rrs", Some(3)),
        ] {
            let three = || members(&[1, 2, 3], &[]);
            let plan = Plan {
                controller: Some(controller),
                ..plan(three(), three(), nodes)
            };
            assert_eq!(plan.next(), expected.map(Step::HandOver), "{nodes}");
            assert_eq!(plan.is_settled(1), controller == 1);
        }
    }
}
