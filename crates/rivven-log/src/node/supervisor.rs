//! Task of one leadership: runs its timers, and reports its in-sync replicas. It sleeps while the partition is idle.

use std::{future::pending, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_cluster::{
    Lapsed, Lead,
    duties::Start,
    topics::{NodeStatus, PartitionMap},
};
use rivven_types::internal::lock;
use tokio::{
    sync::Notify,
    time::{sleep, sleep_until},
};

use super::state::{Leading, Node, Replica, Watched};
use crate::protocol::View;

/// Pause after a report that has failed.
const REPORT_PAUSE: Duration = Duration::from_millis(100);

/// Shortest pause between two comparisons of the views of all leaders with the assignments.
const MIN_VIEW_PAUSE: Duration = Duration::from_millis(5);

/// Further pause for each replica of the node, because each comparison visits all replicas.
const VIEW_PAUSE_PER_REPLICA: Duration = Duration::from_micros(10);

/// Supervises the leadership until it ends.
pub(super) async fn supervise(node: Arc<Node>, replica: Arc<Replica>, lead: Lead, wake: Arc<Notify>) {
    let mut report: Option<BoxFuture<'_, ()>> = None;
    loop {
        let watched = replica.leading(lead.epoch(), |leading| {
            let mut watched = step(&node, &replica, leading)?;
            let are_too_few = leading.status.borrow().are_too_few;
            if let Some(wanted) = leading
                .core
                .wanted_in_sync(are_too_few)
                .filter(|_| report.is_none())
            {
                report = Some(begin_report(&lead, wanted));
                watched = leading.advance(&node, &replica);
            }
            watched.report = report.is_some();
            leading.watched = watched;
            Some(watched)
        });
        let Some(watched) = watched.flatten() else {
            let mut state = lock(&replica.state);
            state
                .leading
                .take_if(|leading| leading.lead.epoch() == lead.epoch());
            return;
        };
        tokio::select! {
            biased;
            () = maybe(report.as_mut()) => report = None,
            () = wake.notified() => {}
            () = maybe(watched.timeout.map(sleep_until)) => {}
            _ = maybe(watched.lease.then(|| lead.ready())) => {}
        }
    }
}

/// Wakes the supervisors of partitions whose replicas have changed, until the node stops.
pub(super) async fn watch_assignments(node: Arc<Node>) {
    let mut assignments = node.partitions.watch();
    loop {
        let map = assignments.changed().await;
        let replicas = node.replicas.all();
        for replica in &replicas {
            if let Some(leading) = &lock(&replica.state).leading
                && view_of(&map, &leading.lead).as_ref() != leading.core.view()
            {
                leading.wake.notify_one();
            }
        }
        let count = u32::try_from(replicas.len()).unwrap_or(u32::MAX);
        drop((map, replicas));
        sleep(MIN_VIEW_PAUSE + VIEW_PAUSE_PER_REPLICA * count).await;
    }
}

/// Gives the core the current view and time. `None` if the leadership is over.
fn step(node: &Arc<Node>, replica: &Arc<Replica>, leading: &mut Leading) -> Option<Watched> {
    if !matches!(
        leading.lead.check(),
        Ok(_) | Err(Lapsed::NotOpen | Lapsed::Unconfirmed)
    ) {
        return None;
    }
    let view = view_of(&node.partitions.assignments(), &leading.lead)?;
    leading.core.handle_view(view);
    Some(leading.advance(node, replica))
}

/// View of the partition of `lead`, unless another process leads it.
pub(super) fn view_of(map: &PartitionMap, lead: &Lead) -> Option<View> {
    let (topic, number) = lead.replica().key();
    let partition = map.partition_of(topic, number)?;
    let usable = partition
        .replicas()
        .filter(|node| *node != lead.me().node && partition.failed().all(|failed| failed != *node));
    let nodes = usable.filter_map(|node| map.node(node));
    let running = nodes.filter(|node| node.status != NodeStatus::Down);
    (partition.leader_epoch() == lead.epoch()).then(|| View {
        version: partition.partition_epoch(),
        followers: running.map(|node| node.registration.start()).collect(),
    })
}

/// Reports `wanted` as in sync. They count as such from this call on.
fn begin_report(lead: &Lead, wanted: Vec<Start>) -> BoxFuture<'_, ()> {
    let report = lead.report(&wanted);
    async move {
        let partition = lead.replica();
        let in_sync = wanted.len() + 1;
        if let Err(error) = report.await {
            tracing::debug!(%partition, %error, "the in-sync replicas were not recorded");
            return sleep(REPORT_PAUSE).await;
        }
        tracing::debug!(%partition, in_sync, "reported the in-sync replicas");
        let is_left_out = |start: &Start| *start != lead.me() && !wanted.contains(start);
        if lead.in_sync().iter().any(is_left_out) && lead.check().is_ok() {
            // An earlier report with an unknown outcome names a follower that has gone since. It can still take effect,
            // so the watermark would wait for that follower. Only a new epoch makes it void.
            if let Err(error) = lead.resign().await {
                tracing::warn!(%partition, %error, "cannot begin a new leader epoch");
            }
            sleep(REPORT_PAUSE).await;
        }
    }
    .boxed()
}

/// Awaits the future, or never returns if there is none.
async fn maybe<F: Future>(future: Option<F>) -> F::Output {
    match future {
        Some(future) => future.await,
        None => pending().await,
    }
}
