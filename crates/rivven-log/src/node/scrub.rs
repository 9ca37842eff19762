//! Slow reading of all replicas, which finds damage while intact copies still exist.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};

use super::{
    metrics::SCRUBBED_BYTES,
    state::{Node, Replica, lock},
};

/// Bytes of one read. An append to the same replica waits for it.
const READ_BYTES: usize = 256 << 10;

/// Runs until the node stops.
pub(super) async fn run(node: Arc<Node>) {
    let Some(interval) = node.options.scrub_interval else {
        return;
    };
    loop {
        sleep(node.options.upkeep_interval.min(interval)).await;
        let mut due = node.replicas.assigned();
        let now = Instant::now();
        due.retain(|replica| {
            lock(&replica.state)
                .scrubbed
                .is_none_or(|at| now >= at + interval)
        });
        // The oldest segment is the one that gets removed by hand, and a pass can take hours.
        for replica in &due {
            let start = lock(&replica.state).summary.map_or(0, |summary| summary.start);
            node.read(replica, start, move |storage| storage.read(start, 0))
                .await;
        }
        for replica in &due {
            lock(&replica.state).scrubbed = Some(now);
            scrub(&node, replica).await;
        }
    }
}

/// Reads the records that a replica has now. [`Node::read`] mends or reports damage.
async fn scrub(node: &Arc<Node>, replica: &Arc<Replica>) -> Option<()> {
    let summary = || lock(&replica.state).summary;
    let (mut offset, end) = summary().map(|summary| (summary.start, summary.last.offset))?;
    while offset < end {
        let read = node.read(replica, offset, move |storage| storage.read(offset, READ_BYTES));
        let batches = match read.await? {
            Ok(batches) => batches,
            // Any other error than damage has a range of one record, and would be repeated for each.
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
        let next = batches.last()?.end();
        drop(batches);
        let rate = node.options.scrub_bytes_per_second;
        sleep(Duration::from_nanos(bytes * 1_000_000_000 / rate)).await;
        // Retention may have overtaken the scrub.
        offset = next.max(summary()?.start);
    }
    Some(())
}
