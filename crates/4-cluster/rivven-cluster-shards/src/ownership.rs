//! [`Owner`]: tells the program of the shards that its node gains and loses, and runs the calls in between.

use std::{collections::BTreeMap, panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use rivven_cluster_client::{OwnerMethod, owner::in_shard};
use rivven_cluster_metadata::published::Published;
use rivven_cluster_partitions::{Duties, Duty, Lead, Release, ReportError, duty::DutySource};
use rivven_cluster_runtime::{context::Context, status::Stage};
use rivven_transport::{Lifecycle, Rejection, TaskGroup};
use rivven_types::{Explanation, codes, internal::lock};
use tokio::{
    sync::{oneshot, watch},
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use super::{
    nested::Priority,
    program::{Shard, ShardOwner},
    status::SetStatus,
};

/// Longest time that a move waits for running calls, and then for `lose`. The controller waits for both.
const MAX_STEP_TIME: Duration = Duration::from_secs(60);

/// Time that a call waits at the new owner for the gain, before its caller has to try again.
const GAIN_WAIT: Duration = Duration::from_millis(250);

/// Time after which a gain that still runs is reported.
const SLOW_GAIN: Duration = Duration::from_secs(10);

/// First and longest pause after a failed gain.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(10);

/// Shard that takes calls.
struct Open<D> {
    lead: Lead,
    data: Arc<D>,
    calls: Lifecycle,
    /// Calls from the handlers of shards that move. They are admitted until `calls` have ended.
    awaited_calls: Lifecycle,
}

/// Task that carries out the latest duty of a shard.
struct Running {
    /// Dropped to end the duty.
    _end: oneshot::Sender<()>,
    task: JoinHandle<Option<()>>,
}

/// Program's owner of one set, with the shards that it has.
pub(super) struct Owner<D> {
    pub(super) status: Arc<SetStatus>,
    open: watch::Sender<BTreeMap<u32, Arc<Open<D>>>>,
    context: Arc<Context>,
    published: Arc<Published>,
    tasks: TaskGroup,
}

impl<D: Send + Sync + 'static> Owner<D> {
    pub(super) fn new(status: Arc<SetStatus>, node: &DutySource) -> Self {
        Self {
            status,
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
                    // An error is a panic in `lose`, after which the shard is closed too.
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
        let mut ended = std::pin::pin!(async {
            tokio::select! {
                _ = ended => {}
                () = status.ownerships.winding_down() => {}
            }
        });
        let gained = tokio::select! {
            biased;
            () = &mut ended => None,
            gained = self.gain(program, &lead) => gained,
        };
        lock(&status.failures).remove(&number);
        let Some(data) = gained else {
            return;
        };
        let open = Arc::new(Open {
            lead,
            data: Arc::new(data),
            calls: Lifecycle::default(),
            awaited_calls: Lifecycle::default(),
        });
        lock(&status.open).insert(number);
        self.open
            .send_modify(|all| drop(all.insert(number, Arc::clone(&open))));
        ended.await;
        lock(&status.open).remove(&number);
        self.close(program, &open).await;
        self.open.send_modify(|all| drop(all.remove(&number)));
    }

    /// Repeats `gain` of the program until it succeeds. `None` if the ownership ends before.
    async fn gain(&self, program: &impl ShardOwner<Data = D>, lead: &Lead) -> Option<D> {
        let mut pause = FIRST_PAUSE;
        loop {
            lead.ready().await.ok()?;
            let gain = AssertUnwindSafe(async { program.gain(Shard(lead.clone())).await });
            let mut gain = std::pin::pin!(gain.catch_unwind());
            let gained = match timeout(SLOW_GAIN, &mut gain).await {
                Ok(gained) => gained,
                Err(_) => {
                    let cause = format!("`gain` has not returned within {SLOW_GAIN:?}");
                    lock(&self.status.failures).insert(lead.replica().partition, cause);
                    gain.await
                }
            };
            let error = match gained {
                Ok(Ok(data)) => return Some(data),
                Ok(Err(error)) => error.to_string(),
                Err(_) => "it has panicked".to_owned(),
            };
            let shard = lead.replica();
            tracing::warn!(node_id = self.context.local.node, %shard, ?error, "the program has failed to gain a shard");
            lock(&self.status.failures).insert(shard.partition, error);
            sleep(pause).await;
            pause = MAX_PAUSE.min(2 * pause);
        }
    }

    /// Waits for the running calls of a shard, and tells the program of the loss.
    async fn close(&self, program: &impl ShardOwner<Data = D>, open: &Open<D>) {
        let shard = open.lead.replica();
        let time = self.context.lifecycle.finish_time().min(MAX_STEP_TIME);
        open.calls.stop();
        let deadline = Instant::now() + time;
        let mut cut = open.calls.finish(time).await;
        open.awaited_calls.stop();
        cut.extend(
            open.awaited_calls
                .finish(deadline.saturating_duration_since(Instant::now()))
                .await,
        );
        let lost = program.lose(Arc::clone(&open.data));
        if timeout(MAX_STEP_TIME, lost).await.is_err() {
            cut.push("`lose`".into());
        }
        if cut.is_empty() {
            return;
        }
        let cut = format!(
            "work of shard {shard} did not end in time, and was cut: {}",
            cut.join(", ")
        );
        tracing::warn!(node_id = self.context.local.node, "{cut}");
        if self.context.stage() > Stage::Up {
            *lock(&self.status.cut) = Some(cut);
        }
    }

    /// Runs `handler` with the data of the shard of `request`, if this node owns it. The outer error is the node's, and
    /// the inner one the handler's.
    pub(super) async fn call<M: OwnerMethod, F: Future<Output = Result<M::Response, Rejection>>>(
        &self,
        request: M::Request,
        priority: Priority,
        handler: impl FnOnce(Arc<D>, M::Request) -> F,
    ) -> Result<Result<M::Response, Rejection>, Rejection> {
        let number = rivven_hashring::key_partition(M::key(&request).as_ref(), self.status.count);
        let found = self.open.borrow().get(&number).cloned();
        let open = match found {
            Some(open) => open,
            None => self.await_gain(number).await?,
        };
        let work = open.calls.begin(M::NAME).or_else(|| match priority {
            Priority::Ordinary => None,
            Priority::Awaited => open.awaited_calls.begin(M::NAME),
        });
        let work = work.ok_or_else(|| self.not_owned(number))?;
        open.lead.check()?;
        let answer = tokio::select! {
            biased;
            answer = in_shard((open.lead.replica().topic_id, number), handler(Arc::clone(&open.data), request)) => answer,
            () = work.cut() => return Err(Rejection::maybe_executed("the shard has moved, and the handler has not ended in time")),
        };
        // The handler may have taken so long that another node owns the shard.
        if open.lead.check().is_err() && open.lead.ready().await.is_err() {
            return Err(Rejection::maybe_executed(
                "the node has lost the shard during the call",
            ));
        }
        Ok(answer)
    }

    /// Waits briefly for a shard that this node is about to open. Any other call must go to the owner at once.
    async fn await_gain(&self, number: u32) -> Result<Arc<Open<D>>, Rejection> {
        let is_gaining = self.published.read(|state| {
            let set = state.map().topic(self.status.name.as_ref());
            let shard = set.and_then(|set| set.partition(number));
            shard.is_some_and(|shard| {
                shard.leader_start() == Some(self.context.start()) && shard.hand_over_to().is_none()
            })
        });
        if !is_gaining {
            return Err(self.not_owned(number));
        }
        let mut open = self.open.subscribe();
        let opened = timeout(GAIN_WAIT, open.wait_for(|all| all.contains_key(&number))).await;
        let found = opened.ok().and_then(|all| all.ok()?.get(&number).cloned());
        found.ok_or_else(|| {
            let cause = format!(
                "the owner in {} has not gained its shard in time",
                self.status.name
            );
            Explanation::new(codes::NOT_OPEN, cause)
                .with_remedy("see `rivven-node status`")
                .into()
        })
    }

    /// Refusal of a call for the shard `number`, after which the caller looks for the owner until its deadline.
    fn not_owned(&self, number: u32) -> Rejection {
        let set = &self.status.name;
        let cause = format!("the called node does not own shard {number} of {set}");
        let remedy = format!(
            "check that the call names the set {set}, which serves this method, and see `rivven-node status`"
        );
        Explanation::new(codes::LEADERSHIP_SUPERSEDED, cause)
            .with_remedy(remedy)
            .into()
    }
}

/// Tells the controller that the shard is closed, until it knows or the duty has `ended`.
async fn release(request: Release, mut ended: oneshot::Receiver<()>) {
    while let Err(ReportError::Unknown { .. }) = request.again().released().await {
        if timeout(FIRST_PAUSE, &mut ended).await.is_ok() {
            return;
        }
    }
}
