//! Admission of handshakes over QUIC: which one begins now, and which one waits.
//!
//! A refused peer computes new keys and dials again, so refusing a crowd would multiply its work. A handshake without a
//! permit therefore waits, once the peer has proven its address.
//!
//! - **The newest begins first.** Its peer is the least likely to have given up, and a peer that comes after a crowd does
//!   not wait behind it.
//! - **A source is [paced](super::source_pace)** by the handshakes that it completes.
//! - **Members have permits of their own**, if they dial from a known address.
//! - **Only few wait while strangers hold the permits.** Waiting would make strangers stronger, and costs memory. So all
//!   waiting handshakes are dropped whenever a silent one has to be replaced.
//!
//! A dropped handshake gets no answer. Its peer repeats the first packets, and so arrives again.

use std::{collections::VecDeque, sync::Arc};

use futures_util::FutureExt as _;
use quinn::{Endpoint, Incoming, ServerConfig};
use rivven_transport_rpc::{
    FairLimit, FairPermit, Source,
    internal::{Dialler, lock},
    plain_addr,
};
use rivven_types::{NodeId, PeerAddr};
use tokio::time::{Instant, sleep_until};

use super::{
    accept::{Arrival, serve},
    carrier::Connection,
    limits::{
        ADMISSION_INTERVAL, BUSY_HANDSHAKE_TIMEOUT, CLIENT_PACE, HANDSHAKES, HELLO_TIMEOUT,
        MAX_WAITING_HANDSHAKES, MEMBER_HANDSHAKES, RETRY_ABOVE,
    },
    shared::Shared,
    source_pace::SourcePace,
};

/// Number of sources that can have their whole share at once. If one more gets no permit, no source gets one.
const MAX_FULL_SOURCES: usize = HANDSHAKES.permits / HANDSHAKES.per_source;

/// Accepts connections until the endpoint is closed. `crowded` configures those that begin among many others.
pub(super) async fn accept_loop(shared: Arc<Shared>, endpoint: Endpoint, crowded: Arc<ServerConfig>) {
    let mut admission = Admission {
        shared,
        crowded,
        members: FairLimit::new(MEMBER_HANDSHAKES),
        pace: SourcePace::default(),
        waiting: VecDeque::new(),
    };
    let mut next_round = Instant::now();
    loop {
        tokio::select! {
            biased;
            () = sleep_until(next_round), if !admission.waiting.is_empty() => {
                admission.begin_waiting();
                next_round = Instant::now() + ADMISSION_INTERVAL;
            }
            incoming = endpoint.accept() => match incoming {
                Some(incoming) => admission.arrive(incoming),
                None => return,
            },
        }
    }
}

struct Admission {
    shared: Arc<Shared>,
    crowded: Arc<ServerConfig>,
    /// Permits for members while the node is busy.
    members: FairLimit<NodeId>,
    pace: SourcePace,
    /// Handshakes without a permit, the oldest first.
    waiting: VecDeque<Waiting>,
}

struct Waiting {
    incoming: Incoming,
    source: Source,
    since: Instant,
}

impl Admission {
    fn arrive(&mut self, incoming: Incoming) {
        let source = Source::from(incoming.remote_address().ip());
        let is_held_back = self.pace.holds_back(source, Instant::now());
        let is_busy = is_held_back
            || !self.waiting.is_empty()
            || self.shared.incoming.handshakes.in_use() >= RETRY_ABOVE;
        // Before the permit, so that a forged address never takes the place of a real peer.
        if is_busy && !incoming.remote_address_validated() && incoming.may_retry() {
            // Fails only without `may_retry`.
            let _ = incoming.retry();
            return;
        }
        if is_busy && let Some(permit) = self.member_permit(&incoming) {
            return self.begin(incoming, permit, Load::BusyWithOthers);
        }
        if !is_held_back && let Some(permit) = self.permit(source) {
            let load = if is_busy { Load::Crowded } else { Load::Quiet };
            return self.begin(incoming, permit, load);
        }
        self.drop_oldest(usize::from(self.waiting.len() >= MAX_WAITING_HANDSHAKES));
        self.waiting.push_back(Waiting {
            incoming,
            source,
            since: Instant::now(),
        });
    }

