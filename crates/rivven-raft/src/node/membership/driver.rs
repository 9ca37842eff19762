//! Membership driver: a task on the leader that observes the group, computes the next step and carries it
//! out.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, OnceLock},
    time::Duration,
};

use openraft::{
    ChangeMembers, Instant as _, ServerState,
    async_runtime::watch::WatchReceiver,
    errors::{ClientWriteError, RaftError},
    raft::Precondition,
};
use rivven_raft_client::{
    CommandObserver, ObservedResult, OwnChange,
    system::{
        SystemCommand, SystemResponse,
        membership::{
            Health, MemberCommand, MemberStep, MemberView, Next, Policy, Preference, StepBlocker, View,
        },
    },
};
use rivven_transport_rpc::{CallCtx, Transport};
use rivven_types::{
    NodeId, codes,
    internal::{Backoff, encoding, lock},
};
use tokio::time::{Instant, timeout, timeout_at};

use crate::{
    core::{CoreHandle, CoreSlot, factory::CoreFactory, hand_over::hand_over},
    state::{applied::Shared, sender_check::SenderCheck},
    status::StatusSource,
    types::{LogId, Member, RaftMetrics, term_of},
    wire::membership::{RemovedNotice, WireAnswer},
};

/// Interval at which the leader checks for a pending step.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Time limit of one step. A step that exceeds it may still be committed, so the leader then decides anew.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit for the new leader to take over.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit of the notice to a removed node. A node that misses it learns of its removal when its peers
/// refuse its calls.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(1);

/// Delay after a failed step: doubles from the first value up to the second.
const RETRY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));

type Change = ChangeMembers<NodeId, Member>;

/// State of the membership task.
pub(crate) struct Driver {
    pub(crate) node_id: NodeId,
    core: Arc<CoreSlot>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) source: Arc<StatusSource>,
    pub(crate) transport: Transport,
    pub(crate) sender_check: Arc<SenderCheck>,
    pub(crate) policy: Policy,
    /// Term in which this node leads, and the start of its leadership.
    leading: Mutex<Option<(u64, Instant)>>,
    /// Tracks which voter should lead.
    preference: Mutex<Preference>,
    /// Held from the check of a change until it is in the log, so that changes do not interleave.
    pub(super) changing: tokio::sync::Mutex<()>,
    /// Learns which commands clients and operators propose, and which changes the leader makes by itself.
    pub(crate) observer: OnceLock<Arc<dyn CommandObserver>>,
    /// Tells whether an attached group still needs a member that leaves.
    pub(crate) is_needed: OnceLock<Box<dyn Fn(NodeId) -> bool + Send + Sync>>,
}

/// Term and membership that a decision is based on. A step is refused if the membership has changed since.
#[derive(Clone, Copy, Debug)]
pub(super) struct Basis {
    pub(super) term: u64,
    pub(super) membership: Option<LogId>,
    /// The newest membership is not committed yet.
    pending: bool,
}

/// Outcome of one iteration.
enum StepOutcome {
    /// No step is pending, or this node does not lead.
    Idle,
    Done,
    Failed(String),
}

impl Driver {
    /// Starts the membership tasks. They end with the node.
    pub(crate) fn start(
        factory: &CoreFactory,
        core: &Arc<CoreSlot>,
        source: &Arc<StatusSource>,
    ) -> Arc<Self> {
        let driver = Arc::new(Self {
            node_id: factory.node_id,
            core: Arc::clone(core),
            shared: Arc::clone(&factory.shared),
            source: Arc::clone(source),
            transport: factory.transport.clone(),
            sender_check: Arc::clone(factory.shared.sender_check()),
            policy: factory.policy.clone(),
            leading: Mutex::default(),
            preference: Mutex::default(),
            changing: tokio::sync::Mutex::default(),
            observer: OnceLock::new(),
            is_needed: OnceLock::new(),
        });
        if factory.shared.is_attached() {
            return driver;
        }
        let tasks = factory.scope.group();
        drop(tasks.spawn_essential("raft-membership", Arc::clone(&driver).run()));
        let sender_check = Arc::clone(&driver.sender_check);
        drop(tasks.spawn_essential(
            "raft-deny-list",
            sync_deny_list(driver.node_id, sender_check, driver.transport.clone()),
        ));
        drop(tasks.spawn_essential(
            "raft-removal",
            stop_core_once_removed(Arc::clone(core), Arc::clone(source)),
        ));
        driver
    }

