//! Choice of the node that a client sends its requests to, and of the questions that find it. Sends nothing itself.
//!
//! A node counts as the leader only on its own word. A follower serves as a relay only after it has proven that it
//! reaches the leader and applies its entries. A client that has seen a recovered cluster serve uses no node of an
//! earlier history.

mod asking;
mod dial_backoff;
mod explain;
mod follower;
mod history;
mod leader_check;
mod member;
mod question;
mod seeds;
mod spare;
#[cfg(test)]
mod tests;
mod upkeep;
mod waits;

use std::{collections::BTreeMap, time::Duration};

use crate::wire::WireMembers;
use rivven_transport_rpc::{CallError, internal::PauseLimit};
use rivven_types::{NodeId, PeerAddr};
use tokio::time::Instant;

use self::{
    dial_backoff::{Dial, DialBackoff},
    leader_check::{Due, LeaderCheck},
    member::{Fitness, Member, Standing},
    question::Asked,
    seeds::Seeds,
    upkeep::Upkeep,
};

pub(super) use self::question::{MIN_PAUSE, Question};

/// Maximum number of members that a client remembers. A cluster has far fewer, so this only bounds the client's memory.
const MAX_MEMBERS: usize = 10_000;

/// Longest pause between two questions to a member during a search.
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// Pause after a follower has failed to reach the leader.
const RELAY_PAUSE: Duration = Duration::from_millis(500);

/// Pause after a follower has proven that it reaches the leader, before it is asked again.
const PROVEN_RELAY_PAUSE: Duration = Duration::from_millis(50);

/// Time without a waiting request after which a search has ended, and its answers no longer count.
const SEARCH_IDLE: Duration = Duration::from_secs(2);

/// Node that takes a request, and the leader behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Route {
    pub(super) node: NodeId,
    pub(super) leader: NodeId,
}

impl Route {
    const fn to(node: NodeId) -> Self {
        Self { node, leader: node }
    }

    /// Whether the node is a follower that passes requests on.
    pub(super) const fn is_relayed(self) -> bool {
        self.node != self.leader
    }
}

/// Kind of node that can answer a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    /// The leader, or a relay.
    Leader,
    /// A member that receives changes.
    Changes,
    /// Any member.
    Member,
}

/// Log time that the group has reached.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogTime {
    pub(crate) ms: u64,
    /// Time at which a node has told it.
    pub(crate) heard: Instant,
}

/// Time in which requests wait for a route.
#[derive(Clone, Copy, Debug)]
struct Search {
    since: Instant,
    last: Instant,
}

/// Members and seeds that a client knows, with their latest answers.
#[derive(Debug, Default)]
pub(super) struct Routes {
    route: Option<Route>,
    leader_check: LeaderCheck,
    members: BTreeMap<NodeId, Member>,
    seeds: Seeds,
    dial_backoff: DialBackoff,
    upkeep: Upkeep,
    /// Random number of this client.
    lot: u64,
    search: Option<Search>,
    /// Time of the last round of questions; `None` once an answer has changed something.
    last_round: Option<Instant>,
    /// Whether any member has ever named a leader. Until then the known members may be those of a long outdated node.
    has_seen_leader: bool,
    /// Most restores and recoveries in the history of a member that has named a leader.
    refoundings: u64,
    /// Log time in the latest answer that has named a leader. `None` if the group has no named sessions.
    pub(super) log_time: Option<LogTime>,
    /// Shortest round trip to any member.
    round_trip: Option<Duration>,
    /// Time that the last leader may need if all its clients call at once.
    queue: Duration,
    /// Time at which a node has last announced `queue`.
    queue_noted: Option<Instant>,
    /// Limit that the leases of this client set for its pauses.
    pause_limit: PauseLimit,
    /// Latest refusal of the client's certificate as revoked.
    pub(super) revoked: Option<(Instant, String)>,
}

impl Routes {
    /// `lot` is a random number of this client.
    pub(super) fn new(seeds: &[PeerAddr], lot: u64) -> Self {
        Self {
            dial_backoff: DialBackoff::new(lot),
            upkeep: Upkeep::new(lot),
            lot,
            seeds: Seeds::new(seeds),
            ..Self::default()
        }
    }

    /// Keeps every pause within `pause_limit`.
    pub(super) fn with_pause_limit(self, pause_limit: PauseLimit) -> Self {
        Self { pause_limit, ..self }
    }

