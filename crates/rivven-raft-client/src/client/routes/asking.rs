//! Choice of the members that a client asks for the leader.

use std::time::Duration;

use rivven_types::NodeId;
use tokio::time::Instant;

use super::{Question, Routes, dial_backoff::Dial, question::Asked};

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
        let silence_timeout = self.silence_timeout();
        let route = self.route;
        let is_other = |node: &NodeId| route.is_none_or(|route| route.node != *node);
        let mut order: Vec<_> = self.members.iter().filter(|(node, _)| is_other(node)).collect();
        // A crowd spreads its handshakes over the members, and some of it meets the leader at once.
        if !self.queue.is_zero() {
            let first = self.lot.checked_rem(order.len() as u64).unwrap_or(0);
            order.rotate_left(usize::try_from(first).unwrap_or(0));
        }
        // Members that have failed come last, the least recently asked first.
        order.sort_by_key(|(_, member)| {
            (member.failure().is_some() || member.is_silent(now, silence_timeout)).then_some(member.asked)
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
            let is_silent = member.is_silent(now, silence_timeout);
            // The first call belongs to the dial attempt that has found the leader.
            if may_ask(self, leader) || (member.failure().is_none() && self.dial_backoff.has_dialled()) {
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
