//! Row in which all clients lose their connections at once.

use std::time::Duration;

use anyhow::{Context as _, Result};
use futures_util::{StreamExt as _, TryStreamExt as _, future::join_all, stream};
use rivven_cluster::NodeId;
use tokio::time::{sleep, timeout};

use super::{
    connection::Connection,
    nodes::{FOUNDERS, Nodes},
    servers::CLIENTS_PER_CERTIFICATE,
    trial::Trial,
};

/// Number of clients that first connect at a time.
const BUSY_CLIENTS: usize = 16;

/// Time for which killed nodes stay away.
const DOWN: Duration = Duration::from_secs(1);

/// Time within which all clients must have written. Their handshakes share one thread here.
const LIMIT: Duration = Duration::from_secs(150);

/// Pause of a client after a failed put.
const PAUSE: Duration = Duration::from_millis(100);

/// Kills and starts the leader, and then all nodes. Measures the time from the kill until every client has written.
pub(super) async fn clients(trial: &mut Trial<'_>) -> Result<()> {
    let mut nodes = Nodes::start(&trial.setup.binary, trial.setup.carrier, FOUNDERS).await?;
    let connected = stream::iter(0..trial.size).map(async |number| {
        let client = nodes.connect(number / CLIENTS_PER_CERTIFICATE).await?;
        let client = Connection::Nodes(Box::new(client));
        client.put("first").await.map(|()| client)
    });
    let connected = connected.buffer_unordered(BUSY_CLIENTS).try_collect::<Vec<_>>();
    let (clients, first) = trial.cost(&[], connected).await?;
    let count = f64::from(trial.size);
    trial.add("first: all served", first.seconds, "s");
    trial.add("first: client cpu", first.client_cpu_us / count, "us each");
    trial.add("first: packets", first.packets / count, "each");
    let leader = vec![nodes.leader().await?];
    for (metrics, killed) in [
        (
            ["leader: all served", "leader: client cpu", "leader: packets"],
            leader,
        ),
        (
            ["all: all served", "all: client cpu", "all: packets"],
            nodes.harness.ids(),
        ),
    ] {
        sleep(trial.setup.settle).await;
        let ((), cost) = trial
            .cost(&[], restart(trial, &mut nodes, &killed, &clients))
            .await?;
        let [served, cpu, packets] = metrics;
        trial.add(served, cost.seconds, "s");
        trial.add(cpu, cost.client_cpu_us / count, "us each");
        trial.add(packets, cost.packets / count, "each");
    }
    trial.add_memory(&nodes.pids());
    Ok(())
}

async fn restart(
    trial: &Trial<'_>,
    nodes: &mut Nodes,
    killed: &[NodeId],
    clients: &[Connection],
) -> Result<()> {
    for node in killed {
        nodes.harness.node_mut(*node)?.kill()?;
    }
    let writers = clients.iter().cloned().map(|client| {
        trial.tasks.spawn(async move {
            while client.put("again").await.is_err() {
                sleep(PAUSE).await;
            }
        })
    });
    let mut writers: Vec<_> = writers.collect();
    sleep(DOWN).await;
    for node in killed {
        nodes.harness.node_mut(*node)?.start()?;
    }
    let ended = timeout(LIMIT, join_all(&mut writers)).await;
    let waiting = writers.iter().filter(|writer| !writer.is_finished()).count();
    ended
        .map(drop)
        .with_context(|| format!("{waiting} clients have not written after nodes {killed:?} restarted"))
}
