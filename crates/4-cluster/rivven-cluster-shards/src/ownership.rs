//! [`Owner`]: tells the program of the shards that its node gains and loses.

use std::{
    collections::BTreeMap, convert::Infallible, future::pending, panic::AssertUnwindSafe, pin::pin,
    sync::Arc, time::Duration,
};

use futures_util::FutureExt as _;
use metrics::counter;
use rivven_cluster_client::{calls::rejection_of, owner::in_shard};
use rivven_cluster_metadata::published::Published;
use rivven_cluster_partitions::{Duties, Duty, Lead, Release, ReportError, duty::DutySource};
use rivven_cluster_runtime::{context::Context, status::Stage};
use rivven_transport::{Lifecycle, TaskGroup, panic_text};
use rivven_types::internal::{Backoff, lock};
use tokio::{
    sync::{oneshot, watch},
    task::JoinHandle,
    time::{Instant, sleep, timeout, timeout_at},
};

use crate::{
    metrics::{CUTS, GAINS, RESETS},
    priority::Priority,
    program::{Shard, ShardOwner},
    status::{SetStatus, ShardService},
};

/// Longest time that a move waits for running calls, and then for `lose`. The controller waits for both.
const MAX_STEP_TIME: Duration = Duration::from_secs(60);

/// Time after which a gain that still runs is reported.
const SLOW_GAIN: Duration = Duration::from_secs(10);

/// Time for which a gain must keep failing before its shard goes to another node.
const FAIL_TIME: Duration = Duration::from_millis(600);

/// Interval at which a closing shard looks whether its awaited calls have ended. They notify nobody while it admits more.
const IDLE_INTERVAL: Duration = Duration::from_millis(5);

/// Least time from a gain to the next after a panic, so that repeated panics do not flood the program's database.
const RESET_INTERVAL: Duration = Duration::from_millis(500);

/// Time after which a gain that hangs is dropped and repeated. It doubles each time, in case the gain is merely slow.
const FIRST_GAIN_LIMIT: Duration = Duration::from_mins(5);
const MAX_GAIN_LIMIT: Duration = Duration::from_hours(24);

/// First and longest pause after a failed gain.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(10);

/// Shard that takes calls.
pub(crate) struct Open<D> {
    pub(crate) shard: Shard,
    pub(crate) data: Arc<D>,
    /// Stopped when the shard moves, or a handler has panicked.
    pub(crate) calls: Lifecycle,
    /// Calls with [`Priority::Awaited`]. They are admitted until `calls` and they themselves have ended.
    pub(crate) awaited_calls: Lifecycle,
    /// Calls with [`Priority::Last`]. They are admitted until `lose` has ended.
    pub(crate) last_calls: Lifecycle,
}

/// Result of a successful gain.
struct Gained<D> {
    open: Arc<Open<D>>,
    /// Side of [`Shard::moving`]. Dropping it closes the shard.
    is_moving: watch::Sender<bool>,
}

/// Task that carries out the latest duty of a shard.
struct Running {
    /// Dropped to end the duty.
    _end: oneshot::Sender<()>,
    task: JoinHandle<Option<()>>,
}

/// Program's owner of one set, with the shards that it has.
pub(crate) struct Owner<D> {
    pub(crate) status: Arc<SetStatus>,
    pub(crate) open: watch::Sender<BTreeMap<u32, Arc<Open<D>>>>,
    pub(crate) context: Arc<Context>,
    pub(crate) published: Arc<Published>,
    service: Arc<ShardService>,
    tasks: TaskGroup,
}

