//! Duties: the changes of leadership and replicas that this node must carry out, and the lease that proves leadership.

mod assignments;
mod conditions;
mod failure;
mod give_up;
mod lead;
mod leader_calls;
mod lease;
mod machine;
mod recorder;
mod replica;
mod report;

use std::sync::{
    Arc, Mutex, OnceLock,
    atomic::{AtomicBool, Ordering},
};

use rivven_cluster_metadata::published::Published;
use rivven_cluster_peers::peers::Peers;
use rivven_cluster_runtime::{context::Context, raft_handle::RaftHandle, status::Stage};
use rivven_partition::{LeaderEpoch, Start, TopicName};
use rivven_transport::TaskGroup;
use rivven_types::{NodeId, PeerAddr};
use tokio::{
    sync::watch,
    task::yield_now,
    time::{Instant, sleep_until},
};

use self::{
    conditions::Flags,
    lead::Leadership,
    machine::{Machine, Step},
    report::ReportContent,
};

pub(crate) use self::{
    assignments::Assignments,
    conditions::{Conditions, batches},
};
pub use self::{
    failure::{Failure, FailureCause},
    lead::{Fence, Lead},
    lease::LEADER_LEASE,
    replica::Replica,
    report::ReportError,
};
pub use rivven_cluster_client::Lapsed;

pub use self::give_up::fail_replica;
pub use self::replica::PartitionKey;

/// Change that this node must carry out for one partition. From [`Duties::next`].
#[derive(Debug)]
pub enum Duty {
    /// Lead the partition: open it, call [`Lead::ready`], and send the [`Fence`] of [`Lead::check`] with every
    /// acknowledgement.
    Lead(Lead),
    /// Follow the leader under its epoch. The previous leader has stopped.
    Follow(Follow),
    /// Stop leading the partition so that another node can: flush, then call [`Release::released`].
    Release(Release),
    /// Close the partition, which has no replica here any more, and delete its data.
    Close(Replica),
}

impl Duty {
    /// Partition that the duty concerns.
    #[must_use]
    pub fn replica(&self) -> &Replica {
        match self {
            Self::Lead(lead) => &lead.0.replica,
            Self::Follow(follow) => &follow.replica,
            Self::Release(release) => &release.lead.replica,
            Self::Close(replica) => replica,
        }
    }
}

/// Partition led by another node, or currently without a leader.
#[derive(Clone, Debug)]
pub struct Follow {
    /// Partition to follow.
    pub replica: Replica,
    /// Leader. `None` while no in-sync replica is alive. It may be an earlier start of this node, until this start is
    /// elected.
    pub leader: Option<Start>,
    /// Fencing token of the leadership. Reject requests with a lower one.
    pub epoch: LeaderEpoch,
    /// This process, as the leader must report it.
    pub me: Start,
    flags: Arc<Flags>,
    assignments: Arc<Assignments>,
}

impl Follow {
    /// Whether the partition still has this leader and epoch, and neither this replica has failed nor the node stops. A
    /// loop that copies from the leader ends when it is `false`; the next duty waits for that.
    #[must_use]
    pub fn is_current(&self) -> bool {
        let stops =
            self.assignments.follows_ended.load(Ordering::Acquire) || self.assignments.lease.has_ended();
        if stops || self.flags.has_failed() {
            return false;
        }
        let (topic, partition) = self.replica.key();
        self.assignments.published.read(|state| {
            let found = state.map().partition_of(topic, partition);
            found.is_some_and(|found| {
                found.leader_epoch() == self.epoch
                    && found.leader_start() == self.leader
                    && found.replicas().any(|node| node == self.me.node)
            })
        })
    }

    /// Waits until [`Self::is_current`] is `false`. Use it in `select!` to end a fetch that waits for new data.
    ///
    /// Cancel safety: a dropped future has no effect.
    pub async fn ended(&self) {
        let mut changes = self.assignments.published.subscribe();
        let mut failures = self.assignments.conditions.subscribe();
        let mut stage = self.assignments.stage.clone();
        while self.is_current() {
            tokio::select! {
                biased;
                _ = stage.wait_for(|stage| *stage == Stage::Stopped) => return,
                _ = changes.changed() => {}
                _ = failures.changed() => {}
            }
        }
    }

    /// Whether this process is recorded as in sync. A follower that is not has to catch up, and the leader to report
    /// it.
    #[must_use]
    pub fn is_in_sync(&self) -> bool {
        let (topic, partition) = self.replica.key();
        self.assignments.published.read(|state| {
            let found = state.map().partition_of(topic, partition);
            found.is_some_and(|found| found.in_sync_starts().any(|start| start == self.me))
        })
    }