    /// Questions that are due while a request waits for a route, or for the answer of the leader.
    pub(super) fn questions(&mut self, now: Instant, is_connected: &dyn Fn(NodeId) -> bool) -> Vec<Question> {
        if self.last_round.is_some_and(|last| now < last + MIN_PAUSE / 2) {
            return Vec::new();
        }
        self.leave_silent_leader(now);
        self.last_round = Some(now);
        let mut questions = match self.route {
            None => self.ask_spares_for_leader(now, is_connected),
            Some(route) if !route.is_relayed() && self.leader_check.is_late(self.late_after(), now) => {
                self.ask_spare_about(route.leader, now, is_connected)
            }
            Some(_) => Vec::new(),
        };
        if !self.awaits_spare(now) {
            questions.extend(self.search_questions(now, is_connected));
        }
        questions
    }

    /// Ends the route to a leader whose silence endangers a lease, so that further requests find a relay. Over TCP, the
    /// connection itself ends only seconds later. Requests that were sent already keep waiting.
    fn leave_silent_leader(&mut self, now: Instant) {
        let longest_silence = self.pause_limit.pause(Duration::MAX);
        if let Some(Route { node, .. }) = self.route.filter(|route| !route.is_relayed())
            && self.leader_check.is_silent_for(longest_silence, now)
        {
            self.unanswered(node, format!("node {node} does not answer"), now);
        }
    }

    /// Questions to the leader, and to members and seeds that may need a handshake.
    fn search_questions(&mut self, now: Instant, is_connected: &dyn Fn(NodeId) -> bool) -> Vec<Question> {
        let pause = match (self.route, self.leader_check.due(self.answer_timeout(), now)) {
            (None, _) => (self.continue_search(now) / 16).clamp(MIN_PAUSE, MAX_PAUSE),
            (Some(route), _) if route.is_relayed() => MAX_PAUSE,
            (Some(_), Due::Nothing { .. }) => return Vec::new(),
            (Some(Route { node, .. }), Due::AskLeader) => {
                return Vec::from_iter(self.leader_check.ask(now).then_some(Question::StillLeads(node)));
            }
            (Some(_), Due::AskOthers { pause }) => pause,
        };
        // In a crowd, a slow handshake or a slow first answer means a busy node. Dialling another would add to the load.
        let sole_dial_time = self.sole_dial_time();
        let longest_wait = self.pause_limit.handshake_wait(Duration::MAX);
        let is_dialled = |(node, member): (&NodeId, &Member)| match member.asked {
            Asked::InFlight(since) if is_connected(*node) => member.was_dialled && now - since < longest_wait,
            Asked::InFlight(since) => now < since + sole_dial_time,
            Asked::Never | Asked::Ended(_) => false,
        };
        let dial = match self.dial_backoff.has_dialled() && self.members.iter().any(is_dialled) {
            true => Dial::Nothing,
            false => self.dial_backoff.take(self.queue, &self.pause_limit, now),
        };
        let mut questions = self.ask_members(now, pause, dial, is_connected);
        for question in &questions {
            if let Question::Leader(node) = question
                && let Some(member) = self.members.get_mut(node)
            {
                member.was_dialled = !is_connected(*node);
            }
        }
        if let (Some(search), None, Dial::Seeds | Dial::All) = (self.search, self.route, dial) {
            let searched = now - search.since;
            questions.extend(
                self.seeds
                    .questions(now, searched, self.has_seen_leader, &self.pause_limit),
            );
        }
        questions
    }

    /// Records that `node` has answered a request as the leader.
    pub(super) fn served(&mut self, node: NodeId, took: Duration, now: Instant) {
        if self.route == Some(Route::to(node)) {
            self.leader_check.served(took, now);
            self.dial_backoff.end();
        }
    }

    /// Records the end of [`Question::StillLeads`], with the leader that `node` names. A missing answer is no failure,
    /// because it may wait behind large requests.
    pub(super) fn leader_check_ended(&mut self, node: NodeId, leader: Option<NodeId>, now: Instant) {
        if self.route == Some(Route::to(node)) {
            self.leader_check.asked(leader == Some(node), now);
            if leader == Some(node) {
                self.dial_backoff.end();
            }
        }
    }

    /// Question to `node`, unless one is in flight or has ended less than `pause` ago.
    pub(super) fn ask(&mut self, node: NodeId, now: Instant, pause: Duration) -> Option<Question> {
        let member = self.members.get_mut(&node)?;
        member.asked.begin(now, pause).then(|| {
            member.was_dialled = false;
            member.silent_since.get_or_insert(now);
            Question::Leader(node)
        })
    }

