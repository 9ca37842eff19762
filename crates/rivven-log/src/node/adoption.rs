//! Adoption: a leader takes over records that a follower has beyond the end of the leader's log.
//!
//! This happens after an unclean election, a recovery or a restore, if the leader was elected before the follower's log
//! could be compared. The leader stores the records at their original offsets, as if they had been in its log when it
//! was elected.
//!
//! Adoption is possible only until the leader appends a record of its own. After that, the follower can only set its
//! extra records aside, by saving them to a separate file.

use std::{sync::Arc, time::Duration};

use rivven_cluster::transport::{CallCtx, Router};
use rivven_types::internal::lock;

use super::{
    overruled::is_unclean_between,
    state::{Node, Replica},
};
use crate::{
    protocol::{Content, Piece, Storage},
    wire::{MAX_READ_BYTES, Offer},
};

/// Timeout of a call of [`Offer`].
const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn serve(router: &Router, node: &Arc<Node>) {
    router.serve(Offer, node, async |node, (key, epoch, after, batches)| {
        let Some(replica) = node.replicas.get(key) else {
            return Ok(None);
        };
        let of = Arc::clone(&node);
        let led = Arc::clone(&replica);
        let adopt = move |storage: &mut Storage| {
            if led.leading(epoch, |_| ()).is_none() {
                return Ok(None);
            }
            let end = storage.adopt(epoch, after, &batches)?;
            Ok(end.and_then(|end| {
                led.leading(epoch, |leading| {
                    leading.core.handle_adopted(storage);
                    leading.settle(&of, &led);
                    end
                })
            }))
        };
        Ok(node.change(&replica, adopt).await.flatten())
    });
}

impl Node {
    /// If this replica has records beyond the end of the leader's log, offers those records to the leader. Returns
    /// `None` if the offer must be retried.
    ///
    /// `piece` is a replication message from the leader. Only a probe (a message without batches) triggers an offer. A
    /// probe names a position in the leader's log, and this replica offers its records after that position.
    pub(super) async fn offer_surplus(self: &Arc<Self>, replica: &Arc<Replica>, piece: &Piece) -> Option<()> {
        let key = replica.key;
        let (topic, partition) = key;
        let epoch = piece.epoch;
        let last = lock(&replica.state).summary?.last;
        let mut after = match &piece.content {
            Content::Batches { after, batches } if batches.is_empty() => *after,
            Content::Batches { .. } | Content::Restart(_) => return Some(()),
        };
        let was_unclean = is_unclean_between(&self.partitions.assignments(), key, last.epoch, epoch);
        while was_unclean && last.epoch < epoch && after.offset < last.offset {
            let read = move |storage: &Storage| {
                let is_shared = storage.last_shared(after) == Some(after);
                is_shared
                    .then(|| storage.read(after.offset, MAX_READ_BYTES))?
                    .ok()
            };
            let Some(batches) = self.inspect(replica, read).await? else {
                break;
            };
            let leader = self
                .partitions
                .assignments()
                .partition_of(topic, partition)?
                .leader()?;
            let offer = (key, epoch, after, batches);
            let ctx = CallCtx::timeout(TIMEOUT);
            match self.cluster.call::<Offer>(leader, &offer, ctx).await.ok()? {
                Some(end) if end.offset > after.offset => after = end,
                Some(_) | None => break,
            }
        }
        Some(())
    }
}
