//! Repeated DNS lookups of known peers, because the addresses behind a headless service change.

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
    vec::Vec,
};

use rivven_transport_rpc::TaskGroup;
use rivven_types::{PeerAddr, internal::Backoff};
use tokio::{
    net::lookup_host,
    time::{Instant, sleep},
};
use tracing::{info, warn};

use super::shared::Shared;
use crate::{Command, config::MAX_SEEDS};

/// Delay after the first failed lookup; doubles up to [`REFRESH`].
const FIRST_RETRY: Duration = Duration::from_millis(500);

/// Delay after a successful lookup.
const REFRESH: Duration = Duration::from_secs(15);

/// Time for which failed lookups are normal, because the names of a starting cluster appear one after the other.
const START_TIME: Duration = Duration::from_secs(30);

/// Addresses of the known peers by index. A name that no longer resolves keeps its last addresses.
type Table = Arc<Mutex<BTreeMap<usize, Vec<SocketAddr>>>>;

/// Known addresses of members and of this node.
pub(super) struct KnownAddrs {
    /// Configured peers.
    pub(super) peers: Vec<PeerAddr>,
    /// Addresses from the peers file.
    pub(super) remembered: Vec<SocketAddr>,
    /// Address that others are told.
    pub(super) advertise: Option<PeerAddr>,
}

/// Passes the addresses of the known peers to the protocol core, and the advertised address if it is a name.
pub(super) fn start(tasks: &TaskGroup, shared: &Arc<Shared>, known: KnownAddrs, port: u16) {
    let KnownAddrs {
        peers,
        remembered,
        advertise,
    } = known;
    let table = Table::default();
    let mut names = Vec::new();
    if !remembered.is_empty() {
        // The highest index sorts these after the configured peers.
        publish(shared, &table, usize::MAX, remembered);
    }
    for (index, peer) in peers.into_iter().enumerate() {
        match peer.as_socket_addr() {
            Some(addr) => publish(shared, &table, index, [addr].to_vec()),
            None => names.push((index, peer)),
        }
    }
    for (index, peer) in names {
        let shared = Arc::clone(shared);
        let table = Arc::clone(&table);
        tasks.spawn_loop(
            "gossip-lookup",
            keep_looking_up(peer, look_up, move |found| publish(&shared, &table, index, found)),
        );
    }
    if let Some(name) = advertise.filter(|addr| addr.as_socket_addr().is_none()) {
        let shared = Arc::clone(shared);
        tasks.spawn_loop(
            "gossip-lookup",
            keep_looking_up(name, look_up, move |found| {
                if let Some(addr) = found.first() {
                    shared.command(Command::Advertise(with_port(*addr, port)));
                }
            }),
        );
    }
}

/// Sets the port of `addr` to `port` if it is 0.
pub(super) const fn with_port(mut addr: SocketAddr, port: u16) -> SocketAddr {
    if addr.port() == 0 {
        addr.set_port(port);
    }
    addr
}

fn publish(shared: &Shared, table: &Table, index: usize, found: Vec<SocketAddr>) {
    let mut table = table.lock().unwrap_or_else(PoisonError::into_inner);
    table.insert(index, found);
    let mut seeds: Vec<_> = Vec::new();
    // The core uses a limited number of addresses; those of the first peers take precedence.
    for addr in table.values().flatten() {
        if !seeds.contains(addr) && seeds.len() < MAX_SEEDS {
            seeds.push(*addr);
        }
    }
    drop(table);
    shared.command(Command::Seeds(seeds));
}

/// Looks up `peer` forever: a name that does not resolve may belong to a peer that has not started yet. A lookup has no
/// timeout of its own, because even a late answer is useful.
async fn keep_looking_up<F: Future<Output = io::Result<Vec<SocketAddr>>>>(
    peer: PeerAddr,
    look_up: impl Fn(PeerAddr) -> F,
    mut found: impl FnMut(Vec<SocketAddr>),
) {
    let mut retry = Backoff::new(FIRST_RETRY, REFRESH);
    let mut failing: Option<Instant> = None;
    let mut warned = false;
    loop {
        match look_up(peer.clone()).await {
            Ok(addrs) => {
                if failing.take().is_some() {
                    info!(%peer, "peer name resolves");
                }
                retry.reset();
                warned = false;
                found(addrs);
                sleep(REFRESH).await;
            }
            Err(error) => {
                let since = *failing.get_or_insert_with(|| {
                    info!(%peer, %error, "peer name does not resolve yet; retrying until it does");
                    Instant::now()
                });
                if since.elapsed() >= START_TIME && !std::mem::replace(&mut warned, true) {
                    warn!(%peer, %error, "peer name does not resolve; retrying until it does");
                }
                sleep(retry.advance()).await;
            }
        }
    }
}

async fn look_up(peer: PeerAddr) -> io::Result<Vec<SocketAddr>> {
    let mut addrs: Vec<_> = lookup_host((peer.host(), peer.port())).await?.collect();
    addrs.sort_unstable();
    addrs.dedup();
    if addrs.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address"));
    }
    Ok(addrs)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_resolver_is_waited_for_and_a_name_that_appears_late_is_found() {
        const SLOW: Duration = Duration::from_secs(25);
        let begun = Instant::now();
        let asked = RefCell::new(0);
        let look_up = |peer: PeerAddr| {
            asked.replace_with(|asked| *asked + 1);
            let exists = *asked.borrow() > 2;
            async move {
                sleep(SLOW).await;
                let addr = SocketAddr::from(([10, 0, 0, 1], peer.port()));
                exists
                    .then(|| [addr].to_vec())
                    .ok_or_else(|| io::ErrorKind::NotFound.into())
            }
        };
        let found = RefCell::new(Vec::new());
        let looking = keep_looking_up("node.example:7946".parse().unwrap(), look_up, |addrs| {
            found.borrow_mut().push((begun.elapsed(), addrs));
        });
        let limit = SLOW * 4;
        assert!(tokio::time::timeout(limit, looking).await.is_err());
        let expected = SLOW * 3 + FIRST_RETRY * 3;
        let found = found.into_inner();
        assert_eq!(found.len(), 1);
        assert!(
            found[0].0 >= expected && found[0].0 < expected + Duration::from_secs(1),
            "{found:?}"
        );
        assert_eq!(found[0].1, [SocketAddr::from(([10, 0, 0, 1], 7_946))]);
    }
}
