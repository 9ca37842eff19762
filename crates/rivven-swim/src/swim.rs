//! [`Swim`]: inputs, outputs and shared state of the protocol core.
//!
//! How a member's death is found: `probe` sends it pings, directly and through other members. Without an answer,
//! `status` suspects it, and `dissemination` gossips the suspicion. The member can refute it (`updates`); otherwise
//! `status` declares the member dead when the suspicion times out.

mod answer;
mod dissemination;
mod fetch;
mod gossip;
#[cfg(any(test, feature = "sim"))]
mod inspect;
mod own;
mod probe;
mod state;
mod status;
mod stream;
mod sync;
#[cfg(test)]
mod tests;
mod timer;
mod updates;

use alloc::{
    collections::{BTreeMap, VecDeque},
    vec::Vec,
};
use core::{net::SocketAddr, time::Duration};

use rivven_types::{InstanceId, NodeId};

use self::{
    gossip::Gossip,
    state::{Fetches, LocalMember, Probe, Problem, Pull, PullDelay, PullState},
    timer::{Timer, Timers},
};
use crate::{
    ConfigError, Event, Identity, Incarnation, MAX_META_LEN, MemberEvent, MemberView, Settings, Time,
    broadcast::Broadcasts,
    config::MAX_SEEDS,
    member::{Member, Rtt},
    rng::Rng,
    suspicion::Suspicion,
    table::Members,
    wire::{self, Item},
};

pub use self::stream::StreamEvent;

/// Upper limit for known members, including dead ones that are remembered, but not this node. Further members are
/// ignored.
pub const MAX_MEMBERS: usize = 10_000;

/// Upper limit for datagrams waiting for [`Swim::poll_transmit`]. Further ones are dropped, as a network may do.
const MAX_TRANSMITS: usize = 1_024;

/// Upper limit for the local health counter (Lifeguard, section IV-A).
const MAX_HEALTH: u32 = 8;

/// Command of the driver or user to the protocol core.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Command {
    /// Sets the current addresses of the known peers; only the first 64 are used.
    Seeds(Vec<SocketAddr>),
    /// Sets the address of this node that others are told.
    Advertise(SocketAddr),
    /// Probes a member at once, because something suggests that it has failed or returned. Does not change its state.
    Hint(NodeId),
    /// Reports that the port of this member refuses datagrams. A current probe then asks other members at once instead
    /// of waiting for its timeout. Does not change the state of the member.
    Refused(NodeId),
    /// Removes a member with this data directory, so that another directory can use its node id. Meant for users with
    /// an authoritative membership. Gossip from members without this command adds the member again: repeat it until all
    /// members have received it.
    Forget(NodeId, InstanceId),
    /// Forgets the member with this data directory, and ignores everything from and about it, for example because it
    /// belongs to another cluster with the same key. The latest 1,024 such directories are remembered.
    Ignore(NodeId, InstanceId),
    /// Leaves the cluster gracefully. Ends with [`Event::LeaveComplete`]; only a restart can join again.
    Leave,
}

/// Output to send. [`Swim::poll_transmit`] has written its content to the caller's buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Transmit {
    /// A datagram.
    Datagram {
        /// Destination address.
        to: SocketAddr,
    },
    /// Datagram that tests whether a port is open (port probe). Send it from a connected socket, and report a refusal
    /// by the operating system with [`Command::Refused`]. Optional: it may be dropped.
    Knock {
        /// Destination address.
        to: SocketAddr,
        /// Node id of the member that should listen there.
        node: NodeId,
    },
    /// Request over a reliable stream, answered with [`StreamEvent::Response`] or [`StreamEvent::Failed`]. Only sent
    /// with [`Settings::with_streams`].
    Request {
        /// Node to ask.
        to: NodeId,
        /// Id of the request, repeated in the response.
        id: u64,
    },
    /// Response to [`StreamEvent::Request`].
    Response {
        /// Id of the request.
        id: u64,
    },
}