    /// Address of the leader's application endpoint `name`, from `endpoints` of its configuration.
    #[must_use]
    pub fn leader_endpoint(&self, name: &str) -> Option<PeerAddr> {
        let leader = self.leader?.node;
        self.assignments.published.read(|state| {
            state
                .map()
                .node(leader)?
                .registration
                .endpoints
                .get(name)
                .cloned()
        })
    }
}

/// Request to release a partition to another leader. This node may not have started to lead it yet.
#[derive(Debug)]
pub struct Release {
    lead: Arc<Leadership>,
    to: Option<NodeId>,
}

impl Release {
    /// Partition to release.
    #[must_use]
    pub fn replica(&self) -> &Replica {
        &self.lead.replica
    }

    /// Next leader. `None` if this node shuts down and no other one can take over.
    #[must_use]
    pub const fn to(&self) -> Option<NodeId> {
        self.to
    }

    /// Copy with which to repeat a confirmation whose outcome is unknown.
    #[doc(hidden)]
    #[must_use]
    pub fn again(&self) -> Self {
        Self {
            lead: Arc::clone(&self.lead),
            to: self.to,
        }
    }

    /// Confirms that this process no longer acts as the leader, so that the successor starts at once.
    ///
    /// Every [`Lead::check`] of this leadership fails from the call on. Without the confirmation the controller waits
    /// ten seconds, and the successor another lease.
    ///
    /// Cancel safety: checks fail even if the future is dropped.
    ///
    /// # Errors
    /// [`ReportError`]; [`ReportError::Superseded`] means that the controller stopped waiting earlier.
    pub fn released(self) -> impl Future<Output = Result<(), ReportError>> + Send {
        // Must come first: nothing may be acknowledged once the successor may have started.
        match self.to {
            Some(_) => {
                _ = self
                    .lead
                    .flags
                    .released_epoch
                    .fetch_max(self.lead.epoch.0, Ordering::AcqRel)
            }
            // The node stops, and the cluster has nothing to learn.
            None => self.lead.assignments.lease.end(),
        }
        async move {
            match self.to {
                Some(_) => self.lead.send(ReportContent::Released).await.map(drop),
                None => Ok(()),
            }
        }
    }
}

impl Lead {
    /// Request to release this leadership without a successor.
    pub(crate) fn release_at_shutdown(&self) -> Release {
        let lead = Arc::clone(&self.0);
        Release { lead, to: None }
    }
}

/// Source of the duties of one node. From the first use on, it renews the lease while the node leads partitions.
#[derive(Debug)]
pub struct DutySource {
    /// Raft node.
    pub raft: Arc<RaftHandle>,
    /// Identity, configuration and transport of the node.
    pub context: Arc<Context>,
    /// State that the node has applied.
    pub published: Arc<Published>,
    pub(crate) peers: Arc<Peers>,
    /// Tasks of the node.
    pub tasks: TaskGroup,
    pub(crate) sizes: crate::size_cache::Cache,
    assignments: OnceLock<Arc<Assignments>>,
    /// Whether the program has asked for the duties of topics with data.
    takes_duties: AtomicBool,
}

impl DutySource {
    /// Creates the source of this node's duties. It holds no lease until somebody asks for duties.
    pub fn new(
        raft: &Arc<RaftHandle>,
        context: &Arc<Context>,
        published: &Arc<Published>,
        peers: &Arc<Peers>,
        tasks: &TaskGroup,
    ) -> Self {
        Self {
            raft: Arc::clone(raft),
            context: Arc::clone(context),
            published: Arc::clone(published),
            peers: Arc::clone(peers),
            tasks: tasks.clone(),
            sizes: Default::default(),
            assignments: OnceLock::new(),
            takes_duties: AtomicBool::new(false),
        }
    }

    pub(crate) fn assignments(&self) -> &Arc<Assignments> {
        self.assignments.get_or_init(|| {
            let assignments = Assignments::open(
                (&self.raft, &self.published, &self.context),
                &self.peers,
                &self.tasks,
            );
            let raft = Arc::clone(&self.raft);
            let context = Arc::clone(&self.context);
            self.tasks.spawn_loop(
                "replica-conditions",
                recorder::run(raft, context, Arc::clone(&assignments)),
            );
            assignments
        })
    }

    /// Waits until the map has this start, and so everything that was committed before it.
    pub async fn registered(&self) {
        self.assignments().registered().await;
    }

