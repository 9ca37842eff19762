//! TCP load balancer on a host of its own, which spreads the connections to its one port over the nodes.
//!
//! During a round of the nemesis, the balancer has three faults:
//!
//! - A *half-open* connection loses all bytes in both directions, and neither end is told.
//! - A *stalled reader* passes requests on, but does not read from the node for some seconds.
//! - An *idle* connection is closed.
//!
//! Each connection that is open at the start of a round gets one of the first two faults, after its next bytes. Later
//! connections get neither, so a client that replaces its connections must make progress during the round.

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use anyhow::Result;
use rivven_cluster::NodeId;
use rivven_node::harness::{Machine as _, until};
use rivven_types::internal::SplitMix64;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};

use super::haproxy::Haproxy;
use crate::cluster_test::{
    context::{Context, STEP_LIMIT},
    hosts::Host,
};

/// Port of every node, and port of the balancer.
pub(super) const NODE_PORT: u16 = 9093;
const PORT: u16 = 9000;

/// Time without a byte after which a connection is dropped during a round. An idle client pings only every 11 s, and a
/// round lasts at least 5 s. A handshake over the slowest links of the nemesis is silent for up to 2 s.
pub(super) const IDLE_LIMIT: Duration = Duration::from_secs(3);

/// Shortest and longest stall. A client gives up a silent connection after about 4 s, so it outlasts only some stalls.
const MIN_STALL: Duration = Duration::from_secs(1);
const MAX_STALL: Duration = Duration::from_secs(6);

/// Time limit of a connection to a node. After it, the connection of the client is closed.
const CONNECT_LIMIT: Duration = Duration::from_secs(3);

/// Size of one read.
const READ_BYTES: usize = 16 << 10;

/// Stream of the seed from which the balancer draws, so that it does not change the other faults of that seed.
const RANDOM_STREAM: u64 = 1;

/// Program that chooses the node for a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster_test) enum Spread {
    /// The balancer itself, which is told the sick nodes.
    InTurn,
    /// HAProxy, to which the balancer passes all connections. It must find the sick nodes by its own checks.
    ByHaproxy,
}

/// Running balancer. It stops when this is dropped.
#[derive(Debug)]
pub(super) struct Balancer {
    address: SocketAddr,
    /// Address at which each node is reached: its own, or that of HAProxy.
    nodes: BTreeMap<NodeId, SocketAddr>,
    _haproxy: Option<Haproxy>,
    shared: Arc<Shared>,
    _accepting: JoinSet<()>,
}

#[derive(Debug)]
struct Shared {
    is_in_round: watch::Sender<bool>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// Nodes that get new connections, in turn.
    targets: Vec<SocketAddr>,
    accepted: usize,
    random: SplitMix64,
    /// The two kinds of [`Fault`] alternate, so that two connections are enough to cause both.
    is_half_open_next: bool,
    counts: Counts,
}

/// Number of connections that each fault has hit.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    half_open: usize,
    stalled: usize,
    idle: usize,
}

/// Fault of a connection that is in use.
#[derive(Clone, Copy, Debug)]
enum Fault {
    HalfOpen,
    Stall(Duration),
}

impl Balancer {
    /// Adds the host, and starts a balancer without faults on it. The nodes must not have started yet.
    pub(super) fn start(context: &Context<'_>, spread: Spread) -> Result<Self> {
        let haproxy = match spread {
            Spread::InTurn => None,
            Spread::ByHaproxy => Some(Haproxy::start(context, NODE_PORT)?),
        };
        let mut nodes = BTreeMap::new();
        for node in context.harness.ids() {
            context.harness.configure(node, |config| {
                config.tcp_clients = Some(true);
                Ok(())
            })?;
            let host = context.host(node)?;
            let own = host.ipv4_address(NODE_PORT)?;
            nodes.insert(node, haproxy.as_ref().map_or(own, |haproxy| haproxy.address));
        }
        let host = context.network()?.add_host("balancer")?;
        let address = host.ipv4_address(PORT)?;
        let listener = host.inside(|| std::net::TcpListener::bind(address))?;
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        let shared = Arc::new(Shared::new(context.seed, nodes.values().copied().collect()));
        let mut accepting = JoinSet::new();
        accepting.spawn(accept(listener, host, Arc::clone(&shared)));
        Ok(Self {
            address,
            nodes,
            _haproxy: haproxy,
            shared,
            _accepting: accepting,
        })
    }

    pub(super) const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Starts the faults of a round, and waits until one connection is half-open and one is stalled. Two connections
    /// must be in use.
    ///
    /// New connections go only to the nodes `healthy`, as if the balancer had health checks. Without those, a client
    /// could reach a suspended node any number of times, and no time limit would hold for its progress.
    pub(super) async fn disturb(&self, healthy: &[NodeId]) -> Result<()> {
        let targets = healthy.iter().filter_map(|node| self.nodes.get(node));
        self.shared.state().targets = targets.copied().collect();
        let before = self.shared.state().counts;
        self.shared.is_in_round.send_replace(true);
        let has_both = |now: Counts| now.half_open > before.half_open && now.stalled > before.stalled;
        self.await_counts("the balancer hits two connections", has_both)
            .await
    }

