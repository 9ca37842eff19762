//! Founding (bootstrap) of a state's Raft group.
//!
//! One voter, the *founder*, claims the group in the cluster's log and starts it alone. Once a majority of the voters
//! has joined, the group is *founded* and accepts commands. Before that, the group has no commands to lose, so another
//! voter may claim a new group if the founder stops answering.
//!
//! | Situation | The controller (the cluster's leader) claims | Another voter claims |
//! |---|---|---|
//! | the state has no founder | at once | after [`HEAD_START`] |
//! | the founder does not run its group | after [`SILENCE`] | after the sum of both |
//!
//! The controller goes first, because the group should have the same leader as the cluster. If several voters claim at
//! the same time, only the first claim in the cluster's log counts.

use std::time::Duration;

use rivven_cluster::{NodeId, RaftNode, disk, raft::internal::restored_path};
use rivven_cluster_metadata::states::{StateChange, StateRecord};
use tokio::time::{Instant, sleep};

use crate::{
    local::{LeaderCheck, Local},
    sequencer::Sequencer,
    wire::{LogState, Report},
};

/// Polling intervals while a state has no working Raft group. At each poll, the node checks whether it should start a
/// group. The node polls every `INTERVAL` until [`SILENCE`] has passed, and every `LATE_INTERVAL` afterwards.
const INTERVAL: Duration = Duration::from_millis(20);
const LATE_INTERVAL: Duration = Duration::from_secs(1);

/// Head start of the cluster's leader in starting a state's Raft group: the other voters wait this much longer before
/// they try. The cluster's leader goes first because it should lead the state's group too.
const HEAD_START: Duration = Duration::from_secs(1);

/// Timeout for the node that has claimed the right to start a state's Raft group. If that node does not run the group
/// for this long, a voter may start a new group.
const SILENCE: Duration = Duration::from_secs(5);

/// Whenever the state has no working Raft group, tries to become the node that starts one. The node does so by writing
/// a claim to the cluster's log. Never returns.
pub(crate) async fn run(local: &Local) {
    local.node.raft.started().await;
    tokio::join!(claim_when_needed(local), remove_restored(local));
}

async fn claim_when_needed(local: &Local) {
    loop {
        local
            .await_record(|record| (!record.is_some_and(|record| record.is_founded)).then_some(()))
            .await;
        let began = Instant::now();
        // This node claims the right to start a group only after a delay, which counts from `waiting_since`. The delay
        // restarts whenever there is a new claim, this node is not eligible to claim, or the node that made the last
        // claim is seen running its group.
        let mut watched_generation = 0;
        let mut waiting_since = Instant::now();
        loop {
            let record = local.record().unwrap_or_default();
            if record.is_founded {
                break;
            }
            if watched_generation != record.generation
                || !may_claim(local, &record)
                || founder_runs(local, &record).await
            {
                watched_generation = record.generation;
                waiting_since = Instant::now();
            } else if waiting_since.elapsed() >= takeover_delay(local, &record) {
                claim(local, &record).await;
                sleep(LATE_INTERVAL).await;
            }
            sleep(if began.elapsed() < SILENCE {
                INTERVAL
            } else {
                LATE_INTERVAL
            })
            .await;
        }
    }
}

/// Deletes the file in which a restore from backup has left this state's data.
///
/// First waits until the state's new Raft group accepts commands. By then a majority of the voters has the data, so the
/// file is no longer needed.
async fn remove_restored(local: &Local) {
    // `is_founded` says that the state's group accepts commands. Trust the flag only after this node has caught up with
    // the cluster. Until then, the node may still see the metadata from the backup, in which the flag describes the
    // group from before the restore.
    while !local.node.context.has_caught_up() || !local.record().is_some_and(|record| record.is_founded) {
        local.node.context.pause(LATE_INTERVAL).await;
    }
    let restored = restored_path(&local.node.context.config.data_dir, &local.name);
    // If the removal fails, the node tries again after its next restart.
    drop(local.blocking(move || disk::remove(&restored)).await);
}

