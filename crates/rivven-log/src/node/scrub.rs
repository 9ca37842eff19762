//! Scrub: reads all replicas slowly, to find damage while intact copies still exist.
//!
//! A pass reads the replicas in the order of their keys. After a restart, the first pass resumes where the interrupted
//! pass stopped. So a node that restarts before each pass ends still reads all records.

mod cursor;

use std::{ops::Range, sync::Arc, time::Duration};

use rivven_types::internal::lock;
use tokio::time::{Instant, sleep};

use self::cursor::{Cursor, CursorFile};
use super::{
    metrics::SCRUBBED_BYTES,
    state::{Node, Replica},
};
use crate::store::Key;

/// Bytes of one read. An append to the same replica has to wait for the read.
const READ_BYTES: usize = 256 << 10;

/// Most upkeep intervals that the first pass waits until the replica at its cursor is assigned to this node.
const RESUME_INTERVALS: u32 = 6;

/// Runs until the node stops.
pub(super) async fn run(node: Arc<Node>) {
    let Some(interval) = node.options.scrub_interval else {
        return;
    };
    let pause = node.options.upkeep_interval.min(interval);
    let (mut file, mut resume_at) = CursorFile::open(&node).await;
    let mut waits = 0..RESUME_INTERVALS;
    loop {
        sleep(pause).await;
        let now = Instant::now();
        let due = due_replicas(&node, interval);
        let is_missing =
            |cursor: Cursor| node.replicas.get(cursor.key).is_some() && !due.contains(&cursor.key);
        if due.is_empty() || resume_at.is_some_and(is_missing) && waits.next().is_some() {
            continue;
        }
        // Check the start of every replica first. Files that are removed by hand are usually the oldest segments, and a
        // whole pass can take hours.
        for replica in due.iter().filter_map(|key| node.replicas.get(*key)) {
            let start = {
                let mut state = lock(&replica.state);
                state.scrubbed = Some(now);
                state.summary.map_or(0, |summary| summary.start)
            };
            node.read(&replica, start, move |storage| storage.read(start, 0))
                .await;
        }
        file.begin_pass();
        for (key, offsets) in plan(&due, resume_at.take()) {
            if let Some(replica) = node.replicas.get(key) {
                scrub(&node, &replica, offsets, &mut file).await;
            }
        }
        file.end_pass(&node).await;
    }
}

/// Replicas for the next pass, in order. A failed replica is skipped until it is repaired.
fn due_replicas(node: &Node, interval: Duration) -> Vec<Key> {
    let mut due = node.replicas.assigned();
    due.retain(|replica| replica.is_intact());
    due.retain(|replica| {
        lock(&replica.state)
            .scrubbed
            .is_none_or(|at| at.elapsed() >= interval)
    });
    due.iter().map(|replica| replica.key).collect()
}

/// Offset ranges to read from the sorted replicas in `due`. The plan begins at the cursor, and wraps around to end
/// there.
fn plan(due: &[Key], cursor: Option<Cursor>) -> Vec<(Key, Range<u64>)> {
    let mut parts: Vec<_> = due.iter().map(|key| (*key, 0..u64::MAX)).collect();
    if let Some(Cursor { key, offset }) = cursor {
        parts.rotate_left(due.partition_point(|other| *other < key));
        if let Some((_, offsets)) = parts.first_mut().filter(|(first, _)| *first == key) {
            offsets.start = offset;
            parts.push((key, 0..offset));
        }
    }
    parts
}

/// Reads the records at `offsets` that the replica currently has. [`Node::read`] mends or reports damage.
async fn scrub(
    node: &Arc<Node>,
    replica: &Arc<Replica>,
    offsets: Range<u64>,
    file: &mut CursorFile,
) -> Option<()> {
    let summary = || lock(&replica.state).summary;
    let mut offset = offsets.start.max(summary()?.start);
    let end = offsets.end.min(summary()?.last.offset);
    while offset < end {
        file.note(
            node,
            Cursor {
                key: replica.key,
                offset,
            },
        )
        .await;
        let read = node.read(replica, offset, move |storage| storage.read(offset, READ_BYTES));
        let batches = match read.await? {
            Ok(batches) => batches,
            // Skip a damaged range and continue. Any other error ends the scrub of this replica, because it would
            // repeat for every record.
            Err(hole)
                if node
                    .inspect(replica, move |storage| storage.damage_at(offset))
                    .await?
                    .is_ok_and(|damage| !damage.is_empty()) =>
            {
                offset = hole.offsets.end.max(offset + 1);
                continue;
            }
            Err(_) => return None,
        };
        let bytes: u64 = batches.iter().map(|batch| batch.bytes().len() as u64).sum();
        metrics::counter!(SCRUBBED_BYTES).increment(bytes);
        let next = match batches.last() {
            Some(last) => last.end(),
            None => Some(summary()?.start).filter(|start| *start > offset)?,
        };
        drop(batches);
        let rate = node.options.scrub_bytes_per_second;
        sleep(Duration::from_nanos(bytes * 1_000_000_000 / rate)).await;
        // Retention may have overtaken the scrub.
        offset = next.max(summary()?.start);
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use rivven_cluster::TopicId;

    use super::*;

    #[test]
    fn a_pass_begins_at_the_cursor_and_covers_everything_once() {
        const END: u64 = u64::MAX;
        let key = |partition| (TopicId(1), partition);
        let from = |partition| {
            let cursor = Cursor {
                key: key(partition),
                offset: 7,
            };
            let parts = plan(&[1, 3, 5].map(key), Some(cursor)).into_iter();
            Vec::from_iter(parts.map(|((_, partition), offsets)| (partition, offsets)))
        };
        assert_eq!(from(3), [(3, 7..END), (5, 0..END), (1, 0..END), (3, 0..7)]);
        assert_eq!(from(4), [(5, 0..END), (1, 0..END), (3, 0..END)]);
        assert_eq!(from(6), [(1, 0..END), (3, 0..END), (5, 0..END)]);
    }
}
