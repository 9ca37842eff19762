//! Refill of a log that has lost acknowledged entries: keeps its node out of elections until it has them again.
//!
//! Raft elects only leaders that have all committed entries because a voter refuses candidates whose log ends before
//! its own (Raft, section 5.4.1). After a loss the node therefore compares with a *floor*: a log id from which on a log
//! has every committed entry that the node has lost. It votes for no candidate below the floor, and does not stand for
//! election. The refill ends when its own log has reached the floor.
//!
//! The vote survives the loss, so the node knows its last term. Each of these is a floor, and the lowest counts:
//!
//! - The start of the next term, whose leader was elected without the help of the short log.
//! - The end of the log of a leader of the last term or a later one.
//! - The end of the longest log of the other voters, if all of them answer. Two voters need this, because neither can
//!   be elected without the other.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard},
};

use openraft::RaftState;
use rivven_transport_rpc::methods;
use rivven_types::{NodeId, internal::lock};
use serde::{Deserialize, Serialize};

use crate::{
    types::{LogId, TypeConfig, Vote, log_id},
    wire::{WireLogId, WireVote},
};

methods! {
    /// Request for the end of a node's log; `None` if that log is empty or being refilled.
    pub(crate) AskLogEnd = 0x0122, "raft.log-end", Control, 16 => 64 << 10, () => Option<LogEnd>;
}

/// Vote, last entry and voters of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LogEnd {
    vote: WireVote,
    last: WireLogId,
    /// Voters; two sets during a change of the membership.
    configs: Vec<BTreeSet<NodeId>>,
}

impl LogEnd {
    /// Reads the state of a core; `None` if its log is empty.
    pub(crate) fn of(state: &RaftState<TypeConfig>) -> Option<Self> {
        let membership = state.membership_state.effective().membership();
        Some(Self {
            vote: (*state.vote_ref()).into(),
            last: state.log_ids.last().copied()?.into(),
            configs: membership.get_joint_config().clone(),
        })
    }

    pub(crate) fn last(&self) -> LogId {
        self.last.into()
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.configs.iter().flatten().copied()
    }
}

/// Lowest floor that follows from the answers of other nodes, for `node_id`, whose last term before the loss was
/// `term`.
pub(crate) fn floor_from(node_id: NodeId, term: u64, ends: &BTreeMap<NodeId, LogEnd>) -> Option<LogId> {
    let leaders = ends.iter().filter(|(node, end)| {
        let vote = Vote::from(end.vote);
        vote.committed && vote.leader_id.voted_for == **node && vote.leader_id.term >= term
    });
    let have_answered = |voters: &BTreeSet<NodeId>| {
        let mut others = voters.iter().filter(|voter| **voter != node_id).peekable();
        others.peek().is_some() && others.all(|voter| ends.contains_key(voter))
    };
    let longest = ends.values().max_by_key(|end| end.last());
    let longest = longest.filter(|end| !end.configs.is_empty() && end.configs.iter().all(have_answered));
    leaders.map(|(_, end)| end).chain(longest).map(LogEnd::last).min()
}

/// State of the refill of one core.
#[derive(Debug)]
pub(crate) struct Refill {
    /// Term of the vote when the core started; not below the last term before the loss.
    pub(crate) term: u64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// `None` if the log is complete.
    floor: Option<LogId>,
    /// Committed entry that another voter has named, and that the log lacks.
    lacked: Option<LogId>,
    /// True if the core would stand for elections with a complete log.
    wants_elections: bool,
    /// Last candidate that was refused. An empty log does not know of it otherwise.
    refused: Option<NodeId>,
}

impl State {
    const fn may_stand(&self) -> bool {
        self.wants_elections && self.floor.is_none() && self.lacked.is_none()
    }
}

impl Refill {
    /// Creates the state for a complete log, or for an incomplete one whose vote has `term`.
    pub(crate) fn new(incomplete_at_term: Option<u64>) -> Self {
        let state = State {
            floor: incomplete_at_term.map(|term| log_id(term.saturating_add(1), 0)),
            ..State::default()
        };
        Self {
            term: incomplete_at_term.unwrap_or_default(),
            state: Mutex::new(state),
        }
    }

    pub(crate) fn is_active(&self) -> bool {
        self.state().floor.is_some()
    }

    /// Returns whether a log that ends with `last` has every committed entry that this node may have lost.
    pub(crate) fn is_covered_by(&self, last: Option<LogId>) -> bool {
        last >= self.state().floor
    }

    /// Returns whether the core may decide about a candidate whose log ends with `last`.
    pub(crate) fn admits(&self, candidate: NodeId, last: Option<LogId>) -> bool {
        let is_covered = self.is_covered_by(last);
        if !is_covered {
            self.state().refused = Some(candidate);
        }
        is_covered && last >= self.lacked()
    }

    pub(crate) fn lacked(&self) -> Option<LogId> {
        self.state().lacked
    }

    /// Records the committed entry that the log lacks, and tells `enable` whether elections may take place.
    pub(crate) fn set_lacked(&self, lacked: Option<LogId>, enable: impl FnOnce(bool)) {
        let mut state = self.state();
        state.lacked = lacked;
        enable(state.may_stand());
    }

    pub(crate) fn refused(&self) -> Option<NodeId> {
        self.state().refused
    }

    pub(crate) fn lower_floor(&self, to: LogId) {
        let mut state = self.state();
        state.floor = state.floor.map(|floor| floor.min(to));
    }

    /// Records whether elections are wanted, and tells `enable` whether they may take place.
    pub(crate) fn want_elections(&self, wanted: bool, enable: impl FnOnce(bool)) {
        let mut state = self.state();
        state.wants_elections = wanted;
        enable(state.may_stand());
    }

    /// Ends the refill, and tells `enable` whether elections may take place.
    pub(crate) fn end(&self, enable: impl FnOnce(bool)) {
        let mut state = self.state();
        state.floor = None;
        enable(state.may_stand());
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // No critical section can leave the value inconsistent.
        lock(&self.state)
    }
}
