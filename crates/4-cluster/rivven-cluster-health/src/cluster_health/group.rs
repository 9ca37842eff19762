//! Raft group and partitions, as the best informed of the answering nodes know them.

use std::{cmp::Reverse, collections::BTreeSet};

use rivven_cluster_runtime::ProblemKind;
use rivven_types::NodeId;

use super::{
    HealthFinding,
    partitions::PartitionReport,
    report::{NodeReport, RaftReport},
    survey::{Answer, NoReport, Survey},
};

/// Raft group of a founded cluster.
#[derive(Clone, Debug)]
pub(super) struct Group {
    /// Leader with a quorum.
    pub(super) leader: Option<NodeId>,
    pub(super) voters: BTreeSet<NodeId>,
    pub(super) learners: BTreeSet<NodeId>,
    /// Voters that answer and take part.
    pub(super) live: BTreeSet<NodeId>,
    /// Nodes that cannot stand in for one that fails. The others are fit, and reach each other.
    pub(super) impaired: BTreeSet<NodeId>,
    /// Number of impaired nodes with replicas that [`Self::partitions`] counts as live.
    pub(super) impaired_holders: u64,
    /// Nodes that lead partitions according to the map, but cannot serve them.
    pub(super) failed_leaders: BTreeSet<NodeId>,
    /// Number of voters that must agree.
    pub(super) needed: usize,
    /// Highest log index that is known to be committed.
    pub(super) committed: u64,
    pub(super) partitions: PartitionReport,
}

impl Survey {
    /// Nodes that have sent a report.
    pub(super) fn reports(&self) -> impl Iterator<Item = (NodeId, &NodeReport)> {
        let answers = self.answers.iter();
        answers.filter_map(|(node, answer)| Some((*node, answer.report.as_ref().ok()?)))
    }

    pub(super) fn report(&self, node: NodeId) -> Option<&NodeReport> {
        self.answers.get(&node)?.report.as_ref().ok()
    }

    /// Of the current summaries of the partitions, the one that takes the fewest nodes for gone: a node behind a cut link
    /// or without gossip takes too many. That of the leader is current even if the map has changed during the survey.
    fn partitions(&self, leader: Option<NodeId>) -> Option<&PartitionReport> {
        let all = || self.reports().map(|(node, report)| (node, &report.partitions));
        let newest = all().map(|(_, summary)| summary.generation).max()?;
        let current = all().filter_map(|(node, summary)| {
            let is_current = summary.generation == newest || (Some(node) == leader && summary.generation > 0);
            is_current.then_some(summary)
        });
        current.max_by_key(|summary| {
            (
                Reverse(summary.gone.len()),
                summary.generation,
                summary.tightest.is_some(),
            )
        })
    }

    /// Whether a node answers and takes part in Raft.
    pub(super) fn takes_part(&self, node: NodeId) -> bool {
        self.answers.get(&node).is_some_and(Answer::takes_part)
    }

    /// Whether a node is drained and still runs. One that shuts down has the same mark.
    pub(super) fn is_drained(&self, node: NodeId) -> bool {
        let stops = self.report(node).is_some_and(NodeReport::is_stopping);
        self.drained.contains(&node) && self.answers(node) && !stops
    }

    /// Whether a node answers only others.
    pub(super) fn is_cut_off(&self, node: NodeId) -> bool {
        let answer = self.answers.get(&node);
        answer.is_some_and(|answer| matches!(answer.report, Err(NoReport::CutOff(_))))
    }

    /// Whether a node answers this one or others, with or without a report.
    pub(super) fn answers(&self, node: NodeId) -> bool {
        self.answers.get(&node).is_some_and(Answer::is_alive)
    }
}

impl Answer {
    pub(super) const fn is_alive(&self) -> bool {
        matches!(self.report, Ok(_) | Err(NoReport::CutOff(_)))
    }

    /// Whether the node answers and takes part in Raft.
    fn takes_part(&self) -> bool {
        match &self.report {
            Ok(report) => report.member().is_some_and(|raft| raft.down.is_none()),
            Err(NoReport::CutOff(_)) => true,
            Err(NoReport::Removed(_) | NoReport::Silent(_)) => false,
        }
    }
}

impl NodeReport {
    /// Whether the node is shutting down or has done so.
    pub(super) fn is_stopping(&self) -> bool {
        ["stopping", "stopped"].contains(&self.phase.as_str())
    }

    /// Raft state of the node, if it is a member.
    pub(super) fn member(&self) -> Option<&RaftReport> {
        self.raft
            .as_ref()
            .filter(|raft| raft.initialized && !raft.removed)
    }
}

