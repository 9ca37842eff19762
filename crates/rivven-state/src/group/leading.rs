//! Work of the leader: it carries out the steps of a [`Plan`].

use std::time::Duration;

use rivven_cluster::{RaftNode, raft::internal::GroupControl as _, topics::NodeStatus};
use rivven_cluster_state::states::StateChange;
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

/// Pauses while the group differs from the cluster, and no step can be taken.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(5), IDLE_INTERVAL);

/// Interval at which the cluster's log records the progress of a busy group. Copies of the group's files are recognised as
/// old only if they are from before such a record.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Time limit of a change of the members.
const EDIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Takes steps whenever this node leads. Never returns.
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
        // A settled group needs no reports, so it sends nothing.
        let is_settled =
            |plan: &Plan| plan.is_settled(local.version) && local.serves(generation) && !is_requested;
        // Without a leader, this node's view of the cluster may be old.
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
                // The step may not be the last that the request needs.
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

/// Records the progress of the group in the cluster's log, while this node leads. Never returns.
pub(super) async fn record_progress(group: &Group) {
    let local = &group.local;
    loop {
        local.node.context.pause(PROGRESS_INTERVAL).await;
        // The view stays borrowed, so that the end belongs to this generation.
        let (generation, end) = {
            let view = group.view.borrow();
            (view.generation, local.queue.end())
        };
        let is_news = local
            .record()
            .is_some_and(|record| end > record.reached && end >= record.first_index);
        if is_news && group.view.borrow().leader == Some(local.me()) {
            let reach = StateChange::Reach(generation, end);
            // After a failure, the next round repeats it.
            drop(local.node.raft.change_state(&local.name, reach).await);
        }
    }
}

/// Plan without reports. `None` unless this node knows the cluster.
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

/// Reports of the members about the group of `generation`.
async fn reports(group: &Group, generation: u64) -> Reports {
    let mut reports = group.local.ask_all().await;
    for report in reports
        .values_mut()
        .filter(|report| report.generation != generation)
    {
        // The node runs the state, and has yet to learn of this group.
        *report = crate::wire::Report {
            version: report.version,
            ..Default::default()
        };
    }
    reports
}

/// Carries out `step`, and returns whether that has succeeded.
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
        Step::HandOver(to) => raft.transfer_leader(to).await.map_err(|error| error.to_string()),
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
    // The step may have moved the leadership, or have failed because this node has lost it.
    group.request_leader_check();
    taken.is_ok()
}

impl Group {
    /// Moves the leadership to another voter, if this node has it.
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
            Some(to) => raft.transfer_leader(to).await.map_err(|error| error.to_string()),
            None => Ok(()),
        }
    }
}
