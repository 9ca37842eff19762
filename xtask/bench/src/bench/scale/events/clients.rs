//! Process of clients, which write at an interval and hold locks until standard input is closed.

use std::{mem, sync::Arc, time::Duration};

use anyhow::{Context as _, Result};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use futures_util::{StreamExt as _, stream};
use rivven_cluster::{Client, ClientConfig, PeerAddr};
use rivven_transport::TaskGroup;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    sync::watch,
    time::{sleep, timeout},
};

use super::{
    caller::Caller,
    etcd_client::EtcdClient,
    messages::{CONNECTED, Journal, Load, Loss, Plan, Request, Target, Written, now},
};
use crate::bench::{peers::tls::PeerTls, raft::writes::VALUE_BYTES, scale::trial::STEP_LIMIT};

/// Number of clients that first connect at a time.
const CONNECTING: usize = 16;

/// Of this many clients, one has a lease, another a membership, and a third a watch.
const SHARE: u32 = 10;

/// Pause of a client after an error.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Time within which all clients must recover from an event.
const RECOVERY_LIMIT: Duration = Duration::from_mins(2);

/// Nice value of a process with low priority.
const LOW_PRIORITY: i32 = 19;

/// Runs the clients of `plan`, a [`Plan`] as JSON.
pub(in crate::bench) fn main(plan: &str) -> Result<()> {
    let plan: Plan = serde_json::from_str(plan)?;
    // On Linux the priority is that of a thread, which later threads inherit.
    if plan.has_low_priority {
        rustix::process::setpriority_process(None, LOW_PRIORITY)?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let ended = runtime.block_on(Box::pin(serve(&plan)));
    // A read of the standard input cannot be cancelled.
    runtime.shutdown_background();
    ended
}

async fn serve(plan: &Plan) -> Result<()> {
    let tasks = TaskGroup::current();
    let observed = watch::Sender::new(Observed::default());
    let burst = watch::Sender::new(Duration::ZERO);
    let tls = match &plan.target {
        Target::Etcd {
            tls_dir: Some(dir), ..
        } => Some(Arc::new(PeerTls::load(dir, Some(b"h2"))?)),
        Target::Etcd { .. } | Target::Nodes { .. } => None,
    };
    let callers = stream::iter(plan.numbers.clone()).map(async |number| {
        let connected = timeout(STEP_LIMIT, Box::pin(connect(plan, tls.as_ref(), number, &tasks))).await;
        (number, connected)
    });
    let mut callers = callers.buffer_unordered(CONNECTING);
    while let Some((number, connected)) = callers.next().await {
        let caller = Arc::new(connected.context("a client cannot connect")??);
        let duty = || Duty::new(&observed, &caller, number);
        tasks.spawn(duty().write(plan.load, burst.subscribe()));
        for held in holdings(plan, number) {
            match held {
                Loss::Changes => tasks.spawn(duty().watch()),
                Loss::Lock | Loss::Lease | Loss::Membership => tasks.spawn(duty().hold(held)),
            };
        }
    }
    println!("{CONNECTED}");
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let request: Request = serde_json::from_str(&line)?;
        if request.is_burst {
            burst.send_replace(request.after);
        }
        let answer = journal(&observed, request.after).await;
        println!("{}", serde_json::to_string(&answer)?);
    }
    Ok(())
}

async fn connect(plan: &Plan, tls: Option<&Arc<PeerTls>>, number: u32, tasks: &TaskGroup) -> Result<Caller> {
    match &plan.target {
        Target::Nodes {
            seeds,
            carrier,
            certificates,
        } => {
            let seeds = seeds.iter().map(|seed| seed.parse::<PeerAddr>());
            let certificate = certificates.get(usize::try_from(number)? % certificates.len().max(1));
            let certificate = certificate.context("there is no certificate")?;
            let mut config = ClientConfig::new(certificate, seeds.collect::<Result<Vec<_>, _>>()?);
            config.carrier = carrier.parse().ok().context("the carrier is unknown")?;
            config.connect_timeout = STEP_LIMIT;
            Caller::of_nodes(Client::connect(config).await?, plan.load.write).await
        }
        Target::Etcd { members, .. } => {
            let client = EtcdClient::connect(members, tls, number, tasks).await?;
            Ok(Caller::Etcd(client))
        }
    }
}

/// Everything that client `number` can lose.
fn holdings(plan: &Plan, number: u32) -> Vec<Loss> {
    if !plan.load.holds_locks {
        return Vec::new();
    }
    let has_groups = matches!(plan.target, Target::Nodes { .. });
    match number % SHARE {
        0 => vec![Loss::Lock, Loss::Changes],
        1 => vec![Loss::Lock, Loss::Lease],
        2 if has_groups => vec![Loss::Lock, Loss::Membership],
        _ => vec![Loss::Lock],
    }
}

/// Takes the journal as soon as all duties have succeeded after `after`.
async fn journal(observed: &watch::Sender<Observed>, after: Duration) -> Result<Journal, String> {
    let mut changes = observed.subscribe();
    let recovered = changes.wait_for(|observed| observed.succeeded.iter().all(|at| *at >= after));
    if timeout(RECOVERY_LIMIT, recovered).await.is_err() {
        let observed = observed.borrow();
        let waiting = observed.succeeded.iter().filter(|at| **at < after).count();
        return Err(format!(
            "{waiting} writers, holders or watches of a process have not recovered in {RECOVERY_LIMIT:?}; last error: {}",
            observed.last_error.as_deref().unwrap_or("none")
        ));
    }
    let mut journal = Journal::default();
    observed.send_modify(|observed| journal = mem::take(&mut observed.journal));
    Ok(journal)
}