    fn raft(&self) -> Result<CoreHandle, String> {
        self.core
            .get()
            .ok_or_else(|| "the Raft core of this node is not running".into())
    }

    /// Runs the membership driver until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut changes = self.sender_check.watch();
        let mut logged = BTreeSet::new();
        let mut backoff = RETRY;
        loop {
            if self.source.stop_reason().is_some() {
                return;
            }
            let wait = match self.run_once(&mut logged, backoff.has_grown()).await {
                StepOutcome::Idle => POLL_INTERVAL,
                StepOutcome::Done => {
                    backoff.reset();
                    Duration::ZERO
                }
                StepOutcome::Failed(cause) => {
                    tracing::warn!(
                        node_id = self.node_id,
                        cause,
                        "membership change failed, retrying"
                    );
                    backoff.grow();
                    backoff.pause()
                }
            };
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                () = self.transport.ticks().sleep(wait) => {}
            }
        }
    }

    async fn run_once(&self, logged: &mut BTreeSet<StepBlocker>, is_retry: bool) -> StepOutcome {
        self.update_peers();
        let Some((view, basis)) = self.observe().await else {
            logged.clear();
            let leader = self.source.leader().ok().flatten();
            self.preference()
                .follows(leader.filter(|leader| *leader != self.node_id));
            return StepOutcome::Idle;
        };
        let Next { step, holds } = view.next(&self.policy);
        self.log_holds(logged, holds);
        // The preference is updated in every iteration, but leadership moves only if no other step is
        // pending.
        let better = self.preference().choose(&view, &self.policy, Instant::now());
        let step = step.filter(|step| !self.is_delayed(*step));
        let step = step.or(better.map(|to| MemberStep::HandOver { to }));
        let Some(step) = step.filter(|_| !basis.pending) else {
            return StepOutcome::Idle;
        };
        tracing::info!(
            node_id = self.node_id,
            term = basis.term,
            ?step,
            "changing the membership"
        );
        let result = timeout(STEP_TIMEOUT, self.carry_out(step, &view, &basis)).await;
        let is_done = matches!(result, Ok(Ok(())));
        // A step that failed may still be committed. Its repetitions say nothing new.
        if is_done || !is_retry {
            self.report_step(step, &view, is_done);
        }
        let cause = match result {
            Ok(Ok(())) => return StepOutcome::Done,
            Ok(Err(cause)) => format!("{step:?}: {cause}"),
            Err(_) => format!("{step:?}: not committed within {STEP_TIMEOUT:?}"),
        };
        if let MemberStep::HandOver { to } = step {
            self.preference().failed(to, Instant::now());
        }
        StepOutcome::Failed(cause)
    }

    /// Whether `step` would shut out a member before the attached groups have let it go.
    fn is_delayed(&self, step: MemberStep) -> bool {
        let is_needed = |node| self.is_needed.get().is_some_and(|is_needed| is_needed(node));
        matches!(step, MemberStep::RemoveLearner { node } if is_needed(node))
    }

    /// Reports a change that this node has made as the leader, or tried to make.
    pub(crate) fn report(&self, change: OwnChange<'_>, result: ObservedResult<'_>) {
        if let Some(observer) = self.observer.get() {
            observer.observe_own(change, result);
        }
    }

    /// Reports a step that was decided on `view`.
    fn report_step(&self, step: MemberStep, view: &View, is_done: bool) {
        let result = match is_done {
            true => ObservedResult::Applied(None),
            false => ObservedResult::Unknown,
        };
        for (node, change, reason) in view.changes(step, &self.policy) {
            let change = &change;
            let reason = &*reason;
            self.report(OwnChange::Member { node, change, reason }, result);
        }
    }

    fn preference(&self) -> MutexGuard<'_, Preference> {
        // Poisoning is harmless: every call leaves the preference consistent.
        lock(&self.preference)
    }

    /// Takes over the data directories of the newest membership, and marks this node as removed once most of
    /// its peers refuse it as removed.
    fn update_peers(&self) {
        let mut others = BTreeSet::new();
        {
            let metrics = self.source.metrics();
            let metrics = metrics.borrow_watched();
            for (node, entry) in metrics.membership_config.membership().nodes() {
                if *node != self.node_id {
                    self.sender_check.bind(*node, entry.instance);
                    others.insert(*node);
                }
            }
        }
        if let Some(exclusion) = self.sender_check.exclusion(&others) {
            self.source.remove(exclusion);
        }
    }

    /// Logs each unmet condition once, when it appears.
    fn log_holds(&self, logged: &mut BTreeSet<StepBlocker>, holds: Vec<StepBlocker>) {
        let holds: BTreeSet<StepBlocker> = holds.into_iter().map(StepBlocker::without_numbers).collect();
        for hold in holds.difference(logged) {
            match hold {
                StepBlocker::Differs { node, bound, found } => tracing::error!(
                    node_id = self.node_id,
                    peer = node,
                    %bound,
                    %found,
                    code = codes::INSTANCE_DIFFERS.as_str(),
                    "a member presents another data directory and is not counted; see `rivven-node member replace`"
                ),
                hold => tracing::info!(
                    node_id = self.node_id,
                    ?hold,
                    "membership change waits for a condition"
                ),
            }
        }
        *logged = holds;
    }

    /// Returns the input of the rules, or `None` unless this node leads and has applied all earlier commits.
    pub(super) async fn observe(&self) -> Option<(View, Basis)> {
        let metrics = RaftMetrics::clone(&self.source.metrics().borrow_watched());
        let term = metrics.current_term;
        let leads = metrics.state == ServerState::Leader && metrics.current_leader == Some(self.node_id);
        // Until an entry of this term is applied, the records may lack entries that earlier leaders
        // committed.
        let applied = metrics.last_applied.as_ref().map(term_of);
        let since = self.leading_since(leads.then_some(term));
        let (since, true) = (since?, applied == Some(term)) else {
            return None;
        };
        let stored = &metrics.membership_config;
        let basis = Basis {
            term,
            membership: *stored.log_id(),
            pending: stored.log_id() != metrics.committed_membership_config.log_id(),
        };
        let in_log = stored.membership().nodes().map(|(node, entry)| {
            let member = MemberView {
                instance: entry.instance,
                addr: entry.addr.clone(),
                health: self.health(*node, &metrics, since),
            };
            (*node, member)
        });
        let view = View {
            leader: self.node_id,
            configs: stored.membership().get_joint_config().clone(),
            members: in_log.collect(),
            records: self.shared.read_system(|system| system.members.clone()).await,
        };
        Some((view, basis))
    }

    /// Start of this node's leadership in `term`; `None` if it does not lead.
    fn leading_since(&self, term: Option<u64>) -> Option<Instant> {
        let mut leading = lock(&self.leading);
        let Some(term) = term else {
            *leading = None;
            return None;
        };
        let since = match *leading {
            Some((known, since)) if known == term => since,
            _ => Instant::now(),
        };
        *leading = Some((term, since));
        Some(since)
    }

    fn health(&self, node: NodeId, metrics: &RaftMetrics, since: Instant) -> Health {
        if node == self.node_id {
            return Health {
                silent: Duration::ZERO,
                lag: Some(0),
                proven: Some(self.transport.local().instance),
            };
        }
        let acked = metrics
            .heartbeat
            .as_ref()
            .and_then(|acked| acked.get(&node).copied().flatten());
        let matched = metrics
            .replication
            .as_ref()
            .and_then(|logs| logs.get(&node).copied().flatten());
        let last = metrics.last_log_index.unwrap_or(0);
        Health {
            // A member that has not answered this leader yet counts as silent since the leadership began.
            silent: acked.map_or(since.elapsed(), |acked| acked.elapsed().min(since.elapsed())),
            lag: matched.map(|matched| last.saturating_sub(matched.index)),
            proven: self.transport.peer(node).map(|peer| peer.instance),
        }
    }

    async fn carry_out(&self, step: MemberStep, view: &View, basis: &Basis) -> Result<(), String> {
        let one = |node| BTreeSet::from([node]);
        let change = match step {
            // An empty change leaves the joint configuration; the newer set of voters stays.
            MemberStep::FinishChange => Change::AddVoterIds(BTreeSet::new()),
            MemberStep::Bind { node } => {
                let (instance, addr) = view
                    .bound(node, &self.policy)
                    .ok_or("the membership is already up to date")?;
                Change::SetNodes(BTreeMap::from([(node, Member { addr, instance })]))
            }
            MemberStep::AddLearner { node } => Change::AddNodes(joining(view, node)?),
            MemberStep::Promote { node } => Change::AddVoterIds(one(node)),
            MemberStep::Demote { node } => Change::RemoveVoters(one(node)),
            MemberStep::Exchange { promote, demote } => Change::Batch(vec![
                Change::AddVoterIds(one(promote)),
                Change::RemoveVoters(one(demote)),
            ]),
            MemberStep::RemoveLearner { node } => Change::RemoveNodes(one(node)),
            MemberStep::HandOver { to } => return self.hand_over(to).await,
            MemberStep::Forget { node } => {
                self.notify_removed(node).await;
                return match self.write(MemberCommand::Forget { node }).await {
                    Ok(SystemResponse::Refused(refusal)) => Err(refusal.to_string()),
                    Ok(_) => Ok(()),
                    Err(answer) => Err(format!("{answer:?}")),
                };
            }
            // The planner is of the same release, so it has no other steps.
            other => return Err(format!("the step {other:?} has no implementation")),
        };
        // Fails if the membership has changed since the decision. The next iteration then decides anew.
        let unchanged = Precondition::LastMembershipLogId {
            last_membership_log_id: basis.membership,
        };
        let raft = self.raft()?;
        let changed =
            raft.call(|raft| async move { raft.change_membership_if(change, true, [unchanged]).await });
        changed.await.map(drop).map_err(|error| error.to_string())
    }

    /// Proposes a command for the member records and returns its result.
    ///
    /// # Errors
    /// Answer for the member that asked for the change.
    pub(super) async fn write(&self, command: MemberCommand) -> Result<SystemResponse, WireAnswer> {
        let unknown = |cause: String| WireAnswer::Unknown { cause };
        let command = SystemCommand::Member(command).to_log();
        let command = command.map_err(|error| unknown(error.to_string()))?;
        let raft = self.core.get().ok_or(WireAnswer::NotLeader { leader: None })?;
        let written = raft.call(|raft| async move { raft.client_write(command).await });
        let reply = written.await.map_err(|error| match error {
            // A leader without a confirmed quorum writes nothing.
            RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => WireAnswer::NotLeader {
                leader: forward.leader_id,
            },
            error => unknown(error.to_string()),
        })?;
        encoding::from_bytes(&reply.data.0).map_err(|error| unknown(error.to_string()))
    }

    async fn hand_over(&self, to: NodeId) -> Result<(), String> {
        let mut metrics = self.source.metrics();
        let deadline = Instant::now() + HAND_OVER_TIMEOUT;
        let late = || format!("node {to} did not take over within {HAND_OVER_TIMEOUT:?}");
        if !hand_over(&self.raft()?, (self.node_id, to), deadline).await? {
            return Err(late());
        }
        let taken = async {
            while metrics.borrow_watched().current_leader == Some(self.node_id) {
                if metrics.changed().await.is_err() {
                    return;
                }
            }
        };
        timeout_at(deadline, taken).await.map_err(|_| late())
    }

    /// Notifies a removed node, if it is reachable. Members do not contact it afterwards.
    async fn notify_removed(&self, node: NodeId) {
        let ctx = CallCtx::timeout(NOTICE_TIMEOUT);
        if let Err(error) = self.transport.call::<RemovedNotice>(node, &(), ctx).await {
            tracing::debug!(node_id = self.node_id, peer = node, %error, "cannot notify a removed node");
        }
    }
}

/// Address and data directory of a joining node, from its own request.
fn joining(view: &View, node: NodeId) -> Result<BTreeMap<NodeId, Member>, String> {
    let record = view.records.get(node).ok_or("the node has not asked to join")?;
    let entry = Member {
        addr: record.addr.clone().ok_or("the node has announced no address")?,
        instance: record.instance,
    };
    Ok(BTreeMap::from([(node, entry)]))
}

/// Keeps the transport's deny list equal to the set of removed nodes, until the node stops.
async fn sync_deny_list(node_id: NodeId, sender_check: Arc<SenderCheck>, transport: Transport) {
    let mut changes = sender_check.watch();
    let mut denied = BTreeSet::new();
    loop {
        let removed = changes.borrow_and_update().refused();
        for node in removed.difference(&denied).filter(|node| **node != node_id) {
            transport.deny(*node);
        }
        for node in denied.difference(&removed) {
            transport.allow(*node);
        }
        denied = removed;
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Stops the Raft core of a removed node, which would otherwise start election after election.
async fn stop_core_once_removed(core: Arc<CoreSlot>, source: Arc<StatusSource>) {
    source.until_removed().await;
    if let Some(raft) = core.get() {
        raft.end().await;
    }
}
