//! Admission of incoming QUIC handshakes: decides which handshakes begin now, and which wait.
//!
//! A handshake needs a permit to begin. If no permit is free, the handshake waits in a queue, provided that the peer
//! has proven its address. Queueing is cheaper than refusing, because a refused peer computes new keys and dials again.
//!
//! - **The newest handshake begins first**, because its peer is the least likely to have given up. A peer that arrives
//!   after a burst of other peers also does not have to wait behind them.
//! - **Each source address is [paced](super::source_pace).** It begins new handshakes only as fast as it completes
//!   earlier handshakes.
//! - **Members have separate permits**, if they dial from a known address.
//! - **A stalled handshake empties the queue.** If permits run out, the node may revoke the permit of a stalled
//!   handshake. Such a handshake may be part of an attack, so the node then drops all waiting handshakes too. A long
//!   queue would help the attacker, and would cost memory.
//!
//! A dropped handshake gets no answer. Its peer retransmits the first packets, and the handshake then arrives again.

use std::{collections::VecDeque, sync::Arc};

use futures_util::FutureExt as _;
use quinn::{Endpoint, Incoming, ServerConfig};
use rivven_transport_rpc::{FairLimit, FairPermit, Source, internal::Dialler, plain_addr};
use rivven_types::{NodeId, PeerAddr, internal::lock};
use tokio::time::{Instant, sleep_until};

use super::{
    accept::{Arrival, serve},
    carrier::Connection,
    shared::Shared,
    source_pace::SourcePace,
};
use crate::limits::{
    ADMISSION_INTERVAL, BUSY_HANDSHAKE_TIMEOUT, CLIENT_PACE, HANDSHAKES, HELLO_TIMEOUT,
    MAX_WAITING_HANDSHAKES, MEMBER_HANDSHAKES, RETRY_ABOVE,
};

/// Number of source addresses that use up all handshake permits if each takes its maximum.
///
/// `begin_waiting` uses this number to detect that no permit is left. If more sources than this are refused a permit,
/// the per-source limit cannot explain all those refusals, so it stops trying further sources.
const MAX_FULL_SOURCES: usize = HANDSHAKES.permits / HANDSHAKES.per_source;

/// Accepts connections until the endpoint is closed.
///
/// `crowded` is the configuration for handshakes that begin while the node is busy with many other handshakes.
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
    /// Separate handshake permits for members of the cluster, which are used while the node is busy.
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
        // Make the peer prove its address before it gets a permit. Otherwise a packet with a forged address could take
        // the permit of a real peer.
        if is_busy && !incoming.remote_address_validated() && incoming.may_retry() {
            // `retry` fails only if `may_retry` is false, which was ruled out above.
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

    /// Begins as many waiting handshakes as can get a permit, the newest first.
    fn begin_waiting(&mut self) {
        // Drop the handshakes that have waited for a whole idle timeout. Their peers have already given up.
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

    /// Takes a permit for a handshake from `source`.
    ///
    /// If no permit is free, the permit of a stalled handshake may be revoked and reused. In that case, this method
    /// also drops all queued handshakes, so that an attacker cannot build up a long queue.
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

    /// Takes one of the permits for members, if `incoming` comes from the address of a known member. The address
    /// identifies the member, because a member dials from the socket on which it listens.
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

/// How busy the node is when a handshake begins. This decides the handshake's timeout, and how soon its packets are
/// retransmitted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Load {
    Quiet,
    /// The node is busy, and the peer is a member of the cluster. The handshake gets the long `BUSY_HANDSHAKE_TIMEOUT`,
    /// but retransmits its packets as quickly as usual.
    BusyWithOthers,
    /// The node is busy, and the peer may be one of many clients that connect at once. The handshake gets the long
    /// `BUSY_HANDSHAKE_TIMEOUT`. It also waits longer before it retransmits, because a late answer is more likely than
    /// a lost packet.
    Crowded,
}
