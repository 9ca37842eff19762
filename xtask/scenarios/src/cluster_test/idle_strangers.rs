//! Scenario in which strangers hold the connections and handshakes of a node.

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use rivven_admin::internal::ops;
use rivven_cluster::NodeId;
use rivven_node::harness::{Harness, HarnessOptions};
use rivven_transport::fuzzing::begin_handshake;
use tokio::{io::AsyncReadExt as _, net::TcpSocket, task::JoinSet, time::Instant};

use super::context::{Context, STEP_LIMIT};

/// Idle connections that the strangers keep trying to hold, half at each HTTP address.
const CONNECTIONS: usize = 2_000;
/// Threads that begin QUIC handshakes, each one after the other.
const HANDSHAKERS: usize = 2;
/// Pause of a stranger whose connection was closed.
const PAUSE: Duration = Duration::from_secs(1);
/// Interval at which the strangers look whether they have to stop.
const STOP_POLL: Duration = Duration::from_millis(50);
/// Time after which the strangers hold what they can.
const SETTLED: Duration = Duration::from_secs(3);
/// Number of requests of the operator in each phase.
const REQUESTS: usize = 50;
/// Longest time of one of them.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Node that the strangers connect to, and the one that restarts meanwhile.
const HELD: NodeId = 1;
const RESTARTED: NodeId = 2;

/// Where the strangers are.
#[derive(Clone, Copy, Debug)]
enum Crowd {
    OneAddress,
    ManyAddresses,
}

impl Crowd {
    /// Address of stranger `number`, on loopback and other than the operator's.
    fn source(self, number: usize) -> IpAddr {
        let [.., high, low] = (number % 60_000).to_be_bytes();
        match self {
            Self::OneAddress => Ipv4Addr::new(127, 0, 0, 2),
            Self::ManyAddresses => Ipv4Addr::new(127, 1, high, low),
        }
        .into()
    }
}

pub(super) async fn run(context: &mut Context<'_>) -> anyhow::Result<()> {
    // On loopback, where one process can have many addresses.
    let mut harness = Harness::prepare(HarnessOptions::new(&context.binary))?;
    let mut quic = None;
    harness.configure(HELD, |config| {
        quic = Some(config.bind_address);
        Ok(())
    })?;
    let quic = quic.ok_or_else(|| anyhow::anyhow!("node {HELD} has no configuration"))?;
    harness.start_all()?;
    harness.wait_ready(&harness.ids(), STEP_LIMIT).await?;
    harness.wait_leader(STEP_LIMIT).await?;
    measure(
        context,
        &mut harness,
        ["status alone", "restart alone", "kB alone"],
    )
    .await?;
    for (crowd, names) in [
        (
            Crowd::OneAddress,
            [
                "status, one stranger",
                "restart, one stranger",
                "kB, one stranger",
            ],
        ),
        (
            Crowd::ManyAddresses,
            [
                "status, many strangers",
                "restart, many strangers",
                "kB, many strangers",
            ],
        ),
    ] {
        let strangers = Strangers::start(crowd, &harness, quic)?;
        tokio::time::sleep(SETTLED).await;
        measure(context, &mut harness, names).await?;
        let (connected, begun) = strangers.stop()?;
        context
            .facts
            .floor("idle connections", connected, CONNECTIONS / 2)?;
        context.facts.floor("handshakes begun", begun, 100)?;
    }
    harness.stop_all().await
}

