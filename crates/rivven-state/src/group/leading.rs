//! Work of the leader of a state's Raft group: carries out the steps of a [`Plan`].

use std::time::Duration;

use rivven_cluster::{NodeId, RaftNode, topics::NodeStatus};
use rivven_cluster_metadata::states::StateChange;
use rivven_types::internal::Backoff;
use tokio::time::{sleep, timeout};

use super::{
    members::{Plan, Step},
    view::Group,
};
use crate::{
    local::{IDLE_INTERVAL, Reports},
    sequencer::Sequencer,
};

/// Backoff between the leader's attempts to give the state's Raft group the same members and leader as the cluster. It
/// applies while the two differ, but no change is possible yet.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(5), IDLE_INTERVAL);

/// Interval at which the leader of a busy group writes the index of its last command to the cluster's log.
///
/// The recorded index detects voters that were started from an outdated copy of the group's files, because the log in
/// such a copy ends before the index. A copy that was made after the last recorded command is not detected.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Timeout of a membership change.
const EDIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Carries out the steps of the `Plan` whenever this node leads the group. Never returns.
pub(super) async fn run(group: &Group, raft: &RaftNode<Sequencer>, generation: u64) {
    let local = &group.local;
    let mut view = group.view.subscribe();
    let cluster = local.node.raft.started().await.watch();
    let mut pauses = PAUSES;
    loop {
        if view.borrow_and_update().leader != Some(local.me()) {
            drop(view.changed().await);
            pauses = PAUSES;
            continue;
        }
        let seen = cluster.leadership();
        let is_requested = group.request.take();
        // If the group already matches the cluster, the leader asks for no reports, and so sends no messages.
        let is_settled =
            |plan: &Plan| plan.is_settled(local.version) && local.serves(generation) && !is_requested;
        // While the cluster has no leader, this node's view of the cluster may be outdated, so no step is taken.
        let plan = plan(group, raft).filter(|plan| plan.controller.is_some() && !is_settled(plan));
        let is_idle = plan.is_none();
        if let Some(mut plan) = plan {
            plan.reports = reports(group, generation).await;
            if local.is_upgrading()
                && let Some(members) = local.upgrading_members(&plan.reports)
            {
                plan.is_aligned = local.are_aligned(&members).await;
            }
            if let Some(step) = plan.next()
                && take(group, raft, generation, step).await
            {
                pauses = PAUSES;
                // The membership change that a node is waiting for may take several steps. Set `request` again, so that
                // the next iteration does not go idle but looks for a further step.
                group.request.set();
                continue;
            }
        }
        tokio::select! {
            biased;
            () = group.request.wake.notified() => pauses = PAUSES,
            _ = cluster.leadership_changed(seen) => pauses = PAUSES,
            () = local.node.context.pause(IDLE_INTERVAL), if is_idle => pauses = PAUSES,
            () = sleep(pauses.advance()), if !is_idle => {}
        }
    }
}

/// While this node leads the group, periodically writes the index of the group's last command to the cluster's log.
/// Never returns.
pub(super) async fn record_progress(group: &Group) {
    let local = &group.local;
    loop {
        local.node.context.pause(PROGRESS_INTERVAL).await;
        // Keep the view borrowed while reading the index of the last queued command. The Raft group then cannot be
        // replaced in between, so the index belongs to the group that `generation` identifies.
        let (generation, end) = {
            let view = group.view.borrow();
            (view.generation, local.queue.end())
        };
        let is_news = local
            .record()
            .is_some_and(|record| end > record.reached && end >= record.first_index);
        if is_news && group.view.borrow().leader == Some(local.me()) {
            let reach = StateChange::Reach(generation, end);
            // If this write fails, the next round retries it.
            drop(local.node.raft.change_state(&local.name, reach).await);
        }
    }
}

/// Builds a `Plan` whose `reports` the caller still has to fill in. Returns `None` until this node has caught up with
/// the cluster.
fn plan(group: &Group, raft: &RaftNode<Sequencer>) -> Option<Plan> {
    let local = &group.local;
    let me = group.local.me();
    let record = local.record().filter(|_| local.node.context.has_caught_up())?;
    let status = local
        .node
        .published
        .read(|state| state.map().node(me).map(|node| node.status));
    Some(Plan {
        me,
        is_leaving: status == Some(NodeStatus::Draining),
        controller: local.controller(),
        cluster: local.node.raft.get()?.members(),
        group: raft.members(),
        is_founded: record.is_founded,
        version: record.version,
        reports: Reports::new(),
        is_aligned: false,
    })
}

/// Asks the members for their status reports about the Raft group `generation`.
async fn reports(group: &Group, generation: u64) -> Reports {
    let mut reports = group.local.ask_all().await;
    for report in reports
        .values_mut()
        .filter(|report| report.generation != generation)
    {
        // This member runs a program that includes the state, but it does not know the Raft group `generation` yet. Its
        // report is about another group, so discard everything except the program's version.
        *report = crate::wire::Report {
            version: report.version,
            ..Default::default()
        };
    }
    reports
}

/// Carries out `step`. Returns whether the step has succeeded.
async fn take(group: &Group, raft: &RaftNode<Sequencer>, generation: u64, step: Step) -> bool {
    let local = &group.local;
    let text = step.to_string();
    let change = async |change| match local.node.raft.change_state(&local.name, change).await {
        Ok(true) => Ok(()),
        Ok(false) => Err("the group was replaced".to_owned()),
        Err(error) => Err(error.to_string()),
    };
    let taken = match step {
        Step::Edit(edit) => {
            let _editing = group.editing.lock().await;
            let edited = timeout(EDIT_TIMEOUT, raft.edit_members(edit)).await;
            edited.unwrap_or_else(|late| Err(late.to_string()))
        }
        Step::HandOver(to) => group.transfer(raft, to).await,
        Step::Found => change(StateChange::Found(generation)).await,
        Step::Upgrade(version) => change(StateChange::Upgrade(version)).await,
    };
    let node_id = local.me();
    let state = &local.name;
    match &taken {
        Ok(()) => tracing::info!(node_id, state, step = text, "changed the group of a state"),
        Err(cause) => tracing::debug!(
            node_id,
            state,
            step = text,
            cause,
            "could not change the group of a state"
        ),
    }
    // Check the leader: the step may have moved the leadership, or may have failed because this node no longer leads.
    group.request_leader_check();
    taken.is_ok()
}

impl Group {
    /// Moves the leadership to `to`, unless it has moved while the running effects ended.
    async fn transfer(&self, raft: &RaftNode<Sequencer>, to: NodeId) -> Result<(), String> {
        let transfer = async {
            if raft.watch().leadership().leader != Some(self.local.me()) {
                return Ok(());
            }
            raft.transfer_leader(to).await.map_err(|error| error.to_string())
        };
        self.local.after_effects(to, transfer).await
    }

    /// If this node leads the group, transfers the leadership to another voter.
    pub(crate) async fn hand_over(&self) -> Result<(), String> {
        let leads = |raft: &RaftNode<Sequencer>| raft.watch().leadership().leader == Some(self.local.me());
        let Some(raft) = self.raft().filter(leads) else {
            return Ok(());
        };
        let Some(mut plan) = plan(self, &raft) else {
            return Ok(());
        };
        let generation = self.view.borrow().generation;
        plan.reports = reports(self, generation).await;
        match plan.successor().filter(|_| leads(&raft)) {
            Some(to) => self.transfer(&raft, to).await,
            None => Ok(()),
        }
    }
}
