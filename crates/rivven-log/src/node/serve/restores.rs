//! Restores the batches of a backup on the leader of a partition. Restored batches pass the same checks as appends, and
//! are replicated in the same way.

use std::sync::Arc;

use rivven_cluster::Lapsed;
use rivven_types::{Explanation, codes};

use super::{
    appends::{LARGE_APPEND_BYTES, admit, check_followers, give_way, paced, unknown},
    led::{Led, Stop},
};
use crate::{
    node::state::{HeldPermits, Node},
    protocol::{Restored, SavedBatches, Storage},
    wire::Target,
};

/// Stores the saved batches, and waits until the whole log is committed. Returns the end offset of the log.
pub(super) async fn restore(node: &Arc<Node>, target: &Target, saved: SavedBatches) -> Result<u64, Stop> {
    let mut led = Led::find_restoring(node, target)?;
    let bytes = saved.batches.iter().map(|batch| batch.bytes().len()).sum();
    let committed = Box::pin(commit(node, &mut led, saved, bytes));
    match bytes {
        ..LARGE_APPEND_BYTES => committed.await,
        _ => paced(node, bytes, committed, |_| true).await,
    }
}

async fn commit(node: &Arc<Node>, led: &mut Led, saved: SavedBatches, bytes: usize) -> Result<u64, Stop> {
    let permits = admit(node, led, bytes).await?;
    let epoch = led.lead.epoch();
    let checked = led
        .replica
        .leading(epoch, |leading| check_followers(node, &led.replica, leading));
    checked.ok_or(Lapsed::Superseded)??;
    let write = {
        let node = Arc::clone(node);
        let replica = Arc::clone(&led.replica);
        move |storage: &mut Storage| {
            if !storage.is_in(epoch) {
                return Ok(None);
            }
            storage.is_shared = false;
            let restored = node.metered(&replica, storage, |storage| {
                storage.is_at_limit = node.usage.refuses_appends();
                storage.restore(&saved)
            })?;
            let end = storage.last().offset;
            Ok(replica.leading(epoch, |leading| {
                leading.core.handle_adopted(storage);
                if let Restored::Stored(new) = &restored {
                    leading.tail.extend(new.iter().cloned());
                    leading.permits.push_back(HeldPermits::until(end, vec![permits]));
                }
                leading.settle(&node, &replica);
                (restored, end)
            }))
        }
    };
    let written = node.change(&led.replica, write).await.flatten();
    let (restored, end) = written.ok_or_else(|| unknown(Lapsed::Superseded))?;
    match restored {
        Restored::Stored(_) => {
            led.until(|watermark| watermark.is_current && watermark.offset >= end)
                .await
                .map_err(unknown)?;
            Ok(end)
        }
        Restored::DiskFull => Err(give_way(node, led)),
        Restored::Conflict => {
            let cause = format!(
                "partition {} ends at offset {end}, and the saved records do not continue it",
                led.lead.replica()
            );
            let error = Explanation::new(codes::RESTORE_CONFLICT, cause);
            Err(error.with_remedy("restore under another name").into())
        }
    }
}
