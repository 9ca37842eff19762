//! Rows under load: puts beside watches, and lease renewals.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, future::try_join_all, stream};
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at, sleep, timeout};

use super::{
    connection::Connection,
    nodes::FOUNDERS,
    servers::Servers,
    trial::{STEP_LIMIT, Task, Trial, ended},
};
use crate::bench::{
    cost::Cost,
    load::{self, LoadResults},
    raft::writes::{Counter, key},
};

/// Number of clients that share the watches or leases.
const CLIENTS: u32 = 10;

/// Interval of the puts beside watches. Faster puts would share the wake-ups that they cause.
const PUT_INTERVAL: Duration = Duration::from_millis(5);

const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// Number of leases that are granted at a time.
const GRANTS: usize = 64;

/// Writes with `clients` concurrent clients, through each connection in turn.
pub(super) async fn put_load(
    connections: Arc<[Connection]>,
    clients: usize,
    duration: Duration,
) -> Result<LoadResults> {
    let counter = Counter::default();
    load::run(clients, duration, move || {
        let connections = Arc::clone(&connections);
        let n = counter.next();
        async move {
            let connection = connections.get(usize::try_from(n)? % connections.len());
            connection.context("no connection")?.put(&key(n)).await
        }
    })
    .await
}

/// Measures puts without watches, and again beside watches of other keys.
pub(super) async fn watches(trial: &mut Trial<'_>) -> Result<()> {
    let servers = Servers::start(trial, FOUNDERS).await?;
    let writer = servers.connect(CLIENTS, &trial.tasks).await?;
    let watchers = servers.connect_all(CLIENTS.min(trial.size), &trial.tasks).await?;
    let (puts, alone) = paced_puts(trial, &servers, &writer).await?;
    let mut watches = Vec::new();
    for (first, watcher) in (0..).zip(&watchers) {
        let keys = (first..trial.size).step_by(watchers.len());
        let keys: Vec<_> = keys.map(|number| format!("quiet/{number}")).collect();
        let watch = watcher.watch(&keys, &trial.tasks).await;
        watches.push(watch.context("cannot start the watches")?);
    }
    let (_, beside) = paced_puts(trial, &servers, &writer).await?;
    trial.add_each(beside, puts);
    trial.add("bytes ratio", beside.bytes / alone.bytes, "x alone");
    trial.add("cpu ratio", beside.cpu_us / alone.cpu_us, "x alone");
    trial.add_memory(&servers.pids());
    check_running(&mut watches).await.context("a watch has ended")?;
    for (first, watch) in watches.iter_mut().enumerate() {
        writer.put(&format!("quiet/{first}")).await?;
        let seen = timeout(STEP_LIMIT, ended(watch)).await;
        seen.context("a watch has missed a change")??;
    }
    Ok(())
}

/// Returns the number and the cost of puts at [`PUT_INTERVAL`], after the servers have settled.
async fn paced_puts(trial: &Trial<'_>, servers: &Servers, writer: &Connection) -> Result<(f64, Cost)> {
    writer.put(&key(0)).await?;
    sleep(trial.setup.settle).await;
    let count = u32::try_from(trial.setup.load.as_millis() / PUT_INTERVAL.as_millis())?;
    let puts = async {
        let mut ticks = interval(PUT_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for n in 0..count {
            ticks.tick().await;
            writer.put(&key(n.into())).await?;
        }
        Ok(f64::from(count))
    };
    trial.cost(&servers.pids(), puts).await
}

/// Measures renewals that are spread evenly over time.
pub(super) async fn leases(trial: &mut Trial<'_>) -> Result<()> {
    let servers = Servers::start(trial, FOUNDERS).await?;
    let clients = servers.connect_all(CLIENTS, &trial.tasks).await?;
    let grants = stream::iter((0..trial.size).zip(clients.iter().cycle()));
    let grants = grants.map(|(_, client)| client.lease());
    let leases: Vec<_> = grants.buffer_unordered(GRANTS).try_collect().await?;
    let renewed = Counter::default();
    let began = Instant::now();
    let renewers = (0..).zip(leases).map(|(number, mut lease)| {
        let mut ticks = interval_at(began + RENEWAL_INTERVAL * number / trial.size, RENEWAL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let renewed = renewed.clone();
        trial.tasks.spawn(async move {
            loop {
                ticks.tick().await;
                lease.renew().await?;
                renewed.next();
            }
        })
    });
    let renewers = renewers.collect();
    sleep(RENEWAL_INTERVAL).await;
    sustained(trial, &servers, renewers, &renewed).await
}

/// Measures leases that are granted evenly over time, and kept alive.
pub(super) async fn keep_alive(trial: &mut Trial<'_>) -> Result<()> {
    let servers = Servers::start(trial, FOUNDERS).await?;
    let clients = servers.connect_all(CLIENTS, &trial.tasks).await?;
    let keepers = (0..trial.size)
        .zip(clients.iter().cycle())
        .map(|(number, client)| {
            let begins = sleep(trial.setup.settle / 2 * number / trial.size);
            let keeping = client.clone().keep_lease(RENEWAL_INTERVAL);
            trial.tasks.spawn(async move {
                begins.await;
                keeping.await
            })
        });
    let mut keepers: Vec<_> = keepers.collect();
    sleep(trial.setup.settle).await;
    let kept = async {
        sleep(trial.setup.load * 2).await;
        Ok(())
    };
    let ((), cost) = trial.cost(&servers.pids(), kept).await?;
    let renewals = f64::from(trial.size) * cost.seconds / RENEWAL_INTERVAL.as_secs_f64();
    trial.add_each(cost, renewals);
    check_running(&mut keepers).await
}

/// Measures tasks that repeat a request until it fails, and count it in `done`.
async fn sustained(
    trial: &mut Trial<'_>,
    servers: &Servers,
    mut tasks: Vec<Task>,
    done: &Counter,
) -> Result<()> {
    let counted = async {
        let before = done.get();
        sleep(trial.setup.load * 2).await;
        Ok(done.get() - before)
    };
    let (count, cost) = trial.cost(&servers.pids(), counted).await?;
    trial.add_each(cost, count as f64);
    trial.add("rate", count as f64 / cost.seconds, "1/s");
    check_running(&mut tasks).await?;
    ensure!(count > 0, "no request was answered in {:.0} s", cost.seconds);
    Ok(())
}

/// Fails if a task has ended, with its error if it has one.
async fn check_running(tasks: &mut [Task]) -> Result<()> {
    let finished = tasks.iter_mut().filter(|task| task.is_finished());
    if try_join_all(finished.map(ended)).await?.is_empty() {
        return Ok(());
    }
    bail!("a task has ended early")
}
