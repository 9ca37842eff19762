//! [`Verdict`]: a replica's conclusion about its own data. The replica compares the hashes that all replicas have
//! computed at the same log entry.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use rivven_cluster::NodeId;

use crate::{
    local::Reports,
    state::planted::is_planted,
    wire::{Digest, Report},
};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// No replica differs from this replica, or a majority agrees with this replica.
    Agreed,
    /// The listed nodes form a majority, and their data differs from the data of this replica.
    Outvoted(Vec<NodeId>),
    /// The data of the listed nodes differs from the data of this replica, and no majority of the replicas agrees on
    /// the same data.
    Disputed(Vec<NodeId>),
    /// The listed nodes have the same data as this replica, but have returned different answers to commands.
    OtherAnswers(Vec<NodeId>),
}

/// Hashes of the replicas that have answered in one comparison of their data. The hashes act as votes on which data is
/// correct.
///
/// Votes are counted per *witness*: a replica that has computed its data itself. A replica that has copied its data has
/// every fault of its source. The copy and its source therefore count as one witness, until a comparison confirms that
/// the copy is correct.
///
/// To outvote a replica, the witnesses that agree with each other must make up a majority of the Raft voters. There
/// must also be at least two such witnesses.
pub(super) struct Poll {
    pub(super) me: NodeId,
    /// Hashes by node, including this node.
    pub(super) digests: BTreeMap<NodeId, Digest>,
    pub(super) voters: BTreeSet<NodeId>,
    /// All members of the cluster. This includes members outside the state's Raft group, because they too may hold data
    /// of the state.
    pub(super) members: BTreeSet<NodeId>,
    /// For each replica whose data is a copy, the node that the data came from. A replica has no entry once a
    /// comparison of hashes has confirmed that its copy is correct.
    pub(super) sources: BTreeMap<NodeId, NodeId>,
}

impl Poll {
    pub(super) fn judge(&self, own: Digest) -> Verdict {
        let others = self.nodes(|digest| digest.state != own.state);
        if !others.is_empty() && !self.is_majority(&self.side(own.state)) {
            let majority = self.sides().find(|side| self.is_majority(side));
            return majority.map_or(Verdict::Disputed(others), Verdict::Outvoted);
        }
        let others = self.nodes(|digest| {
            let answers = digest.answers.zip(own.answers);
            digest.state == own.state && answers.is_some_and(|(one, other)| one != other)
        });
        match others.is_empty() || self.is_majority(&self.nodes(|digest| digest.answers == own.answers)) {
            true => Verdict::Agreed,
            false => Verdict::OtherAnswers(others),
        }
    }

    /// Chooses the data that all replicas must adopt during an upgrade, and returns the nodes that have it. Returns
    /// `None` if this replica is one of those nodes, and so needs no copy.
    ///
    /// Each node converts its data to the new version at a different point in the log, so the results may differ. All
    /// results are valid, but the replicas must agree on one before the upgrade can complete.
    ///
    /// Nodes with equal data form a *side*. The side with the most voters wins. In a tie, the side that contains the
    /// lowest node id wins. Copying only enlarges the winning side, so later comparisons choose the same side, unless a
    /// fault occurs in between.
    pub(super) fn side_to_copy(&self) -> Option<Vec<NodeId>> {
        let rank = |side: &Vec<NodeId>| {
            let voters = side.iter().filter(|node| self.voters.contains(node)).count();
            (voters, Reverse(side.first().copied()))
        };
        let chosen = self.sides().max_by_key(rank);
        chosen.filter(|side| !side.contains(&self.me))
    }