    /// Begins the waiting handshakes that get a permit.
    fn begin_waiting(&mut self) {
        // By then, every peer has given its attempt up.
        let is_expired = |waiting: &Waiting| waiting.since.elapsed() >= CLIENT_PACE.idle_timeout;
        self.drop_oldest(self.waiting.partition_point(is_expired));
        let mut full = Vec::new();
        let mut held_back = Vec::new();
        while full.len() <= MAX_FULL_SOURCES {
            let newest = self
                .waiting
                .iter()
                .rposition(|waiting| !full.contains(&waiting.source) && !held_back.contains(&waiting.source));
            let Some((at, waiting)) = newest.and_then(|at| Some((at, self.waiting.remove(at)?))) else {
                return;
            };
            if self.pace.holds_back(waiting.source, Instant::now()) {
                held_back.push(waiting.source);
                self.waiting.insert(at, waiting);
            } else if let Some(permit) = self.permit(waiting.source) {
                self.begin(waiting.incoming, permit, Load::Crowded);
            } else {
                full.push(waiting.source);
                self.waiting.insert(at, waiting);
            }
        }
    }

    /// Permit for a handshake from `source`. If it replaces another handshake, all waiting ones are dropped.
    fn permit(&mut self, source: Source) -> Option<FairPermit> {
        let handshakes = &self.shared.incoming.handshakes;
        let before = handshakes.in_use();
        let permit = handshakes.try_acquire(source)?;
        if handshakes.in_use() <= before {
            self.drop_oldest(self.waiting.len());
        }
        Some(permit)
    }

    fn drop_oldest(&mut self, count: usize) {
        for waiting in self.waiting.drain(..count) {
            Dialler::Peer.handshake_failed("too-many-handshakes");
            waiting.incoming.ignore();
        }
    }

    /// Permit of the member that listens at the address of `incoming`. Members dial from that socket.
    fn member_permit(&self, incoming: &Incoming) -> Option<FairPermit> {
        let remote = plain_addr(incoming.remote_address());
        let addr = PeerAddr::from(remote);
        let peers: Vec<_> = lock(&self.shared.peers).values().cloned().collect();
        let member = peers
            .iter()
            .find(|peer| peer.remote() == Some(remote) || peer.addrs().contains(&addr))?;
        self.members.try_acquire(member.node)
    }

    fn begin(&mut self, incoming: Incoming, permit: FairPermit, load: Load) {
        let remote = plain_addr(incoming.remote_address());
        let crowded = (load == Load::Crowded).then(|| Arc::clone(&self.crowded));
        let progress = self.pace.begin(remote.ip().into(), Instant::now());
        let handshake = async move {
            let connecting = match crowded {
                Some(config) => incoming.accept_with(config),
                None => incoming.accept(),
            };
            let connection = connecting?.await?;
            progress.complete(Instant::now());
            Ok(Connection::Quic(connection))
        };
        let arrival = Arrival {
            remote,
            permit,
            time_limit: match load {
                Load::Quiet => HELLO_TIMEOUT,
                Load::BusyWithOthers | Load::Crowded => BUSY_HANDSHAKE_TIMEOUT,
            },
            handshake: handshake.boxed(),
        };
        self.shared.tasks.spawn(serve(Arc::clone(&self.shared), arrival));
    }
}

/// Load under which a handshake begins.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Load {
    Quiet,
    /// The node is busy, and the peer is a member, whose lost packets must be repeated soon.
    BusyWithOthers,
    /// The node is busy, and the peer may be one of a crowd.
    Crowded,
}
