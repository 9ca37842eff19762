//! Writer task of a log on a simulated disk, whose writes take simulated time.

use std::sync::{
    Arc,
    mpsc::{Receiver, TryRecvError},
};

use openraft::RaftTypeConfig;
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use super::{
    queue::{Change, Queued},
    writer::Writer,
};
use crate::simulated::SimulatedDisk;

/// Runs the writer until the queue is closed. If the task is dropped earlier, operations not written yet are lost.
pub(super) async fn run<C: RaftTypeConfig>(
    mut writer: Writer<C>,
    queue: Receiver<Queued<C>>,
    arrived: Arc<Notify>,
    disk: SimulatedDisk,
) {
    loop {
        let (op, permit) = match queue.try_recv() {
            Ok(first) => first,
            Err(TryRecvError::Disconnected) => break,
            Err(TryRecvError::Empty) => {
                let is_idle = match writer.idle_timeout() {
                    Some(idle) => timeout(idle, arrived.notified()).await.is_err(),
                    None => {
                        arrived.notified().await;
                        false
                    }
                };
                if is_idle {
                    disk.responds().await;
                    writer.flush_committed();
                    disk.notice_power_cut();
                }
                continue;
            }
        };
        writer.shared.metrics.dequeued();
        if matches!(op.change, Change::Committed(_)) {
            writer.commit(op, None);
            continue;
        }
        let _write = writer.shared.activity.write();
        let (before, after) = disk.draw_waits();
        let waits = disk.commit_waits();
        sleep(before).await;
        disk.responds().await;
        drop(waits);
        // Operations queued up to this moment share the sync.
        let written = writer.write(op, Some(&queue));
        disk.notice_power_cut();
        sleep(after).await;
        writer.complete(written);
        drop(permit);
    }
    writer.close();
}
