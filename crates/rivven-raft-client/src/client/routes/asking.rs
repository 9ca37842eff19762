//! Chooses the members that a client asks which node is the leader.

use std::time::Duration;

use rivven_types::NodeId;
use tokio::time::Instant;

use super::{Question, Routes, dial_backoff::Dial, question::Asked};

/// Maximum number of members that a client asks for the leader in one round. The nodes that these members have named as
/// leader are asked in addition.
const ASKED_PER_ROUND: usize = 8;

impl Routes {
    /// Returns one round of questions about who leads. They go to the nodes that members have named as leader, and to
    /// the members that are most likely to answer. The node that the client currently uses is not asked.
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
        // If the last leader had many clients, each client starts at a random member. This spreads their handshakes
        // over the members, and some of the clients reach the leader at the first try.
        if !self.queue.is_zero() {
            let first = self.lot.checked_rem(order.len() as u64).unwrap_or(0);
            order.rotate_left(usize::try_from(first).unwrap_or(0));
        }
        // Members that have failed or are silent come last. Among them, the least recently asked member comes first.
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
            // The first call to a named leader needs no dial attempt of its own. It counts as part of the attempt that
            // reached the member which named this leader.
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
