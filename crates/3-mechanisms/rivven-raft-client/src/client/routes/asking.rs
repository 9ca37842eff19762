//! Chooses the members that a client asks which node is the leader.

use std::time::Duration;

use rivven_types::NodeId;
use tokio::time::Instant;

use super::{Member, Question, Routes, dial_backoff::Dial, question::Asked};

/// Maximum number of members that a client asks for the leader in one round. In addition, the client asks any node that
/// one of these members has named as leader in an earlier answer.
const ASKED_PER_ROUND: usize = 8;

impl Routes {
    /// Returns the requests for one round of the search for the leader. The client asks each node that a member has
    /// named as leader, and the members that are most likely to answer. It does not ask the node that it currently
    /// uses.
    pub(super) fn ask_members(
        &mut self,
        now: Instant,
        pause: Duration,
        mut dial: Dial,
        is_connected: &dyn Fn(NodeId) -> bool,
    ) -> Vec<Question> {
        let pause = self.pause_limit.pause(pause).max(self.min_pause());
        let silence_timeout = self.silence_timeout();
        let route = self.route;
        let is_other = |node: &NodeId| route.is_none_or(|route| route.node != *node);
        let is_suspect =
            |member: &Member| member.failure().is_some() || member.is_silent(now, silence_timeout);
        let mut order: Vec<_> = self.members.iter().filter(|(node, _)| is_other(node)).collect();
        // Ask failed and silent members last. Within that group, begin with the member that was asked longest ago.
        order.sort_by_key(|(_, member)| is_suspect(member).then_some(member.asked));
        // If the last leader had many clients, each client starts its search at a random healthy member. This spreads
        // the clients' handshakes over the members. Some clients also happen to reach the new leader at the first try.
        let healthy = order.partition_point(|(_, member)| !is_suspect(member));
        if !self.queue.is_zero()
            && let Some(first) = self.lot.checked_rem(healthy as u64)
        {
            let first = usize::try_from(first).unwrap_or(0);
            order.split_at_mut(healthy).0.rotate_left(first);
        }
        let chosen = order.into_iter().take(ASKED_PER_ROUND);
        let chosen: Vec<_> = chosen.map(|(node, member)| (*node, member.named())).collect();
        let mut may_ask = |routes: &Self, node| {
            let is_idle = routes
                .members
                .get(&node)
                .is_some_and(|member| !member.asked.is_in_flight());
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
            // A member has reported `leader` as the leader. If the client has already waited out the dial backoff once
            // in this search, it contacts `leader` without a second wait. This shortcut does not apply if `leader` has
            // failed a question in this search. An earlier failure says nothing, because the node may have restarted.
            let has_just_failed = member.failure().is_some()
                && matches!(member.asked, Asked::Ended(at) if self.dial_backoff.includes(at));
            if may_ask(self, leader) || (!has_just_failed && self.dial_backoff.has_dialled()) {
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