    /// Waits until an idle connection has been dropped, in this round or an earlier one.
    pub(super) async fn await_idle_drop(&self) -> Result<()> {
        self.await_counts("the balancer drops an idle connection", |now| now.idle > 0)
            .await
    }

    /// Ends all faults: stalled readers go on, half-open connections are closed, and idle ones stay open.
    pub(super) fn heal(&self) {
        self.shared.state().targets = self.nodes.values().copied().collect();
        self.shared.is_in_round.send_replace(false);
    }

    /// Stops the balancer, and records how often it has caused each fault.
    pub(super) fn finish(self, context: &mut Context<'_>) {
        let counts = self.shared.state().counts;
        context.facts.count("half-open connections", counts.half_open);
        context.facts.count("stalled readers", counts.stalled);
        context.facts.count("dropped idle connections", counts.idle);
    }

    async fn await_counts(&self, what: &str, is_enough: impl Fn(Counts) -> bool) -> Result<()> {
        until(what, STEP_LIMIT, || async {
            let counts = self.shared.state().counts;
            is_enough(counts)
                .then_some(())
                .ok_or_else(|| format!("{counts:?}"))
        })
        .await
    }
}

async fn accept(listener: TcpListener, host: Arc<Host>, shared: Arc<Shared>) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        connections.spawn(serve(client, Arc::clone(&host), Arc::clone(&shared)));
        // Forget the connections that have ended. Their errors are expected, and the clients have seen them.
        while connections.try_join_next().is_some() {}
    }
}

async fn serve(client: TcpStream, host: Arc<Host>, shared: Arc<Shared>) -> io::Result<()> {
    let target = shared.state().next_target();
    let target = target.ok_or(io::ErrorKind::HostUnreachable)?;
    let socket = host.socket(target)?;
    let node = timeout(CONNECT_LIMIT, socket.connect(target)).await??;
    client.set_nodelay(true)?;
    node.set_nodelay(true)?;
    shared.forward(client, node).await
}

impl Shared {
    fn new(seed: u64, targets: Vec<SocketAddr>) -> Self {
        let mut random = SplitMix64::new(seed, RANDOM_STREAM);
        let is_half_open_next = random.below(2) == 0;
        Self {
            is_in_round: watch::Sender::new(false),
            state: Mutex::new(State {
                targets,
                accepted: 0,
                random,
                is_half_open_next,
                counts: Counts::default(),
            }),
        }
    }

    /// Copies bytes in both directions, until one end closes the connection or a fault ends it.
    async fn forward<S: AsyncRead + AsyncWrite + Unpin>(&self, mut client: S, mut node: S) -> io::Result<()> {
        let mut is_in_round = self.is_in_round.subscribe();
        let mut request: Vec<u8> = Vec::with_capacity(READ_BYTES);
        let mut answer: Vec<u8> = Vec::with_capacity(READ_BYTES);
        let mut last_bytes = Instant::now();
        let mut is_fault_due = false;
        let mut stalled_until: Option<Instant> = None;
        loop {
            let drops_idle = *is_in_round.borrow();
            let timer = stalled_until.unwrap_or(last_bytes + IDLE_LIMIT);
            tokio::select! {
                biased;
                _ = is_in_round.changed() => {
                    is_fault_due = *is_in_round.borrow();
                    stalled_until = None;
                    continue;
                }
                read = node.read_buf(&mut answer), if stalled_until.is_none() => {
                    read?;
                    pass_on(&mut answer, &mut client).await?;
                }
                read = client.read_buf(&mut request) => {
                    read?;
                    pass_on(&mut request, &mut node).await?;
                }
                () = sleep_until(timer), if drops_idle => {
                    if stalled_until.take().is_some() {
                        continue;
                    }
                    self.state().counts.idle += 1;
                    return Ok(());
                }
            }
            last_bytes = Instant::now();
            // The fault begins after bytes were passed on, so the node often executes a request whose answer is lost.
            if std::mem::take(&mut is_fault_due) {
                let fault = self.state().next_fault();
                match fault {
                    Fault::Stall(time) => stalled_until = Some(last_bytes + time),
                    Fault::HalfOpen => break,
                }
            }
        }
        // Both ends stay open until the round ends, even if one of them is closed by its peer.
        let discarding = async {
            tokio::join!(discard(&mut client), discard(&mut node));
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            _ = is_in_round.changed() => {}
            () = discarding => {}
        }
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn next_target(&mut self) -> Option<SocketAddr> {
        self.accepted += 1;
        let index = self.accepted.checked_rem(self.targets.len())?;
        self.targets.get(index).copied()
    }

    fn next_fault(&mut self) -> Fault {
        let is_half_open = self.is_half_open_next;
        self.is_half_open_next = !is_half_open;
        if is_half_open {
            self.counts.half_open += 1;
            Fault::HalfOpen
        } else {
            self.counts.stalled += 1;
            Fault::Stall(MIN_STALL + self.random.up_to(MAX_STALL - MIN_STALL))
        }
    }
}

/// Moves the bytes of a read to the other end. A read without bytes is the end of the connection.
async fn pass_on(bytes: &mut Vec<u8>, to: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    if bytes.is_empty() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    to.write_all(bytes.as_slice()).await?;
    bytes.clear();
    Ok(())
}

/// Reads until the end of the connection or an error.
async fn discard(from: &mut (impl AsyncRead + Unpin)) {
    let _ = tokio::io::copy(from, &mut tokio::io::sink()).await;
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{DuplexStream, duplex},
        time::sleep,
    };