impl Group {
    /// Group of a cluster that is founded according to at least one report.
    pub(super) fn of(survey: &Survey) -> Option<Self> {
        let members = || {
            survey
                .reports()
                .filter_map(|(node, report)| Some((node, report.member()?)))
        };
        let leads = |(node, raft): &(NodeId, &RaftReport)| raft.leader == Some(*node) && raft.down.is_none();
        // Slow disks delay the answers to heartbeats, but no election follows while most voters keep their leader.
        let is_kept = |(node, raft): &(NodeId, &RaftReport)| {
            let follows = |(other, theirs): &(NodeId, &RaftReport)| {
                raft.voters.contains(other) && theirs.term == raft.term && theirs.leader == Some(*node)
            };
            raft.is_elected
                && raft.down.is_none()
                && members().all(|(_, other)| other.term <= raft.term)
                && members().filter(follows).count() >= raft.voters.len() / 2
                && raft.no_quorum.is_none()
        };
        let leading = members().filter(leads).max_by_key(|(_, raft)| raft.term);
        let leading = leading.or_else(|| members().find(is_kept));
        let informed = || members().max_by_key(|(_, raft)| (raft.term, raft.leader.is_some(), raft.last));
        // A leader whose report is missing is named by its followers.
        let (_, informed) = leading.or_else(informed)?;
        let lacks_report = |node: &NodeId| survey.answers(*node) && survey.report(*node).is_none();
        let leader = leading
            .map(|(node, _)| node)
            .or(informed.leader.filter(lacks_report));
        let voters = informed.voters.clone();
        let takes_part = |node: &NodeId| survey.takes_part(*node);
        Some(Self {
            leader,
            live: voters.iter().copied().filter(takes_part).collect(),
            impaired: BTreeSet::new(),
            impaired_holders: 0,
            failed_leaders: BTreeSet::new(),
            needed: voters.len() / 2 + 1,
            learners: informed.learners.clone(),
            committed: members().map(|(_, raft)| raft.committed).max().unwrap_or(0),
            partitions: survey.partitions(leader).cloned().unwrap_or_default(),
            voters,
        })
    }

    /// Takes the nodes that `causes` impair out of the counts, and those that have stopped answering before gossip has
    /// detected it.
    pub(super) fn discount(&mut self, survey: &Survey, causes: &[HealthFinding]) {
        let mut not_leading = BTreeSet::new();
        for cause in causes {
            let Some(relations) = survey.relations(&cause.code) else {
                continue;
            };
            // Of the ends of cut links, the others still reach each other.
            let is_link = cause.kind() == Some(ProblemKind::MemberUnreachable);
            let nodes = cause.nodes.iter().take(if is_link { 1 } else { usize::MAX });
            let impairs = relations.impairs;
            self.impaired.extend(nodes.clone().filter(|_| impairs.voting()));
            not_leading.extend(nodes.copied().filter(|_| impairs.leading()));
        }
        let members = self.voters.iter().chain(self.partitions.nodes.keys());
        for node in members.copied() {
            let raft = survey.report(node).and_then(NodeReport::member);
            // Nothing is known of the state of a node behind a cut link.
            if !survey.takes_part(node) || survey.is_cut_off(node) {
                self.impaired.insert(node);
            }
            // A lease is renewed through the Raft leader.
            if !survey.takes_part(node) || raft.is_some_and(|raft| raft.no_quorum.is_some()) {
                not_leading.insert(node);
            }
        }
        self.discount_partitions(&not_leading);
    }

    fn discount_partitions(&mut self, not_leading: &BTreeSet<NodeId>) {
        let partitions = &mut self.partitions;
        let mut holders = 0;
        for (node, share) in &partitions.nodes {
            let is_counted = partitions.gone.contains(node);
            if share.led > 0 && (is_counted || not_leading.contains(node)) {
                self.failed_leaders.insert(*node);
            }
            if is_counted {
                continue;
            }
            if not_leading.contains(node) {
                partitions.leaderless = partitions
                    .leaderless
                    .saturating_add(share.led)
                    .min(partitions.total);
            }
            let is_holder = share.held > 0 && !partitions.out_of_sync.contains(node);
            holders += u64::from(is_holder && self.impaired.contains(node));
        }
        self.impaired_holders = holders;
    }

    /// Whether enough voters answer for a majority.
    pub(super) fn has_quorum(&self) -> bool {
        self.live.len() >= self.needed
    }

    /// Whether the node is a voter or a learner.
    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.learners.contains(&node)
    }
}
