//! Rows in which nothing happens: idle members and idle clients.

use anyhow::{Context as _, Result, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::{Instant, sleep, timeout};

use super::{
    nodes::FOUNDERS,
    servers::{CLIENTS_PER_CERTIFICATE, Servers},
    trial::{STEP_LIMIT, Trial, ended},
};

/// Number of clients that connect or write at a time.
const BUSY_CLIENTS: usize = 16;

/// Measures idle members, and then the election after their leader is killed.
pub(super) async fn members(trial: &mut Trial<'_>) -> Result<()> {
    let mut servers = Servers::start(trial, trial.size).await?;
    let leader = servers.leader().await?;
    rest(trial, &servers).await?;
    servers.check_unharmed(leader).await?;
    // The check has woken the connections between the members.
    sleep(trial.setup.settle).await;
    let killed = Instant::now();
    servers.replace_leader(leader).await?;
    trial.add("election", killed.elapsed().as_secs_f64() * 1e3, "ms");
    Ok(())
}

/// Measures clients that each hold a lease and a watch. Afterwards each must write, and see its write.
pub(super) async fn clients(trial: &mut Trial<'_>) -> Result<()> {
    let servers = Servers::start(trial, FOUNDERS).await?;
    let leader = servers.leader().await?;
    let mut clients = Vec::new();
    let joining = stream::iter(0..trial.size).map(|number| {
        let servers = &servers;
        let tasks = &trial.tasks;
        async move {
            let key = format!("client/{number}");
            let client = servers.connect(number / CLIENTS_PER_CERTIFICATE, tasks).await?;
            let lease = client.lease().await?;
            lease.put(&key).await?;
            let watch = client.watch(std::slice::from_ref(&key), tasks).await?;
            anyhow::Ok((key, lease, watch))
        }
    });
    let joined = joining
        .buffer_unordered(BUSY_CLIENTS)
        .map_ok(|client| clients.push(client));
    let joined = joined.try_collect::<()>().await;
    trial.add("can write", clients.len() as f64, "clients");
    joined.context("a further client cannot write")?;
    rest(trial, &servers).await?;
    let seen = stream::iter(&mut clients).map(|(key, lease, watch)| async move {
        let has_ended = watch.is_finished();
        lease.put(key).await?;
        let seen = timeout(STEP_LIMIT, ended(watch)).await;
        seen.context("a watch has missed a change")??;
        ensure!(!has_ended, "a watch has reported a change that nobody made");
        Ok(())
    });
    seen.buffer_unordered(BUSY_CLIENTS).try_collect::<()>().await?;
    servers.check_unharmed(leader).await
}

/// Lets the servers settle, and measures them while nobody calls.
async fn rest(trial: &mut Trial<'_>, servers: &Servers) -> Result<()> {
    sleep(trial.setup.settle).await;
    let idle = async {
        sleep(trial.setup.idle).await;
        Ok(())
    };
    let ((), cost) = trial.cost(&servers.pids(), idle).await?;
    trial.add_idle(cost);
    trial.add_memory(&servers.pids());
    Ok(())
}
