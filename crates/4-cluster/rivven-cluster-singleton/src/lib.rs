//! `Cluster::singleton`: a job that runs once in the cluster.
//!
//! A key names the process that runs the job, and that process confirms with linearizable reads that the key still
//! does. Another one may replace it once the controller has marked its node as down, or its process has ended, and then
//! waits until the last confirmation has expired. So a job moves as fast as the leader of a partition, and writes
//! nothing to the log while it runs. A [`Lock`](rivven_cluster_client::Lock) cannot do that: its lease ends in log
//! time, which has a resolution of half a second.
//!
//! Part of `rivven-cluster`, which re-exports what programs need. The other items serve the crates of that family,
//! which require exactly this version, and may change in any release.

mod failures;
mod job;
mod record;
#[cfg(test)]
mod tests;

use std::{
    convert::Infallible,
    future::pending,
    pin::pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::future::BoxFuture;
use metrics::{counter, gauge};
use rivven_cluster_client::{
    BoxError, Kv, LockError, ReadError, Requester, Swap,
    calls::rejection_of,
    kv::{Holder, check_name},
};
use rivven_cluster_metadata::published::Published;
use rivven_cluster_runtime::{context::Context, raft_handle::RaftHandle, status::Stage};
use rivven_partition::PartitionMap;
use rivven_raft::{
    Consistency,
    keys::{KeyRange, KvEntry, KvStore, KvUpdate, WatchFrom},
};
use rivven_transport::{TaskGroup, Work, panic_text};
use rivven_types::{NodeId, internal::lock};
use tokio::{
    sync::watch,
    task::{JoinError, JoinHandle},
    time::{Instant, sleep, sleep_until, timeout},
};

pub use self::job::{JobResult, SingletonRun};
use self::{
    failures::Failures,
    record::{Candidate, Record, may_run, may_take},
};

rivven_types::define_metrics! {
    RUNNING = "rivven_singleton_running", Gauge, &["name"],
        "Whether the job of a singleton runs on this node.";
    RUNS = "rivven_singleton_runs_total", Counter, &["name", "outcome"],
        "Runs of a job that have ended on this node, by outcome: returned, failed or cancelled.";
}

/// Prefix of the keys of all singletons.
const SINGLETONS: &str = "rivven/singletons/";

/// Number of singleton jobs that run on `node`, or are about to.
pub fn held_by(kv: &KvStore, node: NodeId) -> usize {
    let records = kv.prefix(SINGLETONS);
    let records = records.filter_map(|(_, entry)| serde_json::from_slice::<Record>(&entry.value).ok());
    records
        .filter(|record| record.holder.is_some_and(|holder| holder.start.node == node))
        .count()
}

/// Time limit for writing that a job is free. Without the write, the others wait until this node is down.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Delay before a failed read or write is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Node's side of a job that runs once in the cluster. From `Cluster::singleton`.
///
/// Dropping it changes nothing: the node offers the job until it stops.
#[derive(Debug)]
pub struct Singleton {
    stop: Arc<watch::Sender<bool>>,
    task: JoinHandle<Option<()>>,
}

impl Singleton {
    /// Stops to offer the job on this node. If it runs here, it is cancelled, and another node starts it.
    ///
    /// Cancel safety: the job is handed over even if the future is dropped.
    pub async fn stop(self) {
        self.stop.send_replace(true);
        // An error means that the node has stopped.
        let _ = self.task.await;
    }
}

/// Node that competes for a job, and runs it.
#[derive(Debug)]
pub struct JobHost {
    /// Confirms that this node holds the job.
    pub raft: Arc<RaftHandle>,
    /// Identity, election timeout and stage of the node.
    pub context: Arc<Context>,
    /// Shows the nodes that may run a job.
    pub published: Arc<Published>,
    /// Stores the record of the job, and makes the job's calls.
    pub requester: Requester,
    /// Whether the node has no data plane.
    pub is_dataless: bool,
    /// Tasks of the node.
    pub tasks: TaskGroup,
}

/// Offers this node for the job `name`.
///
/// # Errors
/// The name is not valid.
pub fn offer(host: JobHost, name: String, job: Job) -> Result<Singleton, LockError> {
    static CALLS: AtomicU64 = AtomicU64::new(0);
    check_name(&name)?;
    let start = host.context.start();
    let tasks = host.tasks.clone();
    let stop = Arc::new(watch::Sender::new(false));
    let runner = JobRunner {
        me: Candidate {
            start,
            call: CALLS.fetch_add(1, Ordering::Relaxed),
        },
        key: format!("{SINGLETONS}{name}"),
        lease: lease(host.context.config.election_timeout_ms.end),
        stop: Arc::clone(&stop),
        kv: host.requester.kv(),
        failures: Mutex::new(Failures::new(&host.context, &name)),
        name,
        host,
        job,
    };
    let task = tasks.spawn_essential("singleton", runner.run());
    Ok(Singleton { stop, task })
}

/// Time that a confirmation is valid: long enough for an election of a Raft leader, so that it costs no job.
fn lease(election_timeout_max_ms: u64) -> Duration {
    Duration::from_millis(election_timeout_max_ms) * 5 / 3
}

/// Creates the future of a run. Code of the program runs only when that is polled.
type Job = Box<dyn Fn(SingletonRun) -> BoxFuture<'static, Result<(), BoxError>> + Send + Sync>;

/// Competes for a job, and runs it.
struct JobRunner {
    me: Candidate,
    name: String,
    key: String,
    kv: Kv,
    failures: Mutex<Failures>,
    lease: Duration,
    host: JobHost,
    stop: Arc<watch::Sender<bool>>,
    job: Job,
}

/// Record and assignments at one revision.
struct View {
    entry: Option<KvEntry>,
    revision: u64,
    map: PartitionMap,
}

impl JobRunner {
    async fn run(self) {
        self.host.raft.started().await;
        while !self.has_to_stop() {
            let Ok(view) = self.read(self.lease).await else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            let record = view.entry.as_ref();
            let record = record.and_then(|entry| serde_json::from_slice(&entry.value).ok());
            let wait_in = |map: &PartitionMap| {
                may_take(record.as_ref(), map, &self.me, self.lease).filter(|_| self.may_run(map))
            };
            match wait_in(&view.map) {
                Some(wait) => self.take(view.entry.map(|entry| entry.mod_revision), wait).await,
                None => tokio::select! {
                    () = self.stopped() => {}
                    () = self.changed(view.revision) => {}
                    () = self.applied(|map| wait_in(map).is_some()) => {}
                    // Another node runs the job, and keeps running it.
                    never = self.recover() => match never {},
                },
            }
        }
    }

    async fn read(&self, within: Duration) -> Result<View, ReadError> {
        let read = self
            .host
            .raft
            .read(Consistency::Linearizable, within, |state| View {
                entry: state.kv.get(&self.key).cloned(),
                revision: state.kv.revision(),
                map: state.partitions.map().clone(),
            });
        Ok(read.await?.value)
    }

    /// Waits until the record is changed after `revision`, or the watch fails.
    async fn changed(&self, revision: u64) {
        let range = KeyRange::key(self.key.clone());
        if let Ok(mut watch) = self.kv.watch(range, WatchFrom::Revision(revision + 1)) {
            loop {
                match watch.next().await {
                    Ok(KvUpdate::Changes { .. }) => return,
                    Ok(_) => {}
                    Err(_) => break,
                }
            }
        }
        sleep(RETRY_DELAY).await;
    }

    /// Takes the job if its record is still at revision `expected`, waits until no other run can act, runs the job, and
    /// releases it.
    async fn take(&self, expected: Option<u64>, wait: Duration) {
        let lifecycle = &self.host.context.lifecycle;
        let Some(work) = lifecycle.begin(format!("singleton {}", self.name)) else {
            tokio::select! {
                _ = lifecycle.resumed() => {}
                () = self.stopped() => {}
            }
            return;
        };
        let until_free = wait.max(self.lease);
        let taken = self.write(expected, Record::new(Some(self.me), until_free));
        let Some(token) = taken.await else {
            return;
        };
        let waited = tokio::select! {
            () = sleep(wait) => true,
            () = self.must_move() => false,
        };
        let ended = match waited {
            true => self.hold(token, &work).await,
            false => Ended::Cancelled,
        };
        // Earlier runs may still act if this one has not begun.
        let until_free = if waited { Duration::ZERO } else { until_free };
        self.write(Some(token), Record::new(None, until_free)).await;
        drop(work);
        if ended == Ended::ByItself {
            let pause = lock(&self.failures).pause();
            let _ = timeout(pause, self.stopped()).await;
        }
    }

    /// Replaces the record, and returns the revision. `None` if another one was faster, or the outcome is unknown.
    async fn write(&self, expected: Option<u64>, record: Record) -> Option<u64> {
        let value = serde_json::to_vec(&record).ok()?;
        let kv = self.kv.clone().with_timeout(RELEASE_TIMEOUT);
        match kv.swap(&self.key, expected, Some(value.into())).await {
            Ok(Swap::Done { revision, .. }) => Some(revision),
            Ok(Swap::Conflict { .. }) => None,
            Err(_) => {
                sleep(RETRY_DELAY).await;
                None
            }
        }
    }

    /// Runs the job while the record is at revision `token`.
    async fn hold(&self, token: u64, work: &Work) -> Ended {
        let asked = Instant::now();
        match self.read(self.lease).await {
            Ok(view) if view.is_at(token) => {}
            _ => return Ended::Cancelled,
        }
        let holder = Holder::new(asked, self.lease);
        let cancel = watch::Sender::new(false);
        let run = SingletonRun {
            key: self.key.clone(),
            token,
            held: holder.held(),
            cancel: cancel.subscribe(),
            requester: self.host.requester.clone(),
        };
        let held = run.held.clone();
        let node_id = self.me.start.node;
        tracing::info!(node_id, key = self.key, token, "a singleton starts here");
        gauge!(RUNNING, "name" => self.name.clone()).set(1);
        let mut job = self.host.tasks.spawn((self.job)(run));
        let mut lost = pin!(async {
            tokio::select! {
                () = self.renew(token, asked, &holder) => {}
                () = held.lost() => {}
                never = self.recover() => match never {},
            }
        });
        let ended = tokio::select! {
            biased;
            ended = &mut job => Some(ended),
            () = &mut lost => None,
            () = self.must_move() => {
                cancel.send_replace(true);
                tokio::select! {
                    biased;
                    ended = &mut job => Some(ended),
                    () = &mut lost => None,
                    () = work.cut() => None,
                    () = self.overdue() => {
                        tracing::warn!(node_id, key = self.key, "the job of a singleton has not ended within the finish time, and is dropped");
                        None
                    }
                }
            }
        };
        // A job may well fail because it was cancelled, or its check has failed.
        let is_by_itself = ended.is_some() && !*cancel.borrow() && held.check().is_ok();
        // Must precede the release of the record.
        holder.end();
        let ended = match ended {
            Some(ended) => ended,
            None => {
                job.abort();
                job.await
            }
        };
        self.note_end(error_of(ended), is_by_itself, asked.elapsed())
    }

    /// Logs and counts the end of a run that has lasted for the time `ran`.
    fn note_end(&self, error: Option<String>, is_by_itself: bool, ran: Duration) -> Ended {
        let node_id = self.me.start.node;
        match &error {
            Some(error) => tracing::error!(
                node_id,
                key = self.key,
                ?error,
                "the job of a singleton has failed"
            ),
            None => tracing::info!(node_id, key = self.key, "a singleton has ended here"),
        }
        let (outcome, ended) = match (is_by_itself, error) {
            (false, _) => ("cancelled", Ended::Cancelled),
            (true, None) => {
                lock(&self.failures).clear();
                ("returned", Ended::ByItself)
            }
            (true, Some(error)) => {
                lock(&self.failures).add(&error, ran);
                ("failed", Ended::ByItself)
            }
        };
        gauge!(RUNNING, "name" => self.name.clone()).set(0);
        counter!(RUNS, "name" => self.name.clone(), "outcome" => outcome).increment(1);
        ended
    }

    /// Forgets the failures once the current run has lasted long enough. Dropped when that run ends.
    async fn recover(&self) -> Infallible {
        let time = lock(&self.failures).recovery_time();
        if let Some(time) = time {
            sleep(time).await;
            lock(&self.failures).clear();
        }
        pending().await
    }

    /// Waits until a cancelled job has used up the finish time.
    async fn overdue(&self) {
        let context = &self.host.context;
        sleep(context.lifecycle.finish_time()).await;
        // A shutdown cuts the job itself, and so can name it.
        if context.stage() > Stage::Up {
            pending::<()>().await;
        }
    }

    /// Confirms that the record is still at revision `token`, until it is not. The last confirmation was requested at
    /// `asked`.
    async fn renew(&self, token: u64, asked: Instant, holder: &Holder) {
        let mut next = asked + self.lease / 5;
        loop {
            sleep_until(next).await;
            let asked = Instant::now();
            next = match self.read(self.lease / 2).await {
                Ok(view) if view.is_at(token) => {
                    holder.extend(asked, self.lease);
                    asked + self.lease / 5
                }
                Ok(_) => return,
                Err(_) => Instant::now() + self.lease / 20,
            };
        }
    }

    fn may_run(&self, map: &PartitionMap) -> bool {
        may_run(map, &self.me.start, self.host.is_dataless)
    }

    fn has_to_stop(&self) -> bool {
        *self.stop.borrow() || self.host.context.stage() > Stage::Up
    }

    /// Waits until this node must not offer the job any more.
    async fn stopped(&self) {
        let mut stop = self.stop.subscribe();
        let mut stage = self.host.context.subscribe_stage();
        // The senders live as long as this task.
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => {}
            _ = stage.wait_for(|stage| *stage > Stage::Up) => {}
        }
    }

    /// Waits until `holds` is true of the assignments that this node has applied.
    async fn applied(&self, holds: impl Fn(&PartitionMap) -> bool) {
        let mut changes = self.host.published.subscribe();
        while !self.host.published.read(|state| holds(state.map())) {
            // The sender lives as long as this task.
            let _ = changes.changed().await;
        }
    }

    /// Waits until another node should run the job.
    async fn must_move(&self) {
        tokio::select! {
            () = self.stopped() => {}
            () = self.applied(|map| !self.may_run(map)) => {}
        }
    }
}

/// Error or panic with which the task of a job has ended.
fn error_of(ended: Result<Option<Result<(), BoxError>>, JoinError>) -> Option<String> {
    match ended {
        Ok(returned) => Some(rejection_of(returned?.err()?).message),
        Err(error) => {
            let panic = error.try_into_panic().ok()?;
            Some(format!("it has panicked: {}", panic_text(&*panic)))
        }
    }
}

impl View {
    fn is_at(&self, token: u64) -> bool {
        self.entry
            .as_ref()
            .is_some_and(|entry| entry.mod_revision == token)
    }
}

/// Reason why a run has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ended {
    /// The job has returned, failed or panicked.
    ByItself,
    /// The job was cancelled or lost, or has not begun.
    Cancelled,
}