/// Measures requests of an operator, the restart of a member, and the memory of the node.
async fn measure(
    context: &mut Context<'_>,
    harness: &mut Harness,
    [status, restart, memory]: [&'static str; 3],
) -> anyhow::Result<()> {
    for _ in 0..REQUESTS {
        let began = Instant::now();
        harness
            .node(HELD)?
            .client()
            .with_timeout(REQUEST_TIMEOUT)
            .send(ops::Status)
            .await?;
        context.facts.time(status, began.elapsed());
    }
    if let Some(pid) = harness.node(HELD)?.pid() {
        context.facts.count(memory, resident_kilobytes(pid)?);
    }
    let node = harness.node_mut(RESTARTED)?;
    node.kill()?;
    let began = Instant::now();
    node.start()?;
    harness.wait_ready(&[RESTARTED], STEP_LIMIT).await?;
    context.facts.time(restart, began.elapsed());
    Ok(())
}

/// Resident memory of a process (proc(5)).
fn resident_kilobytes(pid: u32) -> anyhow::Result<usize> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let number = line.and_then(|line| line.split_whitespace().next());
    Ok(number.unwrap_or_default().parse()?)
}

/// Running strangers.
struct Strangers {
    threads: Vec<JoinHandle<()>>,
    stopped: Arc<AtomicBool>,
    connected: Arc<AtomicUsize>,
    begun: Arc<AtomicUsize>,
}

impl Strangers {
    fn start(crowd: Crowd, harness: &Harness, quic: SocketAddr) -> anyhow::Result<Self> {
        let spec = harness.node(HELD)?.spec();
        let addresses = [spec.admin, spec.health];
        let stopped = Arc::new(AtomicBool::new(false));
        let connected = Arc::new(AtomicUsize::new(0));
        let begun = Arc::new(AtomicUsize::new(0));
        // A runtime of their own, so that they do not delay the operator in this process.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let until = Arc::clone(&stopped);
        let counted = Arc::clone(&connected);
        let mut threads = vec![stranger(move || {
            runtime.block_on(async {
                let mut idle = JoinSet::new();
                for (number, to) in addresses.into_iter().cycle().take(CONNECTIONS).enumerate() {
                    idle.spawn(stay_connected(crowd.source(number), to, Arc::clone(&counted)));
                }
                while !until.load(Ordering::Relaxed) {
                    tokio::time::sleep(STOP_POLL).await;
                }
            });
        })?];
        for first in 0..HANDSHAKERS {
            let until = Arc::clone(&stopped);
            let counted = Arc::clone(&begun);
            threads.push(stranger(move || {
                let mut number = first;
                while !until.load(Ordering::Relaxed) {
                    if handshake(crowd.source(number), quic).is_ok() {
                        counted.fetch_add(1, Ordering::Relaxed);
                    }
                    number += HANDSHAKERS;
                }
            })?);
        }
        Ok(Self {
            threads,
            stopped,
            connected,
            begun,
        })
    }

    /// Ends all strangers. Returns the number of their connections, and of handshakes that they began.
    fn stop(self) -> anyhow::Result<(usize, usize)> {
        self.stopped.store(true, Ordering::Relaxed);
        for thread in self.threads {
            let ended = thread.join();
            ended.map_err(|_| anyhow::anyhow!("a stranger panicked"))?;
        }
        Ok((
            self.connected.load(Ordering::Relaxed),
            self.begun.load(Ordering::Relaxed),
        ))
    }
}

fn stranger(work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    thread::Builder::new().name("stranger".into()).spawn(work)
}

/// Connects without a request, and again whenever the node closes the connection.
async fn stay_connected(from: IpAddr, to: SocketAddr, connected: Arc<AtomicUsize>) -> io::Result<()> {
    loop {
        let socket = TcpSocket::new_v4()?;
        socket.bind((from, 0).into())?;
        if let Ok(mut stream) = socket.connect(to).await {
            connected.fetch_add(1, Ordering::Relaxed);
            // Ends with the connection.
            let _ = stream.read_u8().await;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Begins a QUIC handshake and never finishes it.
fn handshake(from: IpAddr, to: SocketAddr) -> io::Result<()> {
    let socket = UdpSocket::bind((from, 0))?;
    socket.set_read_timeout(Some(Duration::from_millis(500)))?;
    begin_handshake(&socket, to)
}
