//! Choice between the two histories that exist if old nodes return after a recovery.

use std::collections::BTreeMap;

use rivven_raft_proto::wire::{WireHistory, WireMembers};

use super::{Routes, Standing};

/// Cause and remedy for a node whose history is older than one that the client has used.
const EARLIER: &str = "has a history from before the recovery, and this client has used the recovered one; start the \
    recovered nodes, or restart this program to go back";

impl Routes {
    /// Leaves the current route for a later history, and replaces an answer from an earlier one.
    pub(super) fn check_history(&mut self, answer: WireMembers) -> WireMembers {
        // A node that has no state yet has no history either.
        let Some(history) = answer.history.filter(|_| !answer.nodes.is_empty()) else {
            return answer;
        };
        if history.refoundings < self.refoundings {
            return WireMembers {
                leader: None,
                nodes: BTreeMap::new(),
                cause: Some(EARLIER.into()),
                history: Some(WireHistory {
                    is_abandoned: true,
                    ..history
                }),
            };
        }
        if history.refoundings > self.refoundings && answer.leader.is_some() {
            (self.refoundings, self.route, self.last_round) = (history.refoundings, None, None);
            for member in self.members.values_mut() {
                member.standing = Standing::Unknown;
            }
        }
        answer
    }

    /// Cause and remedy if all members that answer have a history that was given up.
    pub(crate) fn abandonment(&self) -> Option<String> {
        let mut others = self.members.values().filter(|member| !member.is_abandoned);
        if others.any(|member| matches!(member.standing, Standing::Names(_) | Standing::Leaderless(_))) {
            return None;
        }
        let mut abandoned = self.members.values().filter(|member| member.is_abandoned);
        abandoned.find_map(|member| member.trouble().map(str::to_owned))
    }
}