    /// Adds members. Returns the addresses that are new. Known ones are replaced only if `are_current`.
    pub(super) fn learn(
        &mut self,
        nodes: BTreeMap<NodeId, PeerAddr>,
        are_current: bool,
    ) -> Vec<(NodeId, PeerAddr)> {
        let is_new = |(node, addr): &(NodeId, PeerAddr)| {
            let known = self.add(*node).map(|member| &mut member.addr);
            let outdated =
                known.filter(|known| known.as_ref().is_none_or(|known| are_current && known != addr));
            outdated.map(|known| *known = Some(addr.clone())).is_some()
        };
        nodes.into_iter().filter(is_new).collect()
    }

    /// Records the nodes that have answered at a seed.
    pub(super) fn seed_answered(
        &mut self,
        addr: &PeerAddr,
        found: &Result<Vec<NodeId>, CallError>,
        now: Instant,
    ) {
        self.seeds.answered(addr, &found.clone().map(drop), now);
        for node in found.iter().flatten() {
            self.add(*node);
        }
        self.last_round = None;
    }

    /// Records the answer to [`Question::Leader`], which took one `round_trip`. Returns the addresses that are new.
    pub(super) fn answered(
        &mut self,
        node: NodeId,
        answer: WireMembers,
        round_trip: Duration,
        now: Instant,
    ) -> Vec<(NodeId, PeerAddr)> {
        self.round_trip = Some(self.round_trip.map_or(round_trip, |known| known.min(round_trip)));
        let WireMembers {
            leader,
            nodes,
            cause,
            history,
            log_time_ms,
        } = self.check_history(answer);
        if leader.is_some() {
            self.log_time = log_time_ms.map(|ms| LogTime { ms, heard: now });
        }
        self.has_seen_leader |= leader.is_some();
        if leader == Some(node) {
            self.members.retain(|known, _| nodes.contains_key(known));
        }
        let cause = || format!("node {node} {}", cause.as_deref().unwrap_or("knows no leader"));
        let standing = match leader {
            Some(leader) => Standing::Names(leader),
            None if nodes.is_empty() => Standing::Unusable(cause()),
            None => Standing::Leaderless(cause()),
        };
        if let Some(member) = self.add(node) {
            (member.asked, member.silent_since) = (Asked::Ended(now), None);
            member.is_foreign = false;
            member.is_abandoned = history.is_some_and(|history| history.is_abandoned);
            member.cannot_relay &= member.fitness == Fitness::Proven;
            member.fitness = match member.is_abandoned || nodes.is_empty() {
                true => Fitness::Failed(now),
                false => Fitness::Proven,
            };
        }
        let before = self.route;
        self.set(node, standing);
        if self.route != before {
            self.served(node, round_trip, now);
        }
        self.learn(nodes, leader.is_some())
    }

    /// Records that [`Question::Leader`] has failed.
    pub(super) fn unanswered(&mut self, node: NodeId, cause: String, now: Instant) {
        if let Some(member) = self.members.get_mut(&node) {
            (member.asked, member.is_abandoned) = (Asked::Ended(now), false);
            member.is_foreign = false;
            member.fitness = Fitness::Failed(now);
        }
        self.failed(node, cause);
    }

    /// Records the answer to [`Question::Relay`]: the leader that has confirmed a read of `node`.
    pub(super) fn relay_answered(&mut self, node: NodeId, leader: Result<NodeId, String>, now: Instant) {
        if let Some(member) = self.members.get_mut(&node) {
            member.relay_asked = Asked::Ended(now);
            member.cannot_relay = leader.is_err();
        }
        match leader {
            Ok(leader) if self.route.is_none_or(|route| route.leader != leader) => {
                self.set(node, Standing::Names(leader));
                (self.route, self.search) = (Some(Route { node, leader }), None);
                self.route_found();
            }
            Ok(leader) => self.set(node, Standing::Names(leader)),
            Err(cause)
                if self
                    .route
                    .is_some_and(|route| route.node == node && route.is_relayed()) =>
            {
                self.failed(node, cause);
            }
            Err(_) => {}
        }
    }

    /// Records that `node` has failed a request. It is used again after its next good answer.
    pub(super) fn failed(&mut self, node: NodeId, cause: String) {
        self.set(node, Standing::Unusable(cause));
    }

    /// Records that the connection to `node` has ended.
    pub(super) fn connection_lost(&mut self, node: NodeId) {
        self.failed(node, format!("the connection to node {node} was lost"));
    }

    /// Current route to the leader.
    pub(super) const fn route(&self) -> Option<Route> {
        self.route
    }