impl<D: Send + Sync + 'static> Owner<D> {
    pub(super) fn new(status: Arc<SetStatus>, service: &Arc<ShardService>, node: &DutySource) -> Self {
        Self {
            status,
            service: Arc::clone(service),
            open: watch::Sender::default(),
            context: Arc::clone(&node.context),
            published: Arc::clone(&node.published),
            tasks: node.tasks.clone(),
        }
    }

    /// Carries out the duties. Those of one shard run one after the other, and no shard waits for another.
    pub(super) async fn run(self: Arc<Self>, program: Arc<impl ShardOwner<Data = D>>, mut duties: Duties) {
        let mut running = BTreeMap::<u32, Running>::new();
        while let Some(duty) = duties.next().await {
            let number = duty.replica().partition;
            let previous = running.remove(&number).map(|running| running.task);
            let (end, ended) = oneshot::channel();
            let owner = Arc::clone(&self);
            let program = Arc::clone(&program);
            let task = self.tasks.spawn(async move {
                if let Some(previous) = previous {
                    // An error is a panic in a destructor of the program, after which the shard is closed too.
                    let _ = previous.await;
                }
                match duty {
                    Duty::Lead(lead) => owner.own(&*program, lead, ended).await,
                    Duty::Release(request) => release(request, ended).await,
                    Duty::Follow(_) | Duty::Close(_) => {}
                }
            });
            running.insert(number, Running { _end: end, task });
        }
    }

    /// Gains a shard, keeps it open until its duty has `ended`, and loses it.
    async fn own(&self, program: &impl ShardOwner<Data = D>, lead: Lead, ended: oneshot::Receiver<()>) {
        let status = &self.status;
        let replica = lead.replica().clone();
        let number = replica.partition;
        // A new set has owners before anybody has declared to serve it. They may have another count in mind.
        let count = self
            .published
            .read(|state| Some(state.map().topic_of(replica.topic_id)?.partition_count()));
        let work = status.ownerships.begin(format!("shard {replica}"));
        let Some(_work) = work.filter(|_| count == Some(status.count)) else {
            return;
        };
        let mut ended = pin!(async {
            tokio::select! {
                _ = ended => {}
                () = status.ownerships.winding_down() => {}
            }
        });
        let mut pause = Duration::ZERO;
        loop {
            let gain = async {
                if !pause.is_zero() {
                    sleep(pause).await;
                }
                self.gain(program, &lead).await
            };
            let gained = tokio::select! {
                biased;
                () = &mut ended => None,
                gained = gain => gained,
            };
            let opened = Instant::now();
            lock(&status.troubles).remove(&number);
            let Some(Gained { open, is_moving }) = gained else {
                return;
            };
            lock(&status.open).insert(number);
            self.open
                .send_modify(|all| drop(all.insert(number, Arc::clone(&open))));
            let has_panicked = tokio::select! {
                biased;
                () = &mut ended => false,
                () = open.calls.winding_down() => true,
            };
            lock(&status.open).remove(&number);
            is_moving.send_replace(true);
            self.close(program, &open).await;
            self.open.send_modify(|all| drop(all.remove(&number)));
            if !has_panicked {
                return;
            }
            tracing::warn!(node_id = self.context.local.node, shard = %replica, "a handler has panicked, so its shard is gained anew");
            counter!(RESETS, "set" => status.name.to_string()).increment(1);
            pause = RESET_INTERVAL.saturating_sub(opened.elapsed());
        }
    }

    /// Repeats `gain` of the program until it succeeds. `None` if the ownership ends before.
    async fn gain(&self, program: &impl ShardOwner<Data = D>, lead: &Lead) -> Option<Gained<D>> {
        let status = &self.status;
        let replica = lead.replica();
        let mut pauses = Backoff::new(FIRST_PAUSE, MAX_PAUSE);
        let mut limits = Backoff::new(FIRST_GAIN_LIMIT, MAX_GAIN_LIMIT);
        let mut first_failure = None;
        loop {
            lead.ready().await.ok()?;
            let began = Instant::now();
            let attempt = timeout(limits.pause(), self.try_gain(program, lead)).await;
            let late = |_| format!("`gain` has not returned within {:?}", limits.advance());
            let error = match attempt.map_err(late).flatten() {
                Ok(gained) => {
                    counter!(GAINS, "set" => status.name.to_string(), "outcome" => "gained").increment(1);
                    self.service.note_gain(status, replica.partition, began.elapsed());
                    return Some(gained);
                }
                Err(error) => error,
            };
            tracing::warn!(node_id = self.context.local.node, shard = %replica, ?error, "the program has failed to gain a shard");
            counter!(GAINS, "set" => status.name.to_string(), "outcome" => "failed").increment(1);
            status.note_trouble(replica.partition, &error);
            if first_failure.get_or_insert_with(Instant::now).elapsed() >= FAIL_TIME {
                self.service
                    .note_failure(status, replica.partition, began.elapsed());
            }
            sleep(pauses.advance()).await;
        }
    }

    /// Calls `gain` of the program once, and reports it while it hangs.
    async fn try_gain(&self, program: &impl ShardOwner<Data = D>, lead: &Lead) -> Result<Gained<D>, String> {
        let number = lead.replica().partition;
        let is_moving = watch::Sender::new(false);
        let shard = Shard {
            lead: lead.clone(),
            is_moving: is_moving.subscribe(),
        };
        let gain = AssertUnwindSafe(async { program.gain(shard.clone()).await });
        let result = tokio::select! {
            biased;
            result = gain.catch_unwind() => result,
            never = self.report_hang(number) => match never {},
        };
        let returned = result.map_err(|panic| format!("it has panicked: {}", panic_text(&*panic)))?;
        let open = Arc::new(Open {
            shard,
            data: Arc::new(returned.map_err(|error| rejection_of(error).message)?),
            calls: Lifecycle::default(),
            awaited_calls: Lifecycle::default(),
            last_calls: Lifecycle::default(),
        });
        Ok(Gained { open, is_moving })
    }

    /// Reports the gain of the shard `number` as slow, and later as failed. Dropped when the gain returns.
    async fn report_hang(&self, number: u32) -> Infallible {
        sleep(SLOW_GAIN).await;
        let cause = format!("`gain` has not returned within {SLOW_GAIN:?}");
        self.status.note_trouble(number, &cause);
        let hang_time = lock(&self.status.fitness).hang_time();
        sleep(hang_time.saturating_sub(SLOW_GAIN)).await;
        self.service.note_failure(&self.status, number, hang_time);
        pending().await
    }

    /// Waits for the running calls of a shard, and tells the program of the loss.
    async fn close(&self, program: &impl ShardOwner<Data = D>, open: &Open<D>) {
        let id = open.shard.id();
        let shard = open.shard.lead.replica();
        let node_id = self.context.local.node;
        let time = self.context.lifecycle.finish_time().min(MAX_STEP_TIME);

        lock(&self.service.closing).insert(id, Priority::Awaited);
        let deadline = Instant::now() + time;
        let mut cut = finish(&open.calls, deadline).await;
        // An awaited call may call this shard again. That ends, because only shards that close make such calls.
        let _ = timeout_at(deadline, idle(&open.awaited_calls)).await;
        cut.extend(finish(&open.awaited_calls, deadline).await);

        lock(&self.service.closing).insert(id, Priority::Last);
        let deadline = Instant::now() + time;
        let lost = in_shard(id, async { program.lose(Arc::clone(&open.data)).await });
        match timeout_at(deadline, AssertUnwindSafe(lost).catch_unwind()).await {
            Ok(Ok(())) => {}
            Ok(Err(panic)) => {
                tracing::error!(node_id, %shard, panic = panic_text(&*panic), "`lose` has panicked")
            }
            Err(_) => cut.push("`lose`".into()),
        }
        cut.extend(finish(&open.last_calls, deadline).await);
        lock(&self.service.closing).remove(&id);

        if cut.is_empty() {
            return;
        }
        let work = cut.join(", ");
        tracing::warn!(node_id, %shard, work, "work of a shard did not end in time, and was cut");
        counter!(CUTS, "set" => self.status.name.to_string()).increment(1);
        if self.context.stage() > Stage::Up {
            lock(&self.status.cut).insert(shard.partition, work);
        }
    }
}

/// Waits until none of `calls` runs, although it admits more.
async fn idle(calls: &Lifecycle) {
    while !calls.unfinished(calls.mark()).is_empty() {
        sleep(IDLE_INTERVAL).await;
    }
}

/// Admits no more `calls`, and waits for the running ones. Returns the names of those that are cut at `deadline`.
async fn finish(calls: &Lifecycle, deadline: Instant) -> Vec<String> {
    calls.stop();
    let time = deadline.saturating_duration_since(Instant::now());
    calls.finish(time).await
}

/// Tells the controller that the shard is closed, until it knows or the duty has `ended`.
async fn release(request: Release, mut ended: oneshot::Receiver<()>) {
    while let Err(ReportError::Unknown { .. }) = request.again().released().await {
        if timeout(FIRST_PAUSE, &mut ended).await.is_ok() {
            return;
        }
    }
}
