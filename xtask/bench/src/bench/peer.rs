//! Answering process of the RPC benchmark, which serves the transport and both references, and its control.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use rivven_transport::{QuicKeys, QuicTransport, Router, TaskGroup, identity::NodeIdentity};
use tokio::{io::AsyncReadExt as _, net::TcpListener};

use super::{
    process::Process,
    stream_per_request, tcp, transfer,
    wire::{self, Blob, Call, Chunk, Ping, RESPONSE, Usage, Used},
};

/// Identity and addresses of the answering process.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PeerArgs {
    /// Directory with certificate and keys.
    #[arg(long)]
    pub(super) tls: PathBuf,
    /// File with the QUIC keys, which are kept across restarts.
    #[arg(long)]
    pub(super) keys: PathBuf,
    /// Boot epoch.
    #[arg(long)]
    pub(super) epoch: u64,
    /// UDP port; 0 for any free port.
    #[arg(long)]
    pub(super) port: u16,
}

/// Prints the ports, then serves until standard input is closed.
pub(super) async fn main(args: &PeerArgs) -> Result<()> {
    let tasks = TaskGroup::current();
    let identity = NodeIdentity::load(&args.tls)?;
    let local = wire::local(&identity, args.epoch);
    let transport = QuicTransport::builder(identity, local)
        .bind(SocketAddr::from((Ipv4Addr::LOCALHOST, args.port)))
        .keys(QuicKeys::load_or_create(&args.keys)?)
        .router(router())
        .start()?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let raw = listener.local_addr()?;
    tasks.spawn(tcp::serve(listener, tasks.clone()));
    let quinn = stream_per_request::serve(&args.tls, &tasks)?;
    let port = transport.local_addr().map_or(0, |addr| addr.port());
    println!("{port} {} {}", raw.port(), quinn.port());
    let mut end = Vec::new();
    tokio::io::stdin().read_to_end(&mut end).await?;
    Ok(())
}

/// Methods of the answering process.
fn router() -> Router {
    let router = Router::new();
    let answer = |_, _| async { Ok(Blob(Bytes::from_static(&[0; RESPONSE]))) };
    router.register::<Call, _, _>(answer);
    router.register::<Ping, _, _>(answer);
    router.register::<Chunk, _, _>(answer);
    transfer::register(&router);
    router.register::<Usage, _, _>(|_, ()| async { Ok(Used::now()) });
    router
}

/// Running answering process, killed on drop.
#[derive(Debug)]
pub(super) struct Peer {
    process: Process,
    /// Address of the transport.
    pub(super) quic: SocketAddr,
    /// Address of the reference over raw TCP.
    pub(super) tcp: SocketAddr,
    /// Address of the reference with one QUIC stream per request.
    pub(super) quinn: SocketAddr,
}

impl Peer {
    /// Starts the process and waits until it listens.
    pub(super) async fn start(dir: &Path, epoch: u64, port: u16) -> Result<Self> {
        let args = [
            "--tls".to_owned(),
            dir.join("tls").join("node-2").display().to_string(),
            "--keys".to_owned(),
            dir.join("quic.key").display().to_string(),
            format!("--epoch={epoch}"),
            format!("--port={port}"),
        ];
        let (process, line) = Process::start("bench-peer", &args).await?;
        let ports = line
            .split_whitespace()
            .map(str::parse)
            .collect::<Result<Vec<u16>, _>>();
        let [quic, tcp, quinn] = ports?
            .try_into()
            .ok()
            .context("the answering process did not start; its message is above")?;
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        Ok(Self {
            process,
            quic: at(quic),
            tcp: at(tcp),
            quinn: at(quinn),
        })
    }

    /// Kills the process with SIGKILL, without closing its connections.
    pub(super) async fn kill(mut self) -> Result<()> {
        self.process.kill()?;
        self.process.gone().await
    }
}
