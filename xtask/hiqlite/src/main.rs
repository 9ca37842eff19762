//! `hiqlite-peer DIR synced|unsynced CLIENTS MILLISECONDS` starts three processes, and prints their inserts per second.
//!
//! The callers run in the leader, and the nodes talk without TLS: both favour hiqlite.

use std::{
    env,
    error::Error,
    net::TcpListener,
    process::{Command, Stdio},
    time::Duration,
};

use hiqlite::{Client, LogSync, Node, NodeConfig, Param};
use tokio::{task::JoinSet, time::Instant};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

#[tokio::main]
async fn main() -> Result<()> {
    let args: Vec<String> = env::args().skip(1).collect();
    let [dir, sync, clients, milliseconds, rest @ ..] = &args[..] else {
        return Err("usage: hiqlite-peer DIR synced|unsynced CLIENTS MILLISECONDS".into());
    };
    if let [id, addresses @ ..] = rest {
        let _node = start(dir, sync, id.parse()?, addresses).await?;
        // Until the first process ends.
        tokio::io::copy(&mut tokio::io::stdin(), &mut tokio::io::sink()).await?;
        std::process::exit(0);
    }
    let free = |_| TcpListener::bind("127.0.0.1:0");
    let listeners = (0..6).map(free).collect::<std::io::Result<Vec<_>>>()?;
    let addresses: Vec<String> = listeners
        .into_iter()
        .flat_map(|listener| listener.local_addr())
        .map(|address| address.to_string())
        .collect();
    let spawn = |id| {
        Command::new(env::current_exe()?)
            .args(&args)
            .arg(id)
            .args(&addresses)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
    };
    let _followers = [spawn("2")?, spawn("3")?];
    let node = start(dir, sync, 1, &addresses).await?;
    node.wait_until_healthy_db().await;
    while node.metrics_db().await?.membership_config.voter_ids().count() < 3 {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let table = "CREATE TABLE entries (id INTEGER PRIMARY KEY, payer TEXT, payee TEXT, cents INTEGER)";
    node.execute(table, Vec::new()).await?;
    let duration = Duration::from_millis(milliseconds.parse()?);
    let from = Instant::now() + duration / 4;
    let callers: JoinSet<_> = (0..clients.parse()?)
        .map(|_: u32| insert(node.clone(), from, from + duration))
        .collect();
    let count: u32 = callers.join_all().await.into_iter().sum::<Result<_>>()?;
    println!("{}", f64::from(count) / duration.as_secs_f64());
    std::process::exit(0);
}

async fn start(dir: &str, sync: &str, node_id: u64, addresses: &[String]) -> Result<Client> {
    let nodes = (1..).zip(addresses.as_chunks().0).map(|(id, [raft, api])| Node {
        id,
        addr_raft: raft.clone(),
        addr_api: api.clone(),
    });
    let mut config = NodeConfig {
        node_id,
        nodes: nodes.collect(),
        listen_addr_api: "127.0.0.1".into(),
        listen_addr_raft: "127.0.0.1".into(),
        data_dir: format!("{dir}/{node_id}").into(),
        secret_raft: "secret of a benchmark".into(),
        secret_api: "secret of a benchmark".into(),
        ..NodeConfig::default()
    };
    if sync == "synced" {
        config.wal_sync = LogSync::Immediate;
    }
    Ok(hiqlite::start_node(config).await?)
}

/// Number of inserts that begin between `from` and `until`.
async fn insert(node: Client, from: Instant, until: Instant) -> Result<u32> {
    let mut count = 0;
    while let Some(began) = Some(Instant::now()).filter(|now| *now < until) {
        let values = vec![Param::from("mint"), Param::from("ann"), Param::from(100_i64)];
        node.execute(
            "INSERT INTO entries (payer, payee, cents) VALUES ($1, $2, $3)",
            values,
        )
        .await?;
        count += u32::from(began >= from);
    }
    Ok(count)
}
