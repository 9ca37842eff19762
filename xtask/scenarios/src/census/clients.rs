//! The clients' part of the census: a process for each task.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow};
use futures_util::future::try_join_all;
use rivven_cluster::{
    Client, ClientConfig, NodeId,
    identity::{CertificateAuthority, Label, NodeIdentity, Subject, issue_node},
    keys::{KeyRange, Lifetime, WatchFrom},
};
use rivven_consumer::{Consumer, ConsumerOptions};
use rivven_group::Groups;
use rivven_log::LogClient;
use rivven_state::prelude::*;
use tokio::{io::AsyncReadExt as _, time::timeout};

use super::{
    count::cpu_us_of,
    names::{self, FOUNDERS, LASTING},
    node::Sum,
    site::{STEP_LIMIT, retry},
};

/// Clients of a round, each with a certificate and a name of its own. More would overload unoptimised nodes on a busy
/// machine.
const CLIENTS: u32 = 2;

/// Producers of each client on each partition of the topic that stays.
const PRODUCERS: u32 = 6;

/// Life of the leases and sessions that clients abandon.
const TTL: Duration = Duration::from_secs(5);

/// Calls that are timed together.
const TIMED_CALLS: u64 = 4;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ClientArgs {
    /// Directory of the certificate authority.
    authority: PathBuf,
    #[command(subcommand)]
    task: Task,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum Task {
    /// Issue the certificate of a node.
    Certify { node: NodeId },
    /// Let the clients of a round come and go.
    Churn { round: u32 },
    /// Send a command to a state.
    State { name: String },
    /// Print the CPU time that these processes need for a put and for an append, in microseconds.
    Time { pids: Vec<u32> },
}

pub(crate) fn main(args: &ClientArgs) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let ended = runtime.block_on(async {
        let mut stdin = tokio::io::stdin();
        tokio::select! {
            _ = stdin.read_u8() => Err(anyhow!("the census has ended")),
            ended = timeout(2 * STEP_LIMIT, Box::pin(run(args))) => ended.context("the clients hang")?,
        }
    });
    // A read of the standard input cannot be cancelled.
    runtime.shutdown_background();
    ended
}

async fn run(ClientArgs { authority, task }: &ClientArgs) -> Result<()> {
    match task {
        Task::Certify { node } => drop(issue_node(authority, *node)?),
        Task::Churn { round } => {
            try_join_all((0..CLIENTS).map(|number| visit(authority, *round, number))).await?;
        }
        Task::State { name } => {
            let client = connect(authority, LASTING).await?;
            retry("a state answers", async || use_state(&client, name).await).await?;
            client.shutdown().await;
        }
        Task::Time { pids } => {
            let client = connect(authority, LASTING).await?;
            let times = retry("calls are timed", async || time(&client, pids).await).await?;
            println!("{times:?}");
            client.shutdown().await;
        }
    }
    Ok(())
}

/// Connects with a new certificate.
async fn connect(dir: &Path, name: &str) -> Result<Client> {
    let ca = fs::read_to_string(dir.join("ca.pem"))?;
    let authority = CertificateAuthority::from_pem(&ca, &fs::read_to_string(dir.join("ca.key"))?)?;
    let issued = authority.issue_to(&Subject::Client(Label::new(name)?))?;
    let identity = NodeIdentity::from_pem(&ca, issued.cert_pem(), issued.key_pem())?;
    let nodes = FOUNDERS.iter().map(|node| format!("node-{node}:9093").parse());
    let config = ClientConfig::new(dir, nodes.collect::<Result<Vec<_>, _>>()?).with_identity(identity);
    retry("a client connects", async || {
        Ok(Client::connect(config.clone()).await?)
    })
    .await
}

/// Life of one client. Every second one ends like a killed program, with its watch and its connections open.
async fn visit(authority: &Path, round: u32, number: u32) -> Result<()> {
    let name = names::of_client(round, number);
    let topic = names::of_round(round);
    let client = connect(authority, &name).await?;
    let watch = retry("a watch begins", async || {
        let mut watch = client.kv().watch(KeyRange::prefix(&name), WatchFrom::Current)?;
        watch.next().await?;
        Ok(watch)
    })
    .await?;
    retry("keys are written", async || use_keys(&client, &name).await).await?;
    retry("a state answers", async || use_state(&client, LASTING).await).await?;
    for topic in (0..PRODUCERS).map(|_| LASTING).chain([topic.as_str()]) {
        retry("records are appended", async || produce(&client, topic).await).await?;
    }
    if number.is_multiple_of(2) {
        // Nobody deletes this group. It has to end with its topic.
        retry("a group reads", async || consume(&client, &name, &topic).await).await?;
        std::mem::forget((watch, client));
        return Ok(());
    }
    retry("a group reads", async || consume(&client, &name, LASTING).await).await?;
    let group = Groups::from(&client).group(&name)?;
    retry("a group is deleted", async || Ok(group.delete().await?)).await?;
    drop(watch);
    client.shutdown().await;
    Ok(())
}

async fn use_keys(client: &Client, name: &str) -> Result<()> {
    let kv = client.kv();
    kv.put(name, "deleted").await?;
    kv.delete(name).await?;
    kv.open_session(TTL).await?;
    let lease = kv.grant_lease(TTL).await?;
    kv.put_for(name, "expires", Lifetime::Lease(lease)).await?;
    Ok(client.lock(name).lock().await?.unlock().await?)
}

async fn use_state(client: &Client, name: &str) -> Result<()> {
    let state = client.state::<Sum>(name)?;
    state.propose(1).await?;
    state.query(Linearizable, ()).await?;
    Ok(())
}

/// Appends to every partition as a new producer.
async fn produce(client: &Client, topic: &str) -> Result<()> {
    let partitions = LogClient::from(client).partitions(topic).await?;
    try_join_all(partitions.iter().map(|partition| partition.append("a record"))).await?;
    Ok(())
}

async fn consume(client: &Client, group: &str, topic: &str) -> Result<()> {
    let mut consumer = Consumer::join(client, group, [topic], ConsumerOptions::default()).await?;
    consumer.next().await?;
    consumer.commit().await?;
    Ok(consumer.close().await?)
}

async fn time(client: &Client, pids: &[u32]) -> Result<[u64; 2]> {
    let kv = client.kv();
    let put = cpu_us_of(pids, TIMED_CALLS, async || Ok(kv.put("timed", "value").await?)).await?;
    kv.delete("timed").await?;
    let partition = LogClient::from(client).partition(LASTING, 0).await?;
    let append = cpu_us_of(pids, TIMED_CALLS, async || Ok(partition.append("timed").await?)).await?;
    Ok([put, append])
}
