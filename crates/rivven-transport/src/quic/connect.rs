//! Handshakes with a peer at all of its known addresses.

use std::{
    future::pending,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use rivven_transport_rpc::{LinkFault, internal::Dialler, plain_addr};
use rivven_types::{NodeId, PeerAddr, internal::lock};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{
    carrier::Connection,
    config::SERVER_NAME,
    guard::Certified,
    hello::Refusal,
    hello_exchange::{failed, unanswered},
    mtu_probe,
    peer::Peer,
    route::{DialError, Route},
    shared::Shared,
    trust::Side,
    version_probe::{Listens, listens},
};
use crate::limits::{
    DIAL_STAGGER, DIAL_TIMEOUT, FAST_PROBERS, MAX_PEER_ADDRESSES, MAX_PROBE_SLOWDOWN, PROBE_INTERVAL,
    QUICK_ATTEMPTS, SLOW_PROBE_INTERVAL,
};

/// Addresses tried in the last attempt.
pub(super) type Tried = Mutex<Vec<SocketAddr>>;

/// Version probes that accompany a handshake.
#[derive(Clone, Copy)]
pub(super) struct Probes<'a> {
    interval: Duration,
    /// Route that is told when the peer answers a probe.
    route: &'a Route,
}

/// Connects to `peer` at the address that answers first: the one announced last, earlier ones, or the one it
/// connected from. Its certificate distinguishes it from other nodes that use these addresses by now.
pub(super) async fn reach_peer(
    shared: &Arc<Shared>,
    peer: &Peer,
    route: &Route,
    (attempt, tried): (u32, &Tried),
) -> Result<Connection, DialError> {
    let until = Instant::now() + DIAL_TIMEOUT + shared.handshake_delay();
    let interval = probe_interval(attempt);
    let limits = (Some(Probes { interval, route }), until);
    lock(tried).clear();
    let reach_name = |addr: PeerAddr| async move {
        let remotes = resolve(shared, &addr, until).await?;
        lock(tried).extend(&remotes);
        first_of(remotes, until, |remote| {
            reach_node(shared, remote, peer.node, limits)
        })
        .await
    };
    first_of(peer.addrs(), until, reach_name).await
}

/// Tries `all` in parallel with staggered starts, until one succeeds (RFC 8305, section 5). So a dead address
/// costs a short delay instead of a whole attempt. The last one starts before half of the time is over.
pub(super) async fn first_of<W, T, F: Future<Output = Result<T, DialError>>>(
    all: Vec<W>,
    until: Instant,
    attempt: impl Fn(W) -> F,
) -> Result<T, DialError> {
    let count = u32::try_from(all.len()).unwrap_or(u32::MAX).max(1);
    let left = until.saturating_duration_since(Instant::now());
    let pause = DIAL_STAGGER.min(left / 2 / count);
    let attempts = all.into_iter().zip(0_u32..).map(|(one, before)| {
        let attempt = attempt(one);
        async move {
            // Even a sleep of zero lasts until the next millisecond.
            if before > 0 {
                sleep(pause * before).await;
            }
            attempt.await
        }
    });
    let mut attempts: FuturesUnordered<_> = attempts.collect();
    let mut failure = DialError::Unreachable("no address is known for this node".into());
    let mut silent = true;
    while let Some(tried) = attempts.next().await {
        match tried {
            Ok(found) => return Ok(found),
            // An answer from an unsuitable node is more informative than no answer.
            Err(error) if silent => {
                silent = matches!(error, DialError::Unreachable(_));
                failure = error;
            }
            Err(_) => {}
        }
    }
    Err(failure)
}