/// Protocol core of one member: its view of the cluster and its protocol state.
///
/// Inputs are [`Self::handle_datagram`], [`Self::handle_stream`], [`Self::handle_timeout`], [`Self::command`],
/// [`Self::set_meta`] and [`Self::broadcast`]. After each input, take all transmits and events, and call
/// [`Self::handle_timeout`] at [`Self::poll_timeout`]. Equal inputs and seeds give equal outputs.
#[derive(Clone, Debug)]
pub struct Swim {
    settings: Settings,
    me: LocalMember,
    members: Members,
    /// Suspicions of all suspects.
    suspicions: BTreeMap<NodeId, Suspicion>,
    /// Refuted suspicions with several accusers, since the member was last stable.
    flaps: BTreeMap<NodeId, u32>,
    gossip: Gossip,
    broadcasts: Broadcasts,
    last_gossip: Option<Time>,
    timers: Timers,
    rng: Rng,
    next_seq: u32,
    probes: BTreeMap<u32, Probe>,
    /// Round-trip time over all members, used for members without a sample of their own.
    rtt: Rtt,
    /// Local health counter; the multiplier for timeouts is one higher.
    health: u32,
    /// Time of the last message from another member.
    last_heard: Time,
    pulls: BTreeMap<u32, Pull>,
    pull_state: PullState,
    /// Delays for members whose view keeps differing.
    backoffs: BTreeMap<NodeId, PullDelay>,
    fetches: Fetches,
    /// End of the time for which a problem with a member is not reported again.
    muted: BTreeMap<(NodeId, Problem), Time>,
    /// Data directories of [`Command::Ignore`], oldest first.
    ignored: Vec<InstanceId>,
    seeds: Vec<SocketAddr>,
    /// Known peers whose address turned out to be this node's own.
    own_seeds: Vec<SocketAddr>,
    transmits: VecDeque<(Transmit, Vec<u8>)>,
    events: VecDeque<Event>,
    dropped: u64,
    /// Number of consecutive probes that were answered only over a stream.
    stream_acks: u32,
}

impl Swim {
    /// Creates a member that knows no other. `seed` determines all random decisions of the protocol.
    ///
    /// # Errors
    /// [`ConfigError::MetaTooLong`].
    pub fn new(
        settings: Settings,
        identity: Identity,
        meta: &[u8],
        now: Time,
        seed: u64,
    ) -> Result<Self, ConfigError> {
        if meta.len() > MAX_META_LEN {
            return Err(ConfigError::MetaTooLong(meta.len()));
        }
        let mut rng = Rng::new(seed);
        let mut timers = Timers::default();
        // Random phase, so that members that start together do not probe simultaneously.
        let phase = settings.period * u32::from(rng.next().to_le_bytes()[0]) / 256;
        timers.set(Timer::Period, now + phase);
        timers.set(Timer::Heal, now + settings.heal_interval() + phase);
        let [a, b, c, d, ..] = rng.next().to_le_bytes();
        let mut swim = Self {
            me: LocalMember::new(identity, settings.advertised, meta, now),
            pull_state: PullState::new(&settings),
            settings,
            members: Members::default(),
            suspicions: BTreeMap::new(),
            flaps: BTreeMap::new(),
            gossip: Gossip::default(),
            broadcasts: Broadcasts::default(),
            last_gossip: None,
            timers,
            rng,
            next_seq: u32::from_le_bytes([a, b, c, d]),
            probes: BTreeMap::new(),
            rtt: Rtt::default(),
            health: 0,
            last_heard: now,
            pulls: BTreeMap::new(),
            backoffs: BTreeMap::new(),
            fetches: Fetches::default(),
            muted: BTreeMap::new(),
            ignored: Vec::new(),
            seeds: Vec::new(),
            own_seeds: Vec::new(),
            transmits: VecDeque::new(),
            events: VecDeque::new(),
            dropped: 0,
            stream_acks: 0,
        };
        swim.refresh_own_fingerprint();
        Ok(swim)
    }