/// Reason why the state cannot be started yet, and therefore accepts no commands. `None` if nothing prevents the start.
pub(crate) fn obstacle(local: &Local) -> Option<String> {
    let record = local.record();
    if record.is_none() && local.node.published.states().records.len() >= StateChange::MAX_STATES {
        let most = StateChange::MAX_STATES;
        return Some(format!(
            "a cluster has at most {most} states; delete one with `rivven-node state delete`"
        ));
    }
    let record = record.filter(|record| record.has_data && record.version > local.version)?;
    Some(format!(
        "its backup needs version {}, and this program has {}",
        record.version, local.version
    ))
}

/// Time that this node waits before it claims the right to start the state's Raft group. The time is the sum of two
/// parts:
///
/// - `SILENCE`, if there is an earlier claim, so that the earlier claimant has time to start its group
/// - `HEAD_START`, unless this node is the cluster's leader, so that the leader claims first
fn takeover_delay(local: &Local, record: &StateRecord) -> Duration {
    match (record.founder, local.controller() == Some(local.me())) {
        (None, true) => Duration::ZERO,
        (None, false) => HEAD_START,
        (Some(_), true) => SILENCE,
        (Some(_), false) => SILENCE + HEAD_START,
    }
}

/// Whether this node could start a new Raft group for the state. If the state has had data before, this node must have
/// a copy of that data from a restored backup.
fn may_claim(local: &Local, record: &StateRecord) -> bool {
    let context = &local.node.context;
    let me = local.me();
    let votes = local
        .node
        .raft
        .get()
        .is_some_and(|raft| raft.members().configs.iter().any(|voters| voters.contains(&me)));
    let has_image = || disk::exists(&restored_path(&context.config.data_dir, &local.name)).unwrap_or(false);
    votes && context.has_caught_up() && obstacle(local).is_none() && (!record.has_data || has_image())
}

/// Whether the node that has claimed the right to start the Raft group is running that group. While it is, no voter may
/// claim a new group.
async fn founder_runs(local: &Local, record: &StateRecord) -> bool {
    let Some((founder, _)) = record.founder else {
        return false;
    };
    let Some((_, report)) = local.ask(founder, LeaderCheck::Skip).await else {
        return false;
    };
    // The node that has claimed the group counts as running it only if that node has the state's data. There is one
    // exception: this node made the claim, and its program has failed to create the state. Claiming again would fail
    // in the same way, so this node treats its group as running.
    let has_data = report.index.is_some() || (report.is_stopped && founder == local.me());
    report.generation == record.generation
        && report.log == LogState::Running
        && report.leader.is_some()
        && has_data
}

async fn claim(local: &Local, record: &StateRecord) {
    // If another voter runs an older program, let that voter start the group. The older program could not read the
    // initial state that this program would create.
    let voters = local.node.raft.started().await.status().voters;
    let is_earlier =
        |(node, report): (&NodeId, &Report)| voters.contains(node) && report.version < local.version;
    if !record.has_data && local.ask_all().await.iter().any(is_earlier) {
        return;
    }
    let own = &local.node.context.local;
    let after = record.generation;
    let founder = (own.node, own.instance);
    let claim = StateChange::Claim {
        after,
        founder,
        version: local.version,
    };
    if !matches!(local.node.raft.change_state(&local.name, claim).await, Ok(true)) {
        return;
    }
    let record = local
        .await_record(|record| record.filter(|record| record.generation > after).cloned())
        .await;
    if record.founder == Some(founder) {
        tracing::info!(
            node_id = own.node,
            state = local.name,
            generation = record.generation,
            "beginning a state"
        );
        local.claimed.send_replace(record.generation);
    }
}

/// Initializes the new group with this node as its only voter.
pub(super) async fn initialize(local: &Local, raft: &RaftNode<Sequencer>) -> Result<(), String> {
    let own = &local.node.context.local;
    let mut members = local.node.raft.started().await.members();
    let (addr, _) = members
        .nodes
        .remove(&own.node)
        .ok_or("this node is no member of the cluster")?;
    let voters = [(own.node, (addr, own.instance))].into();
    raft.initialize_bound(voters)
        .await
        .map_err(|error| error.to_string())
}
