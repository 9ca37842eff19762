//! Sends the questions of [`Routes`], and lets requests wait for the route that their answers give.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use crate::wire::{CheckRelay, Members, Stay};
use futures_util::FutureExt as _;
use rivven_transport_rpc::{CallCtx, CallError, PeerStatus, TaskGroup, Transport};
use rivven_types::{NodeId, PeerAddr, codes, internal::lock};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    routes::{LogTime, MIN_PAUSE, Need, Question, Route, Routes},
    spread::Spread,
};
use crate::submit::SUPERSEDED_GRACE;

/// Time limit of a question, a new connection included. Other members are asked meanwhile, so it costs no request any
/// time.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);

/// Round trips of the first call on a connection: handshake, hello and call.
const FIRST_CALL_ROUND_TRIPS: u32 = 3;

/// First interval at which a request that waits for long checks that its node still follows a leader.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Longest interval of these checks, which grows with the wait.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(6);

/// Time after its promised answer at which a node is checked, in addition to two round trips.
const OVERDUE_AFTER: Duration = Duration::from_millis(250);

/// Interval at which a client asks for the members without a reason, so that an idle one learns of added nodes too.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// Interval at which a follower that gets stale reads must name the leader again.
const FOLLOWER_INTERVAL: Duration = Duration::from_secs(2);

/// Time by which the round trip to such a follower may exceed twice that to the leader.
const FOLLOWER_SLACK: Duration = Duration::from_millis(2);

/// Reason why a request was not sent.
#[derive(Clone, Debug)]
pub(super) enum NoRoute {
    /// A node refuses the client's certificate as revoked.
    Revoked(String),
    /// The deadline has passed.
    Late(String),
    /// Every seed has reached its limit of connections.
    Full(String),
}

impl From<NoRoute> for CallError {
    fn from(error: NoRoute) -> Self {
        match error {
            NoRoute::Revoked(cause) => Self::Revoked { cause },
            NoRoute::Late(cause) => Self::NotSent { cause },
            NoRoute::Full(cause) => Self::TooManyClients { cause },
        }
    }
}

/// Search for a node that takes the requests of a client.
#[derive(Debug)]
pub(super) struct Search {
    transport: Transport,
    group: TaskGroup,
    /// Receivers are notified of answers that change something.
    routes: watch::Sender<Routes>,
    /// Former leader whose answer a request has last given up. Receivers are notified each time.
    given_up: watch::Sender<Option<NodeId>>,
    spread: Mutex<Spread>,
}

impl Search {
    /// Creates a search that runs until `group` is aborted.
    pub(super) fn start(
        transport: Transport,
        group: TaskGroup,
        seeds: &[PeerAddr],
        members: BTreeMap<NodeId, PeerAddr>,
    ) -> Arc<Self> {
        let [.., high, low] = transport.local().instance.to_bytes();
        let lot = u16::from_be_bytes([high, low]).into();
        let mut routes = Routes::new(seeds, lot).with_pause_limit(transport.pause_limit().clone());
        for (node, addr) in routes.learn(members, true) {
            transport.set_address(node, addr);
        }
        let search = Arc::new(Self {
            transport,
            group,
            routes: watch::Sender::new(routes),
            given_up: watch::Sender::new(None),
            spread: Mutex::default(),
        });
        drop(search.group.spawn(Arc::clone(&search).keep_connections()));
        drop(search.group.spawn(Arc::clone(&search).keep_members_current()));
        search
    }

    /// Waits until any node has answered, or all seeds have too many clients.
    pub(super) async fn contact(self: &Arc<Self>, deadline: Instant) -> Result<(), NoRoute> {
        let found = |routes: &Routes, _| match routes.has_contact() {
            true => Some(Ok(())),
            false => routes
                .seeds_are_full()
                .then(|| Err(NoRoute::Full(routes.explain()))),
        };
        self.until(deadline, found).await?
    }

    /// Waits for a node that can take a request. The client is connected to it: otherwise a proposal could wait for a
    /// connection to a dead node while another one takes over, and would count as possibly done.
    pub(super) async fn find(self: &Arc<Self>, need: Need, deadline: Instant) -> Result<Route, NoRoute> {
        let known = self.routes.borrow().route();
        if let Some(route) = known.filter(|route| self.is_connected(route.node)) {
            return Ok(route);
        }
        Box::pin(self.until(deadline, |routes, now| routes.pick(need, now))).await
    }