    /// Whether a replica of this node has failed and is not repaired.
    pub fn has_failures(&self) -> bool {
        let assignments = self.assignments.get();
        assignments.is_some_and(|assignments| !assignments.conditions.borrow().failed().is_empty())
    }

    /// Duties of this node from now on.
    pub(crate) fn duties(&self) -> Duties {
        self.takes_duties.store(true, Ordering::Release);
        self.stream(Machine::new(self.context.start()))
    }

    /// Duties of this node in the set of shards `name`.
    pub fn shard_duties(&self, name: TopicName) -> Duties {
        self.stream(Machine::for_shards(self.context.start(), name))
    }

    fn stream(&self, machine: Machine) -> Duties {
        let assignments = Arc::clone(self.assignments());
        Duties(Some(DutyStream {
            machine,
            changed: assignments.published.subscribe(),
            stage: assignments.stage.clone(),
            assignments,
        }))
    }

    /// Ends the leader lease, so that every check of a leadership fails from now on. Must precede anything that tells a
    /// successor that this process has ended: its goodbye, or a data directory that can be opened again.
    pub fn end_lease(&self) {
        if let Some(assignments) = self.assignments.get() {
            assignments.lease.end();
        }
    }
}

/// Stream of the duties of this node. From [`PartitionManager::local`](crate::PartitionManager::local).
///
/// Duties of one partition arrive in order, and only the latest pending one is delivered: a partition that was lost and
/// won again in between yields one duty to lead it. Several streams of one node receive the same duties.
#[derive(Debug)]
pub struct Duties(Option<DutyStream>);

/// Duties of a running node.
#[derive(Debug)]
struct DutyStream {
    machine: Machine,
    assignments: Arc<Assignments>,
    changed: watch::Receiver<u64>,
    stage: watch::Receiver<Stage>,
}

impl Duties {
    /// Empty stream, for a stopped node.
    pub(crate) const fn ended() -> Self {
        Self(None)
    }

    /// Waits for the next duty. Returns `None` once the node has stopped.
    ///
    /// Cancel safety: no duty is lost.
    pub async fn next(&mut self) -> Option<Duty> {
        let stream = self.0.as_mut()?;
        loop {
            if *stream.stage.borrow_and_update() == Stage::Stopped {
                return None;
            }
            // Must precede reading the state: a concurrent change is then processed twice instead of missed.
            stream.changed.borrow_and_update();
            let map = stream.assignments.map();
            stream.machine.note(&map);
            if let Some((key, topic, step)) = stream.machine.pop(&map, Instant::now()) {
                return Some(stream.duty(key, topic, (step, map.generation())));
            }
            if stream.machine.has_work() {
                yield_now().await;
                continue;
            }
            let due = stream.machine.due();
            let wait = async {
                match due {
                    Some(due) => sleep_until(due).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                stage = stream.stage.changed() => stage.ok()?,
                changed = stream.changed.changed() => changed.ok()?,
                () = wait => {}
            }
        }
    }

    /// Delivers the current duty of a partition again.
    pub(crate) fn repeat(&mut self, key: PartitionKey) {
        if let Some(stream) = &mut self.0 {
            stream.machine.repeat(key);
        }
    }
}

impl DutyStream {
    fn duty(&self, key: PartitionKey, topic: TopicName, (step, generation): (Step, u64)) -> Duty {
        let replica = Replica {
            topic,
            topic_id: key.0,
            partition: key.1,
        };
        match step {
            Step::Lead { epoch } => Duty::Lead(Lead(self.leadership(replica, (epoch, generation)))),
            Step::Release { epoch, to } => Duty::Release(Release {
                lead: self.leadership(replica, (epoch, generation)),
                to,
            }),
            Step::Follow { leader, epoch } => Duty::Follow(Follow {
                replica,
                leader,
                epoch,
                me: self.assignments.me,
                flags: self.assignments.flags(key),
                assignments: Arc::clone(&self.assignments),
            }),
            Step::Close => {
                self.assignments
                    .quietly(|conditions| conditions.forget_flags(key));
                Duty::Close(replica)
            }
        }
    }

    fn leadership(&self, replica: Replica, (epoch, since): (LeaderEpoch, u64)) -> Arc<Leadership> {
        Arc::new(Leadership {
            flags: self.assignments.flags(replica.key()),
            replica,
            epoch,
            since,
            open: AtomicBool::new(false),
            pending: Mutex::default(),
            assignments: Arc::clone(&self.assignments),
        })
    }
}
