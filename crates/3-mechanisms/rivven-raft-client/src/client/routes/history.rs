//! Choice between two histories: after a recovery, or after nodes have founded a second cluster.

use std::collections::BTreeMap;

use crate::wire::{WireHistory, WireMembers};
use rivven_kv::Refusal;
use rivven_transport_rpc::CallError;
use rivven_types::{NodeId, codes};

use super::{Fitness, Routes, Standing};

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
                log_time_ms: None,
            };
        }
        if history.refoundings > self.refoundings && answer.leader.is_some() {
            (self.refoundings, self.route, self.last_round) = (history.refoundings, None, None);
            for member in self.members.values_mut() {
                member.standing = Standing::Unknown;
                member.fitness = Fitness::Untried;
            }
        }
        answer
    }

    /// Records if `error`, with which a question to `node` has failed, names another founding.
    pub(crate) fn note_foreign(&mut self, node: NodeId, error: &CallError) {
        if let (CallError::Rejected(rejection), Some(member)) = (error, self.members.get_mut(&node))
            && rejection.code == codes::OTHER_FOUNDING
        {
            member.is_foreign = true;
            member.standing = Standing::Unusable(rejection.message.clone());
        }
    }

    /// Code, cause and remedy if all members that answer have a history that was given up, or another founding.
    pub(crate) fn abandonment(&self) -> Option<Refusal> {
        let mut others = self.members.values().filter(|member| !member.is_abandoned);
        if others.any(|member| matches!(member.standing, Standing::Names(_) | Standing::Leaderless(_))) {
            return None;
        }
        self.members.values().find_map(|member| {
            let recovered = member.is_abandoned.then_some(codes::CLUSTER_RECOVERED);
            let code = recovered.or(member.is_foreign.then_some(codes::OTHER_FOUNDING))?;
            Some(Refusal::new(code, member.failure()?))
        })
    }
}