    /// Member of this client for stale reads, if it follows `leader`, is connected and is about as near.
    pub(super) fn follower_of(self: &Arc<Self>, leader: NodeId, now: Instant) -> Option<NodeId> {
        let own = self.routes.borrow().own_member(leader)?;
        if own.asked.is_none_or(|asked| now >= asked + FOLLOWER_INTERVAL) {
            self.send(|routes, now| routes.ask(own.node, now, FOLLOWER_INTERVAL));
        }
        let round_trip = |node| Some(self.transport.link(node)?.round_trip);
        let is_near = round_trip(own.node)? <= 2 * round_trip(leader)? + FOLLOWER_SLACK;
        (own.follows && is_near).then_some(own.node)
    }

    /// Members to call in place of `node`, in reverse order: the connected ones are last. Each client has another order.
    pub(super) fn others(&self, node: NodeId) -> Vec<NodeId> {
        let mut others = Vec::from_iter(self.routes.borrow().members().filter(|other| *other != node));
        let [.., lot] = self.transport.local().instance.to_bytes();
        let turn = usize::from(lot) % others.len().max(1);
        others.rotate_left(turn);
        others.sort_by_key(|other| self.is_up(*other));
        others
    }

    /// State of the stale reads.
    pub(super) fn spread(&self) -> MutexGuard<'_, Spread> {
        lock(&self.spread)
    }

    /// Connects to `node`, and asks for its address if that is unknown or does not answer.
    pub(super) async fn reach(self: &Arc<Self>, node: NodeId, deadline: Instant) -> Result<(), CallError> {
        match self.is_up(node) {
            true => Ok(()),
            false => self.connect(node, deadline).boxed().await,
        }
    }

    async fn connect(self: &Arc<Self>, node: NodeId, deadline: Instant) -> Result<(), CallError> {
        if !self.routes.borrow().knows(node) {
            self.refresh(deadline).await;
        }
        let refreshing = async {
            loop {
                sleep(CHECK_INTERVAL).await;
                self.refresh(deadline).await;
            }
        };
        let answer = tokio::select! {
            biased;
            answer = self.transport.call::<Members>(node, &(), CallCtx::until(deadline)) => answer,
            never = refreshing => never,
        };
        match answer {
            Ok(_) | Err(CallError::Rejected(_)) => Ok(()),
            Err(error @ (CallError::Deadline | CallError::MaybeExecuted { .. })) => {
                let cause = error.to_string();
                Err(CallError::Unreachable { node, cause })
            }
            Err(error) => Err(error),
        }
    }

    /// Completes when the answer to a request on `route` is no longer worth waiting for. Asks the leader meanwhile, and
    /// the other members if it is silent, because a killed node cannot report its end.
    pub(super) async fn replaced(self: &Arc<Self>, route: Route) {
        // A relay notices a change of the leader by itself.
        if route.is_relayed() {
            return Box::pin(self.bypassed(route.node)).await;
        }
        let late_after = self.routes.borrow().late_after();
        sleep(late_after).await;
        // Boxed, because most requests are answered by now, and their futures should be small.
        Box::pin(self.replaced_when_late(route)).await;
    }

    async fn replaced_when_late(self: &Arc<Self>, route: Route) {
        let mut answers = self.routes.subscribe();
        loop {
            let is_connected = self.is_connected(route.node);
            let is_other = |now: Route| now.leader != route.leader || (now.is_relayed() && !is_connected);
            if answers.borrow_and_update().route().is_some_and(is_other) {
                break;
            }
            self.send_due();
            let next = self.routes.borrow().next_check(Instant::now());
            let _ = timeout_at(next, answers.changed()).await;
        }
        let delay = {
            let routes = self.routes.borrow();
            routes.round_trip() + routes.short_delay()
        };
        sleep(SUPERSEDED_GRACE + delay).await;
        self.given_up.send_replace(Some(route.node));
    }

    /// Completes with the reason when `node` no longer answers, or knows no leader and therefore receives no changes.
    pub(super) async fn lost(self: &Arc<Self>, node: NodeId) -> String {
        let mut answers = self.routes.subscribe();
        let began = Instant::now();
        let mut check = began + CHECK_INTERVAL;
        loop {
            if let Some(cause) = answers.borrow_and_update().failure(node) {
                return cause;
            }
            if timeout_at(check, answers.changed()).await.is_err() {
                check = Instant::now() + (began.elapsed() / 2).clamp(CHECK_INTERVAL, MAX_CHECK_INTERVAL);
                self.send(|routes, now| routes.ask(node, now, CHECK_INTERVAL / 2));
            }
        }
    }

    /// Completes with the reason when `node` is [lost](Self::lost), which is not checked while it may still `wait`. Also
    /// completes when a request gives up on `node`, because that shows its end seconds earlier.
    pub(super) async fn overdue(self: &Arc<Self>, node: NodeId, wait: Duration) -> String {
        let mut given_up = self.given_up.subscribe();
        let is_given_up =
            async { while given_up.changed().await.is_ok() && *given_up.borrow() != Some(node) {} };
        let lost = async {
            let round_trip = self.routes.borrow().round_trip();
            sleep(wait + OVERDUE_AFTER + 2 * round_trip).await;
            self.ask_leader(node).await;
            self.lost(node).await
        };
        tokio::select! {
            biased;
            cause = lost => cause,
            () = is_given_up => format!("node {node} has been replaced as the leader, and does not answer"),
        }
    }

    /// Completes when `node` is [lost](Self::lost), and another node takes requests.
    pub(super) async fn bypassed(self: &Arc<Self>, node: NodeId) {
        loop {
            self.lost(node).await;
            match self.find(Need::Leader, Instant::now() + CHECK_INTERVAL).await {
                Ok(route) if route.node != node => return,
                Ok(_) | Err(_) => sleep(MIN_PAUSE).await,
            }
        }
    }

    /// Like [`Self::bypassed`], but gives `node` the time to answer for itself. A node that has only refused another call, or
    /// that changes its leader, still finishes its running calls.
    pub(super) async fn bypassed_and_silent(self: &Arc<Self>, node: NodeId) {
        let mut answers = self.routes.subscribe();
        loop {
            self.bypassed(node).await;
            let recovers = async {
                while answers.borrow_and_update().failure(node).is_some() {
                    self.send(|routes, now| routes.ask(node, now, CHECK_INTERVAL / 8));
                    let _ = timeout(CHECK_INTERVAL / 8, answers.changed()).await;
                }
            };
            if timeout(CHECK_INTERVAL / 2, recovers).await.is_err() {
                return;
            }
        }
    }

    /// Records that `node` has answered a request, which was `sent` then, as the leader.
    pub(super) fn served(&self, node: NodeId, sent: Instant) {
        let now = Instant::now();
        self.routes.send_if_modified(|routes| {
            routes.served(node, now - sent, now);
            false
        });
    }

    /// Records that `node` has failed a request.
    pub(super) fn failed(&self, node: NodeId, cause: String) {
        self.routes.send_modify(|routes| routes.failed(node, cause));
    }

    /// Records a failed call, unless its cause may be the caller's haste or load.
    pub(super) fn call_failed(&self, node: NodeId, error: &CallError) {
        if !matches!(error, CallError::Deadline) && error.code() != codes::OVERLOADED {
            self.failed(node, cause_at(node, error));
        }
    }

    /// Code, cause and remedy if all members that answer have a history that this client must not use.
    pub(super) fn abandonment(&self) -> Option<rivven_kv::Refusal> {
        self.routes.borrow().abandonment()
    }

    /// Log time that the client last heard of, if the group has named sessions.
    pub(super) fn log_time(&self) -> Option<LogTime> {
        self.routes.borrow().log_time
    }

    /// Leader that the client last heard of.
    pub(super) fn leader(&self) -> Option<NodeId> {
        self.routes.borrow().leader()
    }

    /// Whether the client has a connection to `node`. Without one, a route through it ends.
    fn is_connected(&self, node: NodeId) -> bool {
        let is_connected = self.is_up(node);
        if !is_connected
            && self
                .routes
                .borrow()
                .route()
                .is_some_and(|route| route.node == node)
        {
            self.routes.send_modify(|routes| routes.connection_lost(node));
        }
        is_connected
    }

    /// Asks until the answers satisfy `found`.
    async fn until<T>(
        self: &Arc<Self>,
        deadline: Instant,
        found: impl Fn(&Routes, Instant) -> Option<T>,
    ) -> Result<T, NoRoute> {
        let began = Instant::now();
        let mut answers = self.routes.subscribe();
        loop {
            if answers.borrow().route().is_none() {
                self.send_due();
            }
            let now = Instant::now();
            let pause = {
                let routes = answers.borrow_and_update();
                if let Some((_, cause)) = routes.revoked.as_ref().filter(|(at, _)| *at >= began) {
                    return Err(NoRoute::Revoked(cause.clone()));
                }
                if let Some(found) = found(&routes, now) {
                    return Ok(found);
                }
                if now >= deadline {
                    return Err(NoRoute::Late(routes.explain()));
                }
                routes.min_pause()
            };
            let _ = timeout_at(deadline.min(now + pause), answers.changed()).await;
        }
    }

    /// Asks a member for the addresses of the others.
    async fn refresh(self: &Arc<Self>, deadline: Instant) {
        if let Ok(route) = self.find(Need::Member, deadline).await {
            let _ = timeout_at(deadline, self.ask_leader(route.node)).await;
        }
    }

    /// Checks a relay that is in use, and connects to the leader and to a spare.
    async fn keep_connections(self: Arc<Self>) {
        let mut answers = self.routes.subscribe();
        loop {
            // This also records the leader's queue time. An idle client must know it before it loses the connection.
            self.send(|routes, now| routes.upkeep(now, &|node| self.is_up(node)));
            let next = answers.borrow_and_update().next_upkeep(Instant::now());
            let _ = timeout_at(next, answers.changed()).await;
        }
    }

    async fn keep_members_current(self: Arc<Self>) {
        loop {
            sleep(REFRESH_INTERVAL).await;
            self.refresh(Instant::now() + ASK_TIMEOUT).await;
        }
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.transport.status(node) == PeerStatus::Up
    }

    /// Sends the questions that look for the leader.
    fn send_due(self: &Arc<Self>) {
        self.send(|routes, now| routes.questions(now, &|node| self.is_up(node)));
    }

    /// Sends the questions that are `due`, each in a task of its own, so that its answer outlasts the request that
    /// waits.
    fn send<Q>(self: &Arc<Self>, due: impl FnOnce(&mut Routes, Instant) -> Q)
    where
        Q: IntoIterator<Item = Question>,
    {
        let mut questions = Vec::new();
        self.routes.send_if_modified(|routes| {
            // A node that is shutting down no longer tells its queue.
            let route = routes.route().filter(|route| self.is_up(route.node));
            if let Some(link) = route.and_then(|route| self.transport.link(route.node)) {
                routes.note_queue(link.queue, Instant::now());
            }
            questions.extend(due(routes, Instant::now()));
            false
        });
        for question in questions {
            let search = Arc::clone(self);
            drop(self.group.spawn(async move {
                match question {
                    Question::Seed { addr, all } => search.ask_seed(addr, all).await,
                    Question::Leader(node) => search.ask_leader(node).await,
                    Question::StillLeads(node) => search.ask_still_leads(node).await,
                    Question::Relay(node) => search.ask_relay(node).await,
                    Question::Stay { node, time } => search.ask_to_stay(node, time).await,
                }
            }));
        }
    }

    async fn ask_seed(&self, addr: PeerAddr, all: bool) {
        let ctx = CallCtx::timeout(ASK_TIMEOUT);
        let found = if all {
            let found = self.transport.discover_all(addr.clone(), ctx).await;
            found.map(|found| {
                found
                    .into_iter()
                    .filter_map(|(_, peer)| Some(peer.ok()?.node))
                    .collect()
            })
        } else {
            let found = self.transport.discover(addr.clone(), ctx).await;
            found.map(|peer| vec![peer.node])
        };
        self.routes.send_modify(|routes| {
            if let Err(error) = &found {
                noted(routes, error);
            }
            routes.seed_answered(&addr, &found, Instant::now());
        });
    }

    async fn ask_leader(&self, node: NodeId) {
        let asked = Instant::now();
        let was_connected = self.is_up(node);
        let connect_until = asked + ASK_TIMEOUT + self.routes.borrow().handshake_delay();
        let answer = loop {
            let is_connected = self.is_up(node);
            let delay = match is_connected {
                true => self.routes.borrow().answer_delay(),
                false => Duration::ZERO,
            };
            let ctx = CallCtx::timeout(ASK_TIMEOUT + delay);
            let answer = self.transport.call::<Members>(node, &(), ctx).await;
            // The handshake may wait behind those of other clients. A node that is down gets no further time.
            let is_late = answer.is_err() && (ctx.deadline..connect_until).contains(&Instant::now());
            if is_connected || !is_late || self.transport.status(node) == PeerStatus::Down {
                break answer;
            }
        };
        let took = asked.elapsed() / if was_connected { 1 } else { FIRST_CALL_ROUND_TRIPS };
        let round_trip = self.round_trip_to(node, took);
        self.routes.send_if_modified(|routes| {
            match answer {
                Ok(answer) => {
                    for (node, addr) in routes.answered(node, answer, round_trip, Instant::now()) {
                        self.transport.set_address(node, addr);
                    }
                }
                Err(error) => {
                    let cause = cause_at(node, noted(routes, &error));
                    routes.unanswered(node, cause, Instant::now());
                    routes.note_foreign(node, &error);
                }
            }
            routes.has_news()
        });
    }

    async fn ask_still_leads(&self, node: NodeId) {
        let asked = Instant::now();
        let ctx = CallCtx::timeout(ASK_TIMEOUT);
        let answer = self.transport.call::<Members>(node, &(), ctx).await.ok();
        let leader = answer.as_ref().and_then(|answer| answer.leader);
        let now = Instant::now();
        let round_trip = self.round_trip_to(node, now - asked);
        self.routes.send_if_modified(|routes| {
            let moved = answer.map(|answer| routes.answered(node, answer, round_trip, now));
            for (node, addr) in moved.into_iter().flatten() {
                self.transport.set_address(node, addr);
            }
            routes.leader_check_ended(node, leader, now);
            routes.has_news()
        });
    }

    /// Round trip to `node`, whose answer `took` this long. An answer that came with the node's hello takes no time.
    fn round_trip_to(&self, node: NodeId, took: Duration) -> Duration {
        let link = self.transport.link(node);
        link.map_or(took, |link| link.round_trip.max(took))
    }

    async fn ask_relay(&self, node: NodeId) {
        let ctx = CallCtx::timeout(ASK_TIMEOUT);
        let leader = self.transport.call::<CheckRelay>(node, &(), ctx).await;
        let leader = leader.map_err(|error| cause_at(node, &error));
        self.routes
            .send_modify(|routes| routes.relay_answered(node, leader, Instant::now()));
    }

    async fn ask_to_stay(&self, node: NodeId, time: Duration) {
        let time_ms = u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        // A node that does not get the request stops without waiting for this client.
        let _ = self
            .transport
            .call::<Stay>(node, &time_ms, CallCtx::timeout(ASK_TIMEOUT))
            .await;
    }
}

