//! Erases deleted records from the disk.
//!
//! A segment file can hold both deleted and live records. Removing the deleted records means copying the live ones, so
//! ordinary retention does that only if it frees enough space. A few deleted records could therefore stay on disk
//! forever. This module removes those too.
//!
//! Each erasure copies up to one segment. To limit that cost, the node works on one replica at a time, and pauses
//! between two erasures in the same replica.

use std::sync::Arc;

use rivven_types::internal::lock;
use tokio::time::{Instant, sleep};

use super::{
    disk::Slot,
    retention::Limits,
    state::{Node, Replica},
};

/// Minimum pause between two erasures of deleted records in the same replica, as a multiple of `upkeep_interval`. With
/// the default interval, the pause is ten minutes.
const PAUSE_INTERVALS: u32 = 60;

/// Periodically erases deleted records from the disk, until the node stops.
pub(super) async fn run(node: Arc<Node>) {
    loop {
        sleep(node.options.upkeep_interval).await;
        let mut due = node.replicas.assigned();
        due.retain(|replica| is_due(&node, replica));
        for replica in due {
            let began = Instant::now();
            lock(&replica.state).erased = Some(began);
            node.exclusively_untimed(&replica, erase).await;
            // Pause as long as the erasure took, so that appends get at least half of the disk's time.
            sleep(began.elapsed().min(node.options.upkeep_interval)).await;
        }
    }
}

fn is_due(node: &Node, replica: &Replica) -> bool {
    let state = lock(&replica.state);
    let pause = PAUSE_INTERVALS * node.options.upkeep_interval;
    let trimmed = state.summary.zip(state.trimmed);
    let has_deleted = trimmed.is_some_and(|(summary, deleted)| summary.start < deleted.offset);
    has_deleted && state.erased.is_none_or(|at| at.elapsed() >= pause)
}

/// Erases the deleted records of one replica. Blocks.
fn erase(node: &Arc<Node>, replica: &Arc<Replica>, mut slot: Slot) -> Option<()> {
    // Do not erase anything in a replica whose files have disappeared from the directory. Its open file handles may
    // hold the last copy of its records.
    let is_usable = replica.is_intact() && !node.replicas.has_lost_files(replica);
    let storage = slot.as_mut().filter(|_| is_usable)?;
    let map = node.partitions.assignments();
    let limits = Limits::of(&map.topic_of(replica.topic_id())?.settings, map.settings());
    drop(map);
    if let Err(error) = storage.erase(limits.bytes.unwrap_or(u64::MAX)) {
        if !node.replicas.has_lost_files(replica) {
            node.fail(replica, &error);
        }
        return None;
    }
    let mut state = lock(&replica.state);
    let summary = storage.summary();
    state.summary = Some(summary);
    state.leading.as_mut()?.core.handle_trimmed(summary.start);
    Some(())
}
