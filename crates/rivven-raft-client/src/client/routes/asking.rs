//! Choice of the members that a client asks for the leader.

use std::time::Duration;

use rivven_types::NodeId;
use tokio::time::Instant;

use super::{Question, Routes, question::Asked, turns::Dial};

/// Number of members asked in one round, besides the leaders that they name.
const ASKED_PER_ROUND: usize = 8;

impl Routes {
    /// Asks the leaders that members name, and the most promising members. The node in use is left out.
    pub(super) fn ask_members(
        &mut self,
        now: Instant,
        pause: Duration,
        mut dial: Dial,
        is_connected: &dyn Fn(NodeId) -> bool,
    ) -> Vec<Question> {
        let pause = pause.max(self.min_pause());
        let patience = self.patience();
        let route = self.route;
        let is_other = |node: &NodeId| route.is_none_or(|route| route.node != *node);
        let mut order: Vec<_> = self.members.iter().filter(|(node, _)| is_other(node)).collect();
        // Members with trouble come last, and take turns.
        order.sort_by_key(|(_, member)| {
            (member.trouble().is_some() || member.is_silent(now, patience)).then_some(member.asked)
        });
        let chosen = order.into_iter().take(ASKED_PER_ROUND);
        let chosen: Vec<_> = chosen.map(|(node, member)| (*node, member.named())).collect();
        let mut may_ask = |routes: &Self, node| {
            let is_idle = routes
                .members
                .get(&node)
                .is_some_and(|member| member.asked != Asked::InFlight);
            is_idle && (is_connected(node) || dial.take_member())
        };
        let mut questions = Vec::new();
        for &(node, named) in &chosen {
            let Some(leader) = named.filter(|named| route.is_none_or(|route| route.leader != *named)) else {
                continue;
            };
            let Some(member) = self.members.get(&leader) else {
                continue;
            };
            let is_silent = member.is_silent(now, patience);
            // The first attempt continues the turn that has found the leader.
            if may_ask(self, leader) || (member.trouble().is_none() && self.turns.had_one()) {
                questions.extend(self.ask(leader, now, pause));
            }
            if is_silent {
                questions.extend(self.ask_relay(node, now));
            }
        }
        for (node, _) in chosen {
            if may_ask(self, node) {
                questions.extend(self.ask(node, now, pause));
            }
        }
        questions
    }
}