    /// Node for a request. Others than the leader are used only after the leader has had its time to answer.
    pub(super) fn pick(&self, need: Need, now: Instant) -> Option<Route> {
        if self.route.is_some() || need == Need::Leader {
            return self.route;
        }
        let searched = now - self.search?.since;
        let silence_timeout = self.silence_timeout();
        // The state of a member without a leader may be very old, so every other node gets its time first.
        let is_awaited = |member: &Member| {
            member.standing == Standing::Unknown
                && member.asked.is_in_flight()
                && !member.is_silent(now, silence_timeout)
        };
        let takes_any =
            need == Need::Member && searched >= 2 * silence_timeout && !self.members.values().any(is_awaited);
        let usable = self
            .members
            .iter()
            .filter_map(|(node, member)| match member.standing {
                Standing::Names(_) => (searched >= silence_timeout).then_some((false, *node)),
                Standing::Leaderless(_) => takes_any.then_some((true, *node)),
                Standing::Unknown | Standing::Unusable(_) => None,
            });
        usable.min().map(|(_is_leaderless, node)| Route::to(node))
    }

    /// Leader that the client last heard of.
    pub(super) fn leader(&self) -> Option<NodeId> {
        let named = || self.members.values().find_map(Member::named);
        self.route.map(|route| route.leader).or_else(named)
    }

    /// Whether a member has named the address of `node`.
    pub(super) fn knows(&self, node: NodeId) -> bool {
        self.members
            .get(&node)
            .is_some_and(|member| member.addr.is_some())
    }

    /// Ids of the known members.
    pub(super) fn members(&self) -> impl Iterator<Item = NodeId> {
        self.members.keys().copied()
    }

    /// Whether any node has answered or refused a question.
    pub(super) fn has_contact(&self) -> bool {
        let mut members = self.members.values();
        members.any(|member| member.standing != Standing::Unknown)
    }

    /// Whether every seed has refused the client because of its limit of connections.
    pub(super) fn seeds_are_full(&self) -> bool {
        self.seeds.are_full()
    }

    /// Whether an answer has changed something since the last round of questions.
    pub(super) const fn has_news(&self) -> bool {
        self.last_round.is_none()
    }

    fn add(&mut self, node: NodeId) -> Option<&mut Member> {
        let fits = self.members.len() < MAX_MEMBERS || self.members.contains_key(&node);
        fits.then(|| self.members.entry(node).or_default())
    }

    fn set(&mut self, node: NodeId, standing: Standing) {
        let before = self.route;
        let in_use = before.filter(|route| route.node == node);
        match standing {
            Standing::Names(leader) if leader == node => {
                (self.route, self.search) = (Some(Route::to(node)), None)
            }
            Standing::Names(_) if in_use.is_some_and(Route::is_relayed) => {}
            _ if in_use.is_some() => self.route = None,
            _ => {}
        }
        if self.route != before {
            self.leader_check = LeaderCheck::default();
            if self.route.is_some() {
                self.route_found();
            }
        }
        let member = self.members.get_mut(&node);
        let changed = member.filter(|member| member.standing != standing);
        if changed.map(|member| member.standing = standing).is_some() || self.route != before {
            self.last_round = None;
        }
    }

    fn route_found(&mut self) {
        self.upkeep.restart(self.dial_backoff.has_dialled());
        self.dial_backoff.end();
    }

    /// Returns the time searched so far. A new search forgets which nodes were usable.
    fn continue_search(&mut self, now: Instant) -> Duration {
        let running = self.search.filter(|search| now < search.last + SEARCH_IDLE);
        if running.is_none() {
            for member in self.members.values_mut() {
                if !matches!(member.standing, Standing::Unusable(_)) {
                    member.standing = Standing::Unknown;
                }
            }
        }
        let since = running.map_or(now, |search| search.since);
        self.search = Some(Search { since, last: now });
        now - since
    }

    fn ask_relay(&mut self, node: NodeId, now: Instant) -> Option<Question> {
        self.ask_relay_after(node, PROVEN_RELAY_PAUSE, now)
    }

    /// Question whether `node` can relay, unless one is in flight or has ended less than `pause` ago.
    fn ask_relay_after(&mut self, node: NodeId, pause: Duration, now: Instant) -> Option<Question> {
        let member = self.members.get_mut(&node)?;
        let pause = match member.cannot_relay {
            true => pause.max(self.pause_limit.pause(RELAY_PAUSE)),
            false => pause,
        };
        member
            .relay_asked
            .begin(now, pause)
            .then_some(Question::Relay(node))
    }
}