/// Observations of all duties of the process.
#[derive(Default)]
struct Observed {
    journal: Journal,
    /// For each duty, the time at which its last successful write was sent. A holder has the maximum while it holds,
    /// and otherwise the time of its loss. So holders that keep losing do not hold up the journal for ever.
    succeeded: Vec<Duration>,
    last_error: Option<String>,
}

/// Task of a client: to write, to hold one thing, or to watch.
struct Duty {
    observed: watch::Sender<Observed>,
    /// Position in [`Observed::succeeded`].
    index: usize,
    caller: Arc<Caller>,
    client: u32,
}

impl Duty {
    fn new(observed: &watch::Sender<Observed>, caller: &Arc<Caller>, client: u32) -> Self {
        let index = observed.borrow().succeeded.len();
        observed.send_modify(|observed| observed.succeeded.push(Duration::ZERO));
        Self {
            observed: observed.clone(),
            index,
            caller: Arc::clone(caller),
            client,
        }
    }

    /// Writes at the interval of `load`, and at each time in `burst`. The clients are spread evenly over the interval.
    async fn write(self, load: Load, mut burst: watch::Receiver<Duration>) {
        let offset = load.interval * self.client / load.clients;
        loop {
            let written = self.write_once().await;
            self.note(written.sent, |journal| journal.writes.push(written));
            let usual = next_tick(now(), load.interval, offset);
            loop {
                let extra = Some(*burst.borrow_and_update()).filter(|extra| *extra > written.sent);
                let due = extra.map_or(usual, |extra| extra.min(usual));
                tokio::select! {
                    biased;
                    () = sleep(due.saturating_sub(now())) => break,
                    Ok(()) = burst.changed() => {}
                }
            }
        }
    }

    /// Repeats a write until it succeeds. The value begins with the time of the first attempt, in nanoseconds.
    async fn write_once(&self) -> Written {
        let key = self.key();
        let began = now();
        let mut value = BytesMut::with_capacity(VALUE_BYTES);
        value.put_u64(u64::try_from(began.as_nanos()).unwrap_or(u64::MAX));
        value.resize(VALUE_BYTES, 7);
        let value = value.freeze();
        let mut errors = 0;
        loop {
            let sent = now();
            let Err(error) = Box::pin(self.caller.write(&key, value.clone())).await else {
                return Written {
                    client: self.client,
                    began,
                    sent,
                    ended: now(),
                    errors,
                };
            };
            errors += 1;
            self.pause_after(&error).await;
        }
    }

    /// Holds one thing. After a loss, acquires one with a new name, so that the next event has as many holders.
    async fn hold(self, held: Loss) {
        for attempt in 0..u64::MAX {
            let name = format!("held-{}-{attempt}", self.client);
            let acquired = || self.note(Duration::MAX, |_| {});
            match Box::pin(self.caller.hold(held, &name, acquired)).await {
                Ok(()) => self.note(now(), |journal| journal.losses.push(held)),
                Err(error) => self.pause_after(&error).await,
            }
        }
    }

    /// Watches the client's own key, whose version rises by one with each put.
    async fn watch(self) {
        let key = self.key();
        loop {
            let mut previous = None;
            let deliver = |version: u64, mut value: Bytes| {
                let began = Duration::from_nanos(value.try_get_u64().unwrap_or_default());
                let has_skipped = previous.replace(version).is_some_and(|last| version != last + 1);
                self.note(began, |journal| {
                    journal.longest_delivery = journal.longest_delivery.max(now().saturating_sub(began));
                    journal.losses.extend(has_skipped.then_some(Loss::Changes));
                });
            };
            if let Err(error) = Box::pin(self.caller.watch(&key, deliver)).await {
                self.note(Duration::ZERO, |journal| journal.losses.push(Loss::Changes));
                self.pause_after(&error).await;
            }
        }
    }

    fn key(&self) -> String {
        format!("client/{}", self.client)
    }

    fn note(&self, succeeded: Duration, change: impl FnOnce(&mut Journal)) {
        self.observed.send_modify(|observed| {
            change(&mut observed.journal);
            if let Some(own) = observed.succeeded.get_mut(self.index) {
                *own = succeeded;
            }
        });
    }

    async fn pause_after(&self, error: &anyhow::Error) {
        self.observed
            .send_modify(|observed| observed.last_error = Some(format!("{error:#}")));
        sleep(RETRY_PAUSE).await;
    }
}

/// First time after `now` that is `offset` past a multiple of `interval`.
fn next_tick(now: Duration, interval: Duration, offset: Duration) -> Duration {
    let since_tick = (now + interval - offset).as_nanos() % interval.as_nanos().max(1);
    now + interval - Duration::from_nanos(u64::try_from(since_tick).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_keeps_its_offset_and_skips_missed_ticks() {
        let ms = Duration::from_millis;
        for (now, next) in [(0, 300), (299, 300), (300, 1_300), (7_450, 8_300)] {
            assert_eq!(next_tick(ms(now), ms(1_000), ms(300)), ms(next));
        }
    }
}