/// Connects to `node` at `remote`, and refuses any other node.
async fn reach_node(
    shared: &Shared,
    remote: SocketAddr,
    node: NodeId,
    (probes, until): (Option<Probes<'_>>, Instant),
) -> Result<Connection, DialError> {
    expect_node(shared, reach_until(until, shared, remote, probes).await?, node)
}

/// Refuses a connection on which another node than `node` has answered.
pub(super) fn expect_node(
    shared: &Shared,
    connection: Connection,
    node: NodeId,
) -> Result<Connection, DialError> {
    let remote = plain_addr(connection.remote_address());
    let refusal = match Certified::of(&connection, Side::Answered, &shared.trust) {
        Ok(certified) if certified.name.subject.node() == node => return Ok(connection),
        Ok(certified) => Refusal::Unexpected {
            found: certified.name.subject.node(),
            expected: node,
        },
        Err(refusal) => refusal,
    };
    Err(failed(shared, remote, Some(&connection), &refusal.into()))
}

pub(super) async fn reach_until(
    until: Instant,
    shared: &Shared,
    remote: SocketAddr,
    probes: Option<Probes<'_>>,
) -> Result<Connection, DialError> {
    let mut is_mtu_too_small = false;
    let reached = tokio::select! {
        biased;
        reached = timeout_at(until, reach(shared, remote, probes)) => reached.ok().and_then(Result::transpose),
        () = async {
            // A client probes only its seeds. Thousands of them may find a member late at the same time.
            if shared.is_member() || probes.is_none() {
                is_mtu_too_small = Box::pin(mtu_probe::is_too_small(shared.local_addr, remote)).await;
            }
            pending().await
        } => None,
    };
    reached.unwrap_or_else(|| match unanswered(shared, remote) {
        _ if is_mtu_too_small => Err(DialError::Faulty(
            LinkFault::MtuTooSmall,
            mtu_probe::cause(remote),
        )),
        error => Err(error),
    })
}

/// Performs a handshake with the node at `remote`. If `probes` is set, version probes detect that a peer starts
/// to listen later; then a second handshake starts, and the first one to complete is used.
///
/// Returns `None` if probes stay unanswered for [`DIAL_TIMEOUT`]. Only a busy node is worth a longer wait.
async fn reach(
    shared: &Shared,
    remote: SocketAddr,
    probes: Option<Probes<'_>>,
) -> Result<Option<Connection>, DialError> {
    let begin = || {
        shared
            .connect(remote, SERVER_NAME)
            .map_err(DialError::Unreachable)
    };
    let probing = async {
        let Some(Probes { interval, route }) = probes else {
            return pending().await;
        };
        let since = probe(shared, remote, interval).await;
        route.note_answer();
        since
    };
    let mut first = begin()?;
    let answered = tokio::select! {
        biased;
        answered = &mut first => answered,
        probed = timeout(DIAL_TIMEOUT, probing) => match probed {
            // In a crowd the first probe may have been lost, and a second handshake would double the work of the node.
            Ok(Listens::Newly) if shared.handshake_delay().is_zero() => {
                let second = begin()?;
                tokio::select! {
                    biased;
                    answered = second => answered,
                    answered = first => answered,
                }
            }
            Ok(Listens::Already | Listens::Newly) => tokio::select! {
                biased;
                answered = first => answered,
                () = falls_silent(shared, remote) => return Ok(None),
            },
            Err(_) => return Ok(None),
        },
    };
    answered
        .map(|connection| Some(Connection::Quic(connection)))
        .map_err(|error| failed(shared, remote, None, &error.into()))
}

/// Resolves when the node at `remote` no longer answers probes, because it has died while a handshake waits there.
async fn falls_silent(shared: &Shared, remote: SocketAddr) {
    loop {
        sleep(2 * DIAL_TIMEOUT).await;
        if timeout(DIAL_TIMEOUT, probe(shared, remote, PROBE_INTERVAL))
            .await
            .is_err()
        {
            return;
        }
    }
}

/// Resolves when a process answers a version probe at `remote`. Never resolves for peers beyond
/// [`MAX_VERSION_PROBES`](crate::limits::MAX_VERSION_PROBES): those are found by QUIC's retransmissions or the next
/// attempt.
async fn probe(shared: &Shared, remote: SocketAddr, interval: Duration) -> Listens {
    if let Ok(_permit) = shared.version_probes.try_acquire() {
        let peers = shared.is_member().then(|| shared.allowed_peers());
        if let Some(since) = listens(shared.local_addr, remote, interval * probe_slowdown(peers)).await {
            return since;
        }
    }
    pending().await
}

/// Sends version probes to `addrs` for [`DIAL_TIMEOUT`], and returns since when a process listens at one of them.
pub(super) async fn listens_at(shared: &Shared, addrs: Vec<PeerAddr>) -> Result<Listens, DialError> {
    let until = Instant::now() + DIAL_TIMEOUT;
    let at_remote = |remote: SocketAddr| async move {
        let probed = timeout_at(until, probe(shared, remote, PROBE_INTERVAL)).await;
        probed.map_err(|_| unanswered(shared, remote))
    };
    let at_name = |addr: PeerAddr| async move {
        let remotes = resolve(shared, &addr, until).await?;
        first_of(remotes, until, at_remote).await
    };
    first_of(addrs, until, at_name).await
}

/// Resolves when a process starts to listen at an address of the last attempt.
pub(super) async fn returns(shared: &Shared, tried: &Tried) {
    let remotes = lock(tried).clone();
    let remotes = remotes.into_iter().take(MAX_PEER_ADDRESSES);
    let mut probes: FuturesUnordered<_> = remotes
        .map(|remote| probe(shared, remote, SLOW_PROBE_INTERVAL))
        .collect();
    while let Some(since) = probes.next().await {
        if since == Listens::Newly {
            return;
        }
    }
    pending().await
}

/// Interval of version probes during an attempt.
const fn probe_interval(attempt: u32) -> Duration {
    if attempt < QUICK_ATTEMPTS {
        PROBE_INTERVAL
    } else {
        SLOW_PROBE_INTERVAL
    }
}

/// Factor for the interval of version probes, which all `peers` of a member may send to the same node. `None` for a
/// client, which cannot know how many others there are.
fn probe_slowdown(peers: Option<usize>) -> u32 {
    let factor = peers.and_then(|peers| u32::try_from(peers / FAST_PROBERS).ok());
    factor.map_or(MAX_PROBE_SLOWDOWN, |factor| factor.clamp(1, MAX_PROBE_SLOWDOWN))
}

/// Resolves `addr` to at least one address, in the order in which to try them.
pub(super) async fn resolve(
    shared: &Shared,
    addr: &PeerAddr,
    until: Instant,
) -> Result<Vec<SocketAddr>, DialError> {
    let found = shared
        .lookups
        .addresses(addr, &shared.tasks, shared.local_addr.ip());
    let Ok(found) = timeout_at(until, found).await else {
        Dialler::Us.handshake_failed("timeout");
        let cause = format!("the resolver did not answer for {addr}");
        return Err(DialError::Unreachable(cause));
    };
    let mut remotes = found.map_err(DialError::Unreachable)?;
    // Nodes listen on IPv4 alone by default. A member keeps the resolver's order, which decides the address that it
    // advertises.
    if !shared.is_member() {
        remotes.sort_by_key(SocketAddr::is_ipv6);
    }
    Ok(remotes)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn the_first_address_is_tried_without_a_timer() {
        let until = Instant::now() + DIAL_TIMEOUT;
        let first = first_of(vec![1, 2], until, |addr| std::future::ready(Ok(addr)));
        assert_eq!(first.now_or_never(), Some(Ok(1)));
    }

    #[test]
    fn a_dead_node_gets_few_probes_in_a_cluster_of_any_size() {
        let per_second = |peers: u32| {
            let interval = PROBE_INTERVAL * probe_slowdown(usize::try_from(peers).ok());
            f64::from(peers) / interval.as_secs_f64()
        };
        assert_eq!(probe_slowdown(Some(6)), 1);
        assert!((1..128).all(|peers| per_second(peers) < 800.0));
        assert_eq!(probe_slowdown(None), MAX_PROBE_SLOWDOWN);
    }
}