    use super::*;

    const MOMENT: Duration = Duration::from_millis(10);
    const LONG: Duration = Duration::from_secs(60);

    /// Connection through the balancer, with its two ends.
    struct Connection {
        client: DuplexStream,
        node: DuplexStream,
        _forwarding: JoinSet<io::Result<()>>,
    }

    #[derive(Debug, PartialEq, Eq)]
    enum Seen {
        Byte,
        Nothing,
        Closed,
    }

    async fn connect(shared: &Arc<Shared>) -> Connection {
        let (client, to_client) = duplex(64);
        let (node, to_node) = duplex(64);
        let shared = Arc::clone(shared);
        let mut forwarding = JoinSet::new();
        forwarding.spawn(async move { shared.forward(to_client, to_node).await });
        sleep(MOMENT).await;
        Connection {
            client,
            node,
            _forwarding: forwarding,
        }
    }

    async fn read(end: &mut DuplexStream, within: Duration) -> Seen {
        match timeout(within, end.read_u8()).await {
            Ok(Ok(_)) => Seen::Byte,
            Ok(Err(_)) => Seen::Closed,
            Err(_) => Seen::Nothing,
        }
    }

    async fn send(from: &mut DuplexStream, to: &mut DuplexStream) -> Seen {
        from.write_u8(1).await.unwrap();
        read(to, MOMENT).await
    }

    /// Balancer in a round, and a connection that has passed one request and has then got its fault.
    async fn hit(is_half_open: bool) -> (Arc<Shared>, Connection) {
        let shared = Arc::new(Shared::new(1, Vec::new()));
        shared.state().is_half_open_next = is_half_open;
        let mut ends = connect(&shared).await;
        shared.is_in_round.send_replace(true);
        assert_eq!(send(&mut ends.client, &mut ends.node).await, Seen::Byte);
        (shared, ends)
    }

    #[tokio::test(start_paused = true)]
    async fn a_half_open_connection_passes_neither_bytes_nor_a_close_until_the_round_ends() {
        let (shared, mut ends) = hit(true).await;
        assert_eq!(send(&mut ends.node, &mut ends.client).await, Seen::Nothing);
        assert_eq!(send(&mut ends.client, &mut ends.node).await, Seen::Nothing);
        ends.client.shutdown().await.unwrap();
        assert_eq!(read(&mut ends.node, LONG).await, Seen::Nothing);
        shared.is_in_round.send_replace(false);
        assert_eq!(read(&mut ends.node, MOMENT).await, Seen::Closed);
        assert_eq!(shared.state().counts.half_open, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_reader_passes_requests_at_once_and_answers_later() {
        let (shared, mut ends) = hit(false).await;
        assert_eq!(send(&mut ends.node, &mut ends.client).await, Seen::Nothing);
        assert_eq!(send(&mut ends.client, &mut ends.node).await, Seen::Byte);
        assert_eq!(read(&mut ends.client, MIN_STALL / 2).await, Seen::Nothing);
        assert_eq!(read(&mut ends.client, MAX_STALL).await, Seen::Byte);
        assert_eq!(send(&mut ends.node, &mut ends.client).await, Seen::Byte);
        assert_eq!(shared.state().counts.stalled, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_connection_is_dropped_only_during_a_round() {
        let shared = Arc::new(Shared::new(1, Vec::new()));
        let mut ends = connect(&shared).await;
        assert_eq!(read(&mut ends.client, LONG).await, Seen::Nothing);
        shared.is_in_round.send_replace(true);
        assert_eq!(read(&mut ends.client, MOMENT).await, Seen::Closed);
        assert_eq!(shared.state().counts.idle, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_that_is_opened_during_a_round_works_while_it_is_used() {
        let (shared, _earlier) = hit(false).await;
        let mut ends = connect(&shared).await;
        for _ in 0..4 {
            sleep(IDLE_LIMIT / 2).await;
            assert_eq!(send(&mut ends.node, &mut ends.client).await, Seen::Byte);
        }
        assert_eq!(read(&mut ends.client, IDLE_LIMIT + MOMENT).await, Seen::Closed);
    }
}
