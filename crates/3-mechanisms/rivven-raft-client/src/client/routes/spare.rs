//! Keeps a client connected to two members, so that no request waits for a handshake when the leader changes.
//!
//! A client of a *crowd* has a leader with so many clients that their handshakes take seconds. Such a client keeps a
//! connection to a second member, its *spare*. When the leader stops leading, the client sends its requests through the
//! spare at once. It dials the new leader, or a new spare, after a random pause in which no request waits.
//!
//! Until then the client has only one connection. It therefore asks that node to *stay*, which delays the node's
//! shutdown. Otherwise a rolling restart would overtake the handshakes.

use std::time::Duration;

use rivven_types::{NodeId, internal::SplitMix64};
use tokio::time::Instant;

use super::{
    Fitness, Member, Question, Route, Routes, Standing,
    question::Asked,
    upkeep::{MAX_RETRY_PAUSE, REVIEW_INTERVAL},
};

/// Time for which a client without a route dials nothing, while a spare waits for the next leader.
const ELECTION_TIME: Duration = Duration::from_secs(1);

impl Routes {
    /// Questions that are due although no request may wait. Call this at [`Self::next_upkeep`], and after each answer.
    pub(crate) fn upkeep(&mut self, now: Instant, is_connected: &dyn Fn(NodeId) -> bool) -> Vec<Question> {
        let is_review = self.upkeep.begin_review(now);
        // A scheduled dial is dropped unless the client still lacks a connection.
        let dial_at = self.upkeep.dial_at.take();
        if self.queue.is_zero() {
            return match is_review {
                true => self.review_relay(now, &|_| true),
                false => Vec::new(),
            };
        }
        self.note_lost_connections(now, is_connected);
        let Some(route) = self.route else {
            return match is_review {
                true => self.ask_spares_for_leader(now, is_connected),
                false => Vec::new(),
            };
        };
        // Thousands of clients use a relay for a few seconds. Their checks would cost more than their requests, so only a
        // client that has failed to reach the leader makes them.
        let mut questions = match is_review && self.upkeep.dials > 0 {
            true => self.review_relay(now, is_connected),
            false => Vec::new(),
        };
        let has_spare = self.spares().any(|node| node != route.node);
        let Some(wanted) = self.wanted_connection(route, has_spare, is_connected) else {
            self.upkeep.complete();
            return questions;
        };
        self.upkeep.dial_at = dial_at;
        questions.extend(self.dial_in_turn(route, wanted, now, is_connected));
        // The reviews of a crowd have random times, so these requests do not add to the load at a change of leader.
        if is_review && !has_spare {
            let node = route.node;
            let time = self.upkeep.begin_stay(now);
            questions.extend(time.map(|time| Question::Stay { node, time }));
        }
        questions
    }

    /// Time at which [`Self::upkeep`] has something to do.
    pub(crate) fn next_upkeep(&self, now: Instant) -> Instant {
        let review_at = self.upkeep.review_at.unwrap_or(now);
        self.upkeep
            .dial_at
            .map_or(review_at, |dial_at| dial_at.min(review_at))
    }

    /// Questions of a client without a route to its spares. Each answers as soon as a leader has confirmed its read.
    pub(super) fn ask_spares_for_leader(
        &mut self,
        now: Instant,
        is_connected: &dyn Fn(NodeId) -> bool,
    ) -> Vec<Question> {
        let mut spares: Vec<_> = self.spares().filter(|node| is_connected(*node)).collect();
        // The node that has just refused a request may be about to stop, so it is asked only if no other can help.
        let is_promising = |node: &NodeId| {
            let member = self.members.get(node);
            member.is_some_and(|member| {
                !member.cannot_relay && !matches!(member.standing, Standing::Unusable(_))
            })
        };
        if !self.is_spare_late(now) && spares.iter().any(is_promising) {
            spares.retain(is_promising);
        }
        let asked = spares.into_iter().map(|node| self.ask_relay(node, now));
        asked.flatten().collect()
    }

    /// Question to one spare about a `leader` whose answers are late. If that leader is gone, the spare answers as soon as
    /// there is a new one. Otherwise the questions of all clients share a few reads at the leader.
    pub(super) fn ask_spare_about(
        &mut self,
        leader: NodeId,
        now: Instant,
        is_connected: &dyn Fn(NodeId) -> bool,
    ) -> Vec<Question> {
        let spare = self.spares().find(|node| *node != leader && is_connected(*node));
        let pause = self.min_pause();
        Vec::from_iter(spare.and_then(|spare| self.ask_relay_after(spare, pause, now)))
    }