/// Records `error` if it says that the client's certificate is revoked.
fn noted<'a>(routes: &mut Routes, error: &'a CallError) -> &'a CallError {
    if let CallError::Revoked { cause } = error {
        routes.revoked = Some((Instant::now(), cause.clone()));
    }
    error
}

/// Text of a failed call that names the node.
fn cause_at(node: NodeId, error: &CallError) -> String {
    match error {
        CallError::Unreachable { .. } | CallError::MaybeExecuted { .. } => error.to_string(),
        CallError::Rejected(rejection) if rejection.code == codes::UNKNOWN_METHOD => {
            format!("node {node} is starting, or is not a member yet")
        }
        error => format!("node {node}: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use rivven_transport_rpc::{FaultLayer, LocalIdentity, MemoryNetwork, Router};
    use rivven_types::{BootEpoch, ClusterId, InstanceId};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_of_a_crowd_waits_long_for_a_busy_member_but_not_for_a_dead_one() {
        let network = MemoryNetwork::new();
        let join = |node| {
            let identity = LocalIdentity {
                cluster: ClusterId::from_bytes([1; 16]),
                node,
                instance: InstanceId::from_bytes([2; 16]),
                boot_epoch: BootEpoch(1),
            };
            let router = Router::new();
            router.register::<Members, _, _>(|_, ()| std::future::pending());
            network.join(identity, router).unwrap()
        };
        let [client, _busy, _dead] = [1, 2, 3].map(join);
        network.partition(&[1], &[3]);
        sleep(Duration::from_secs(10)).await;
        // Node 4 is neither connected nor known to be down, as if its handshake waited in a queue.
        let faults = FaultLayer::seeded(1);
        faults.cut(1, 4);
        let client = faults.wrap(client);
        let search = Search::start(client, TaskGroup::current(), &[], BTreeMap::new());
        let queue = Duration::from_secs(2);
        search.routes.send_modify(|routes| routes.expect_queue(queue));
        for (node, seconds) in [(2, 11), (3, 3), (4, 36)] {
            let began = Instant::now();
            search.ask_leader(node).await;
            assert_eq!(began.elapsed().as_secs(), seconds, "node {node}");
        }
    }
}