    /// Whether this comparison of hashes confirms the data that this replica has copied from another node, its source.
    /// Until the copy is confirmed, this replica and its source count as one vote.
    ///
    /// The copy is confirmed in either of two cases:
    ///
    /// - Another replica has the same hash, and is neither the source nor an unconfirmed copy of the source.
    /// - All members have the same hash. No replica can then be outvoted, so it is safe to give the copy its own vote.
    pub(super) fn confirms(&self, own: Digest) -> bool {
        let side = self.side(own.state);
        let has_other_witness = side
            .iter()
            .any(|node| self.witness(*node) != self.witness(self.me));
        let has_any_other = side.len() > 1 && is_planted("state-source-confirms-copy");
        let all_agree = |nodes: &BTreeSet<NodeId>| nodes.iter().all(|node| side.contains(node));
        let is_unanimous =
            all_agree(&self.voters) && (all_agree(&self.members) || is_planted("state-voters-confirm-copy"));
        has_other_witness || has_any_other || is_unanimous
    }

    fn witness(&self, node: NodeId) -> NodeId {
        let source = self
            .sources
            .get(&node)
            .filter(|_| !is_planted("state-copy-is-witness"));
        source.copied().unwrap_or(node)
    }

    fn is_majority(&self, nodes: &[NodeId]) -> bool {
        let voters = nodes.iter().filter(|node| self.voters.contains(node));
        let witnesses: BTreeSet<NodeId> = voters.map(|node| self.witness(*node)).collect();
        // A majority also needs at least two replicas, voters or learners, that have computed the same data
        // independently. This matters if disk losses have left the group with a single voter. That voter must not
        // outvote a learner on its own, because the learner's data is just as trustworthy.
        let with_learners: BTreeSet<NodeId> = nodes.iter().map(|node| self.witness(*node)).collect();
        let is_seconded = with_learners.len() > 1 || is_planted("state-one-witness-outvotes");
        (witnesses.len() > self.voters.len() / 2 && is_seconded) || is_planted("state-any-side-is-majority")
    }

    fn sides(&self) -> impl Iterator<Item = Vec<NodeId>> {
        self.digests.values().map(|digest| self.side(digest.state))
    }

    /// Nodes whose state has the hash `state`.
    fn side(&self, state: u64) -> Vec<NodeId> {
        self.nodes(|digest| digest.state == state)
    }

    fn nodes(&self, is_like: impl Fn(&Digest) -> bool) -> Vec<NodeId> {
        let like = self.digests.iter().filter(|(_, digest)| is_like(digest));
        like.map(|(node, _)| *node).collect()
    }
}

/// Whether the hash of the replica that sent `report` may be compared with this node's hash. All of these must hold:
///
/// - The replica runs the program `version`.
/// - It belongs to the Raft group `generation`.
/// - It is applying commands. If `is_alignment` is set, it is enough that the replica has not stopped.
///
/// `is_alignment` is set during an upgrade, when the comparison chooses the data that all replicas must copy. A fast
/// replica may already be copying, and so not be applying commands. Its hash must still count, so that slower replicas
/// see the same hashes and choose the same data.
pub(super) fn is_comparable(report: &Report, version: u32, generation: u64, is_alignment: bool) -> bool {
    let takes_part = report.index.is_some() || (is_alignment && !report.is_stopped);
    (report.version, report.generation) == (version, generation) && takes_part
}

/// Extracts from `reports` the hashes of each node for the comparison `id`.
pub(super) fn digests_at(reports: &Reports, id: u64) -> BTreeMap<NodeId, Digest> {
    let digests = reports
        .iter()
        .filter_map(|(node, report)| Some((*node, *report.digests.iter().find(|digest| digest.id == id)?)));
    digests.collect()
}

#[cfg(test)]
mod tests {
    use super::{Verdict::*, *};

    /// Poll of node 1 with the state and the answers of nodes 1 to 4, of which the last is a learner.
    fn poll(hashes: &[(u64, u64)], sources: &[(NodeId, NodeId)]) -> (Poll, Digest) {
        let digest = |&(state, answers)| Digest {
            id: 1,
            state,
            answers: Some(answers),
        };
        let poll = Poll {
            me: 1,
            digests: (1..).zip(hashes.iter().map(digest)).collect(),
            voters: [1, 2, 3].into(),
            members: [1, 2, 3, 4].into(),
            sources: sources.iter().copied().collect(),
        };
        (poll, digest(&hashes[0]))
    }