    /// Whether a spare is about to name the next leader, so that any other question would be wasted.
    pub(super) fn awaits_spare(&self, now: Instant) -> bool {
        self.spare_deadlines().any(|deadline| now < deadline)
    }

    fn is_spare_late(&self, now: Instant) -> bool {
        self.spare_deadlines().any(|deadline| now >= deadline)
    }

    /// Times by which the spares that have been asked for the next leader should answer.
    fn spare_deadlines(&self) -> impl Iterator<Item = Instant> {
        let spares = self.spares().filter_map(|node| self.members.get(&node));
        spares.filter_map(|spare| match spare.relay_asked {
            Asked::InFlight(since) if !spare.cannot_relay => {
                Some(since + self.pause_limit.pause(ELECTION_TIME))
            }
            Asked::InFlight(_) | Asked::Never | Asked::Ended(_) => None,
        })
    }

    /// Members that can take requests without a handshake. A client outside a crowd has none, because it dials at once.
    fn spares(&self) -> impl Iterator<Item = NodeId> {
        let is_spare = |member: &Member| !self.queue.is_zero() && member.fitness == Fitness::Proven;
        let spares = self.members.iter().filter(move |(_, member)| is_spare(member));
        spares.map(|(node, _)| *node)
    }

    fn note_lost_connections(&mut self, now: Instant, is_connected: &dyn Fn(NodeId) -> bool) {
        for (node, member) in &mut self.members {
            if member.fitness == Fitness::Proven && !is_connected(*node) {
                member.fitness = Fitness::Failed(now);
            }
        }
        if let Some(Route { node, .. }) = self.route.filter(|route| !is_connected(route.node)) {
            self.connection_lost(node);
        }
    }

    /// Member that the client should connect to next: the leader, or else a spare.
    fn wanted_connection(
        &self,
        route: Route,
        has_spare: bool,
        is_connected: &dyn Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        // A leader that the client could not reach must not keep it from getting a spare.
        if route.is_relayed() && (has_spare || self.upkeep.dials == 0) {
            return Some(route.leader);
        }
        if has_spare {
            return None;
        }
        // A connection that watches or calls have opened saves a handshake.
        let rank = |(node, member): (&NodeId, &Member)| {
            let needs_dial = !is_connected(*node) || matches!(member.standing, Standing::Unusable(_));
            (
                needs_dial,
                member.fitness,
                SplitMix64::new(self.lot, *node).bits(),
            )
        };
        let others = self.members.iter().filter(|(node, _)| **node != route.node);
        others.min_by_key(|other| rank(*other)).map(|(node, _)| *node)
    }

    /// Question that connects to `wanted`, if this client's random time has come.
    fn dial_in_turn(
        &mut self,
        route: Route,
        wanted: NodeId,
        now: Instant,
        is_connected: &dyn Fn(NodeId) -> bool,
    ) -> Option<Question> {
        let mut members = self.members.values();
        if members.any(|member| member.was_dialled && member.asked.is_in_flight()) {
            self.upkeep.dial_at = None;
            return None;
        }
        let max_retry_pause = match wanted == route.leader {
            true => REVIEW_INTERVAL,
            false => MAX_RETRY_PAUSE,
        };
        let needs_handshake = !is_connected(wanted);
        let queue = if needs_handshake {
            self.queue
        } else {
            Duration::ZERO
        };
        if !self.upkeep.begin_dial(queue, max_retry_pause, now) {
            return None;
        }
        let question = self.ask(wanted, now, Duration::ZERO)?;
        self.members.get_mut(&wanted)?.was_dialled = needs_handshake;
        Some(question)
    }

    /// Questions that keep a relayed route true: whether the relay still works, and whether the leader answers again.
    fn review_relay(&mut self, now: Instant, may_ask: &dyn Fn(NodeId) -> bool) -> Vec<Question> {
        let Some(Route { node, leader }) = self.route.filter(|route| route.is_relayed()) else {
            return Vec::new();
        };
        let nodes = [node, leader].into_iter().filter(|node| may_ask(*node));
        let mut questions: Vec<_> = nodes
            .filter_map(|node| self.ask(node, now, super::MAX_PAUSE))
            .collect();
        questions.extend(self.ask_relay(node, now));
        questions
    }
}

#[cfg(test)]
mod tests;