    /// Handles a payload received from address `from`. `sender` is the identity proven by the envelope.
    ///
    /// Never panics, and allocates at most a small multiple of the payload's length, whatever the bytes are. Payloads
    /// that cannot be decoded are counted in [`Self::dropped`].
    pub fn handle_datagram(&mut self, now: Time, from: SocketAddr, sender: Identity, payload: &[u8]) {
        self.notice_lag(now);
        let Ok(items) = wire::decode(payload, wire::MAX_DATAGRAM_LEN) else {
            self.dropped = self.dropped.saturating_add(1);
            return;
        };
        let incoming = Incoming {
            from,
            reply: Reply::Datagram,
            sender,
            len: payload.len(),
            accuses_me: self.accuses_me(&items),
        };
        self.handle_incoming(now, &incoming, &items);
    }

    /// Handles all deadlines that have passed. An early call does nothing.
    ///
    /// A call much later than [`Self::poll_timeout`] means that this node was paused: it then accuses no member because
    /// of answers that it missed.
    pub fn handle_timeout(&mut self, now: Time) {
        self.notice_lag(now);
        while let Some(timer) = self.timers.pop_due(now) {
            match timer {
                Timer::Period => self.probe_next(now),
                Timer::Gossip => self.gossip_round(now),
                Timer::Heal => self.heal(now),
                Timer::Seeds => self.ask_seeds(now),
                Timer::Probe(seq) => self.end_probe_stage(now, seq),
                Timer::Sync(seq) => self.retry_pull(now, seq),
                Timer::Fetch(node) => self.retry_fetch(now, node),
                Timer::Suspicion(node) => self.declare_dead(now, node),
                Timer::Flapping(node) => self.end_flapping(node),
                Timer::Forget(node) => self.forget(node),
            }
        }
    }

    /// Executes `command`.
    pub fn command(&mut self, now: Time, command: Command) {
        self.notice_lag(now);
        match command {
            Command::Seeds(mut seeds) => {
                seeds.truncate(MAX_SEEDS);
                if seeds != self.seeds {
                    self.seeds = seeds;
                    self.own_seeds.clear();
                    self.timers.set(Timer::Seeds, now);
                }
            }
            Command::Advertise(addr) => {
                self.settings.advertised = Some(addr);
                self.set_own_addr(now, addr);
            }
            Command::Hint(node) => self.probe_for_user(now, node),
            Command::Refused(node) => self.probe_refused(now, node),
            Command::Forget(node, instance) => self.forget_instance(node, instance),
            Command::Ignore(node, instance) => self.ignore(node, instance),
            Command::Leave => self.leave(now),
        }
    }

    /// Returns the next output to send, and writes its content to `payload`.
    pub fn poll_transmit(&mut self, payload: &mut Vec<u8>) -> Option<Transmit> {
        let (transmit, bytes) = self.transmits.pop_front()?;
        *payload = bytes;
        Some(transmit)
    }

