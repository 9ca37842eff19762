//! openraft alone, as a reference of `bench scale`: the most that a node built on it could commit.
//!
//! Plain TCP, a log in memory whose commands are synced to a file, and a state machine that does nothing. Node 0 leads
//! for ever, and takes one round of puts at a time. A request and its response are each one frame, after its length.

mod network;
mod store;

use std::{collections::BTreeSet, fmt, net::Ipv4Addr, path::PathBuf, sync::Arc};

use anyhow::{Context as _, Result, ensure};
use bytes::{Bytes, BytesMut};
use clap::Parser;
use futures_util::StreamExt as _;
use openraft::{Config, ServerState, SnapshotPolicy, impls::EmptyNode};
use rivven_transport::TaskGroup;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{mpsc, oneshot},
};

use self::{
    network::{Frames, Peers},
    store::{Log, Machine},
};

/// Response to every put, as long as that of the other references.
const RESPONSE: [u8; 32] = [0; 32];

/// Most connections whose puts share a round.
const MAX_ROUND: usize = 4_096;

#[derive(Debug, Parser)]
struct Args {
    /// Position of this node among the ports.
    #[arg(long)]
    id: u16,
    /// Port of each of the three nodes, on loopback.
    #[arg(long)]
    port: Vec<u16>,
    /// File that is synced.
    #[arg(long)]
    file: PathBuf,
    /// Write all puts of a round as one entry.
    #[arg(long)]
    merged: bool,
}

#[derive(Clone, Debug)]
struct Command(Bytes);

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

openraft::declare_raft_types!(
    Types:
        D = Command,
        R = (),
        Node = EmptyNode,
);

type Raft = openraft::Raft<Types, Machine>;

/// Puts that one connection has sent, and the sender of their completion.
type Puts = (Vec<Bytes>, oneshot::Sender<()>);

fn voters() -> BTreeSet<u64> {
    (0..3).collect()
}

#[tokio::main]
async fn main() -> Result<()> {
    let args = Args::parse();
    let tasks = TaskGroup::current();
    let config = Config {
        heartbeat_interval: 500,
        election_timeout_min: 5_000,
        election_timeout_max: 6_000,
        enable_elect: args.id == 0,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(5_000),
        max_in_snapshot_log_to_keep: 20_000,
        max_payload_entries: 4_096,
        ..Config::default()
    };
    let port = *args
        .port
        .get(usize::from(args.id))
        .context("the id has no port")?;
    let peers = Peers(args.port);
    let log = Log::open(&args.file)?;
    let raft = Raft::new(
        args.id.into(),
        Arc::new(config.validate()?),
        peers,
        log,
        Machine::default(),
    )
    .await?;
    let (queue, waiting) = mpsc::channel(MAX_ROUND);
    if args.id == 0 {
        raft.initialize(voters()).await?;
        raft.wait(None).state(ServerState::Leader, "leads").await?;
    }
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
    let accept = async {
        loop {
            let (stream, _) = listener.accept().await?;
            match args.id {
                0 => tasks.spawn(serve_client(stream, queue.clone())),
                _ => tasks.spawn(network::serve_leader(stream, raft.clone())),
            };
        }
    };
    tokio::select! {
        biased;
        ended = tasks.spawn(rounds(raft.clone(), waiting, args.merged)) => ended?.context("aborted")?,
        ended = accept => ended,
    }
}

async fn serve_client(stream: TcpStream, queue: mpsc::Sender<Puts>) -> Result<()> {
    let mut frames = Frames::new(stream)?;
    loop {
        let mut puts = vec![frames.next().await?];
        puts.extend(std::iter::from_fn(|| frames.buffered()));
        let count = puts.len();
        let (done, is_done) = oneshot::channel();
        queue.send((puts, done)).await?;
        is_done.await?;
        frames.send(&RESPONSE, count).await?;
    }
}

async fn rounds(raft: Raft, mut waiting: mpsc::Receiver<Puts>, is_merged: bool) -> Result<()> {
    let mut round = Vec::new();
    while waiting.recv_many(&mut round, MAX_ROUND).await > 0 {
        let (puts, callers): (Vec<_>, Vec<_>) = round.drain(..).unzip();
        let commands: Vec<_> = match is_merged {
            true => vec![Command(
                puts.into_iter().flatten().fold(BytesMut::new(), append).freeze(),
            )],
            false => puts.into_iter().flatten().map(Command).collect(),
        };
        let mut results = raft
            .client_write_many(commands, openraft::raft::WriteOption::default())
            .await?;
        while let Some(result) = results.next().await {
            ensure!(result?.is_ok(), "this node no longer leads");
        }
        for caller in callers {
            // The client may have left.
            let _ = caller.send(());
        }
    }
    Ok(())
}

fn append(mut all: BytesMut, put: Bytes) -> BytesMut {
    all.extend_from_slice(&put);
    all
}