    #[test]
    fn only_a_majority_of_the_voters_outvotes_a_replica() {
        for (hashes, expected) in [
            (&[(7, 0), (7, 0), (7, 0)][..], Agreed),
            (&[(7, 0), (7, 0), (8, 0)], Agreed),
            (&[(8, 0), (7, 0), (7, 0)], Outvoted(vec![2, 3])),
            (&[(8, 0), (7, 0)], Disputed(vec![2])),
            (&[(8, 0), (7, 0), (9, 0), (7, 0)], Disputed(vec![2, 3, 4])),
            (&[(7, 1), (7, 0), (7, 0)], OtherAnswers(vec![2, 3])),
            (&[(7, 1), (7, 1), (7, 0)], Agreed),
        ] {
            let (poll, own) = poll(hashes, &[]);
            assert_eq!(poll.judge(own), expected, "{hashes:?}");
        }
    }

    #[test]
    fn during_an_upgrade_the_hash_of_a_replica_that_copies_counts_but_not_that_of_a_stopped_one() {
        let copies = Report::default();
        let stopped = Report {
            is_stopped: true,
            ..Report::default()
        };
        assert!(is_comparable(&copies, 0, 0, true));
        assert!(!is_comparable(&copies, 0, 0, false));
        assert!(!is_comparable(&stopped, 0, 0, true));
    }

    #[test]
    fn copies_of_one_source_are_one_witness_until_another_agrees() {
        for sources in [&[(3, 2)][..], &[(2, 4), (3, 4)]] {
            let (poll, own) = poll(&[(8, 0), (7, 0), (7, 0)], sources);
            assert_eq!(poll.judge(own), Disputed(vec![2, 3]));
        }
        for (hashes, expected) in [
            (&[(7, 0), (7, 0)][..], false),
            (&[(7, 0), (7, 0), (8, 0)], false),
            (&[(7, 0), (7, 0), (8, 0), (7, 0)], true),
        ] {
            let (poll, own) = poll(hashes, &[(1, 2), (3, 2)]);
            assert_eq!(poll.confirms(own), expected, "{hashes:?}");
        }
    }

    #[test]
    fn copies_of_one_source_are_confirmed_only_if_all_members_agree() {
        for (hashes, expected) in [
            (&[(7, 0), (7, 0), (7, 0)][..], false),
            (&[(7, 0), (7, 0), (7, 0), (8, 0)], false),
            (&[(7, 0), (7, 0), (7, 0), (7, 0)], true),
        ] {
            let (poll, own) = poll(hashes, &[(1, 2), (3, 2), (4, 2)]);
            assert_eq!(poll.confirms(own), expected, "{hashes:?}");
        }
    }

    #[test]
    fn a_single_voter_outvotes_a_learner_only_with_a_second_witness() {
        for (hashes, expected) in [
            (&[(8, 0), (7, 0)][..], Disputed(vec![2])),
            (&[(8, 0), (7, 0), (7, 0)], Outvoted(vec![2, 3])),
        ] {
            let (mut poll, own) = poll(hashes, &[]);
            poll.voters = [2].into();
            assert_eq!(poll.judge(own), expected, "{hashes:?}");
        }
    }

    #[test]
    fn before_an_upgrade_all_replicas_choose_one_side() {
        for (hashes, expected) in [
            (&[(7, 0), (8, 0), (9, 0), (9, 0)][..], None),
            (&[(7, 0), (8, 0), (8, 0)], Some(vec![2, 3])),
        ] {
            let (mut poll, _) = poll(hashes, &[(3, 2)]);
            assert_eq!(poll.side_to_copy(), expected, "{hashes:?}");
            poll.me = 3;
            assert_eq!(poll.side_to_copy().is_none(), expected.is_some(), "{hashes:?}");
        }
    }
}