    /// Returns the next event.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Time of the next call of [`Self::handle_timeout`].
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        self.timers.next()
    }

    /// All known members, including this node and dead or departed ones, sorted by node id.
    #[must_use]
    pub fn members(&self) -> Vec<MemberView> {
        let mut views = Vec::with_capacity(self.members.len() + 1);
        views.push(self.own_view());
        views.extend(self.members.iter().map(|member| self.view_of(member)));
        views.sort_unstable_by_key(|view| view.node);
        views
    }

    /// View of `node`, if it is known.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<MemberView> {
        if node == self.me.identity.node {
            return Some(self.own_view());
        }
        Some(self.view_of(self.members.get(node)?))
    }

    /// Identity of this node.
    #[must_use]
    pub const fn identity(&self) -> Identity {
        self.me.identity
    }

    /// Current incarnation of this node.
    #[must_use]
    pub const fn incarnation(&self) -> Incarnation {
        self.me.incarnation
    }

    /// Number of live members, including this node.
    #[must_use]
    pub(crate) const fn live_count(&self) -> usize {
        self.members.live_count() + 1
    }

    /// Whether the last three answered probes were answered only over streams: the members live, but datagrams do not
    /// pass to this one, or from it.
    #[must_use]
    pub const fn datagrams_blocked(&self) -> bool {
        self.stream_acks >= 3
    }

    /// Number of payloads that could not be decoded.
    #[must_use]
    pub const fn dropped(&self) -> u64 {
        self.dropped
    }

    /// Digest of this node's view. Equal views have equal digests; different views do with a probability of 2^-64.
    #[must_use]
    pub const fn digest(&self) -> u64 {
        self.members.digest()
    }

    fn view_of(&self, member: &Member) -> MemberView {
        let suspicion = self.suspicions.get(&member.node);
        member.view(suspicion.is_some_and(|s| s.is_confirmed(self.live_count())))
    }

    fn handle_incoming(&mut self, now: Time, incoming: &Incoming, items: &[Item<'_>]) {
        let sender = incoming.sender;
        if self.ignored.contains(&sender.instance) {
            return;
        }
        if sender.node == self.me.identity.node {
            self.handle_own_name(now, incoming.from, sender, items);
            return;
        }
        let known = self.members.get(sender.node).map(|member| member.instance);
        if known.is_some_and(|instance| instance != sender.instance) {
            self.report_conflict(now, sender.node, sender.instance, incoming.from);
            // Answer another instance with this node id, so that it learns of the conflict. Ignore everything else.
            for item in items {
                if let Item::Sync(sync) = item {
                    self.handle_sync(now, incoming, sync.seq, sync.after, None);
                }
            }
            return;
        }
        self.last_heard = now;
        let outdated = self.apply_updates(now, incoming, items);
        for item in items {
            match item {
                Item::Ping(ping) => self.handle_ping(now, incoming, *ping),
                Item::Ack(ack) => self.handle_ack(now, incoming, *ack),
                Item::PingReq(request) => self.handle_ping_req(now, incoming, *request),
                Item::Relayed(relayed) => self.handle_relayed(now, incoming, *relayed),
                Item::Nack(nack) => self.handle_nack(incoming, *nack),
                Item::Sync(sync) => self.handle_sync(now, incoming, sync.seq, sync.after, None),
                Item::Compare(c) => self.handle_sync(now, incoming, c.seq, c.after, Some(c.sums)),
                Item::Page(page) => self.handle_page(now, incoming, *page, &outdated),
                Item::MetaGet(get) => self.handle_meta_get(now, incoming, *get),
                Item::MetaPart(part) => self.handle_meta_part(now, incoming, part),
                Item::Broadcast(broadcast) => self.handle_broadcast(now, incoming, broadcast),
                Item::Update(_) => {}
            }
        }
    }

    fn emit(&mut self, event: MemberEvent) {
        self.events.push_back(Event::Member(event));
    }

    const fn seq(&mut self) -> u32 {
        self.next_seq = self.next_seq.wrapping_add(1);
        self.next_seq
    }

    /// Multiplies a timeout by the local health multiplier.
    fn scaled(&self, wait: Duration) -> Duration {
        wait * (self.health + 1)
    }

    /// Detects that this node itself was paused or overloaded. Then cancels its probes and extends all suspicions.
    fn notice_lag(&mut self, now: Time) {
        let Some(deadline) = self.timers.next() else {
            return;
        };
        let lag = now.since(deadline);
        if lag <= self.settings.lag_tolerance() {
            return;
        }
        self.timers.postpone(now);
        self.worsen_health(now, 1);
        for seq in core::mem::take(&mut self.probes).into_keys() {
            self.timers.clear(Timer::Probe(seq));
        }
        for suspicion in self.suspicions.values_mut() {
            suspicion.started = suspicion.started + lag;
        }
        let extended: Vec<_> = self.suspicions.keys().copied().collect();
        for node in extended {
            self.arm_suspicion(now, node);
        }
    }
}

/// Origin of a payload, and the limits of its answer.
#[derive(Clone, Copy, Debug)]
struct Incoming {
    from: SocketAddr,
    reply: Reply,
    sender: Identity,
    len: usize,
    accuses_me: bool,
}

/// Channel for the answer to a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reply {
    Datagram,
    Stream(u64),
    /// No answer: the payload is a response itself.
    None,
}
