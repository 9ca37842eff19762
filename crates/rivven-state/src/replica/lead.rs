//! Background work of the leader of a state: it starts migrations, fires timers and runs effects.

use std::{future::pending, sync::Arc, time::Duration};

use futures_util::future::join_all;
use rivven_cluster::raft::monitoring::Leadership;
use rivven_cluster_metadata::states::StateRecord;
use rivven_types::internal::lock;
use tokio::time::{Instant, sleep};

use super::{data::Replica, effects, timers};
use crate::{machine::EffectKind, wire::Freshness};

/// Interval at which the replica checks again whether it is the leader, or whether it has caught up.
const PAUSE: Duration = Duration::from_millis(50);

/// Timeout of one attempt of a new leader to catch up with the log.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs migrations, timers and effects whenever this node leads the state. Cancels them when the node loses the
/// leadership. Never returns.
pub(super) async fn run(replica: Arc<Replica>, effects: Vec<EffectKind>) {
    let me = Some(replica.local.me());
    let mut view = replica.group.view.subscribe();
    // The schedules must exist before another leader passes its failed effects on.
    for number in 1..=effects.len() {
        replica.local.effects.with_schedule(number, |_| ());
    }
    loop {
        let leading = view.wait_for(|view| view.leader == me && view.start_index.is_some());
        let Ok(watch) = leading
            .await
            .map(|view| view.raft.as_ref().map(|raft| raft.watch()))
        else {
            return;
        };
        if let Some(watch) = watch {
            let leadership = watch.leadership();
            let has_ended = async { drop(view.wait_for(|view| view.leader != me).await) };
            tokio::select! {
                biased;
                _ = watch.leadership_changed(leadership) => {}
                () = has_ended => {}
                () = work(&replica, &effects, leadership) => {}
            }
        }
        lock(&replica.notes).work_failures.clear();
        sleep(PAUSE).await;
    }
}

async fn work(replica: &Arc<Replica>, effects: &[EffectKind], leadership: Leadership) {
    if leadership.leader != Some(replica.local.me()) {
        return pending().await;
    }
    let is_founded = |record: Option<&StateRecord>| record.filter(|record| record.is_founded).cloned();
    let record = replica.local.await_record(is_founded).await;
    // The fencing token must rise with each new leader. The Raft term alone is not enough, because restoring a backup
    // or recovering from a lost quorum may lower the term. The token therefore adds `first_index`, the lowest index for
    // new commands. Both operations raise `first_index` by more than the term can fall.
    let token = record.first_index.saturating_add(leadership.term);
    let run_effects = async {
        // Catch up with the log first. Otherwise this leader would repeat effects that the previous leader has already
        // completed.
        while !effects.is_empty() && !has_caught_up(replica).await {
            sleep(PAUSE).await;
        }
        let kinds = (1..).zip(effects);
        join_all(kinds.map(|(number, kind)| effects::run(replica, number, kind, token))).await;
    };
    tokio::join!(timers::run(replica), run_effects);
}

async fn has_caught_up(replica: &Replica) -> bool {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    replica
        .await_fresh(Freshness::Linearizable, deadline)
        .await
        .is_ok()
}
