//! Receives snapshots from the leader, and serves them to peers whose own ones do not reach up to their log.
//!
//! A partially received snapshot is kept, so that the next attempt can resume it.

use std::{
    io,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use rivven_raft_store::SnapshotTransfer;
use rivven_transport_rpc::{Caller, Offered, Rejection, Router, TaskGroup};
use rivven_types::codes;

use crate::{
    core::snapshot_repair::{FindSnapshot, PART_BYTES, ReadSnapshot, WireTransfer},
    node::{Inner, running},
    service::reject::{malformed, own_vote, stopped},
    state::snapshot::{PartialSnapshot, ReceiveSlot, SnapshotData, Snapshots},
    types::{Snapshot, SnapshotMeta, Vote},
    wire::{InstallSnapshot, WireSnapshotOffer, WireSnapshotReceipt},
};

/// One attempt to receive a snapshot. A later attempt supersedes it.
struct Attempt {
    receive_slot: ReceiveSlot,
    group: TaskGroup,
    attempt: Arc<()>,
}

/// Registers the handlers for snapshots. They hold only a weak reference to the node during a transfer.
pub(crate) fn register(router: &Router, node: &Arc<Inner>) {
    let find = Arc::downgrade(node);
    router.register::<FindSnapshot, _, _>(move |_caller, needed| {
        let node = running(&find);
        async move { find_snapshot(&*node?, needed).await }
    });
    let read = Arc::downgrade(node);
    router.register::<ReadSnapshot, _, _>(move |_caller, (transfer, offset)| {
        let node = running(&read);
        async move { read_snapshot(&*node?, transfer, offset).await }
    });
    let node = Arc::downgrade(node);
    router.register_transfer::<InstallSnapshot, _, _>(move |caller, offer, offered| {
        receive(Weak::clone(&node), caller, offer, offered)
    });
}

async fn receive(
    node: Weak<Inner>,
    caller: Caller,
    offer: WireSnapshotOffer,
    offered: Offered,
) -> Result<WireSnapshotReceipt, Rejection> {
    own_vote(&caller, offer.vote)?;
    let meta = SnapshotMeta::try_from(offer.meta).map_err(malformed)?;
    let transfer = SnapshotTransfer {
        len: offer.len,
        checksum: offer.checksum,
    };
    let (attempt, snapshots) = {
        let node = running(&node)?;
        node.shared.sender_check().check_caller(&caller)?;
        // Disk and memory are not spent on a leader that is already superseded.
        let current = node.current_vote();
        if current > Vote::from(offer.vote) {
            return Ok(WireSnapshotReceipt::HigherVote(current.into()));
        }
        let attempt = Attempt {
            receive_slot: Arc::clone(&node.receive_slot),
            group: node.scope.group().clone(),
            attempt: Arc::new(()),
        };
        (attempt, node.snapshots.clone())
    };
    let offset = attempt.begin(snapshots, transfer).await?;
    let mut incoming = offered.accept_from(offset).await;
    while let Some(chunk) = incoming.chunk().await? {
        attempt.write(chunk).await?;
    }
    let Some(snapshot) = attempt.finish(&meta).await? else {
        return Ok(WireSnapshotReceipt::Damaged);
    };
    let node = running(&node)?;
    let snapshot = Snapshot { meta, snapshot };
    let raft = node.raft().map_err(stopped)?;
    let installed = raft.install_snapshot(offer.vote.into(), snapshot).await;
    Ok(WireSnapshotReceipt::Installed(installed.map_err(stopped)?.into()))
}

impl Attempt {
    /// Makes this the current attempt and returns the offset to resume from: the end of the received part if it
    /// belongs to the same snapshot, from any sender, otherwise 0.
    async fn begin(&self, snapshots: Snapshots, transfer: SnapshotTransfer) -> Result<u64, Rejection> {
        let mut slot = Arc::clone(&self.receive_slot).lock_owned().await;
        if let Some(received) = slot.as_mut().filter(|received| received.transfer == transfer) {
            received.attempt = Arc::clone(&self.attempt);
            return Ok(received.incoming.offset());
        }
        let attempt = Arc::clone(&self.attempt);
        // The task owns the lock, so that a cancelled attempt cannot open a file that the next attempt does not
        // know of.
        let open = self.group.blocking(move || {
            // Dropped first: only one partial snapshot can exist at a time.
            *slot = None;
            let incoming = snapshots.receive(transfer)?;
            let offset = incoming.offset();
            *slot = Some(PartialSnapshot {
                transfer,
                attempt,
                incoming,
            });
            Ok(offset)
        });
        open.await
            .map_err(io::Error::other)
            .and_then(|opened| opened)
            .map_err(not_received)
    }

    /// Appends a chunk to the received part.
    async fn write(&self, chunk: Bytes) -> Result<(), Rejection> {
        let mut slot = Arc::clone(&self.receive_slot).lock_owned().await;
        let attempt = Arc::clone(&self.attempt);
        // The task owns the lock, so that the next attempt cannot start after half a chunk.
        let write = self.group.blocking(move || {
            let received = slot
                .as_mut()
                .filter(|received| Arc::ptr_eq(&received.attempt, &attempt));
            let received = received.ok_or_else(superseded)?;
            let end = received.incoming.offset().saturating_add(chunk.len() as u64);
            let written = if end > received.transfer.len {
                Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "more bytes than were offered",
                ))
            } else {
                received.incoming.write(&chunk)
            };
            if written.is_err() {
                *slot = None;
            }
            written
        });
        write
            .await
            .map_err(io::Error::other)
            .and_then(|written| written)
            .map_err(not_received)
    }

    /// Returns the snapshot, synced and verified; `None` if it differs from the one offered.
    async fn finish(&self, meta: &SnapshotMeta) -> Result<Option<SnapshotData>, Rejection> {
        let received = {
            let mut slot = self.receive_slot.lock().await;
            slot.take_if(|received| Arc::ptr_eq(&received.attempt, &self.attempt))
        };
        let received = received.ok_or_else(superseded).map_err(not_received)?;
        let arrived = received.incoming.offset();
        let expected = received.transfer.len;
        if arrived != expected {
            tracing::warn!(arrived, expected, "a snapshot ended before it was complete");
            return Ok(None);
        }
        let finish = self.group.blocking(move || received.incoming.finish());
        let snapshot = match finish.await.map_err(io::Error::other).and_then(|done| done) {
            Ok(snapshot) => snapshot,
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                tracing::warn!(%error, "a received snapshot differs from the one offered");
                return Ok(None);
            }
            Err(error) => return Err(not_received(error)),
        };
        if !snapshot.is_of(meta) {
            tracing::warn!("a received snapshot has another log position than the one offered");
            return Ok(None);
        }
        Ok(Some(snapshot))
    }
}

fn superseded() -> io::Error {
    io::Error::other("a later attempt to send the snapshot has started")
}

#[expect(clippy::needless_pass_by_value, reason = "used as a function in map_err")]
fn not_received(error: io::Error) -> Rejection {
    Rejection::new(codes::SNAPSHOT_NOT_RECEIVED, error.to_string())
}

/// Returns a snapshot that reaches `needed`. If only the state does, starts a snapshot; the peer asks again.
async fn find_snapshot(node: &Inner, needed: u64) -> Result<Option<WireTransfer>, Rejection> {
    if let Some((meta, data)) = node.snapshots.latest()
        && meta.last_log_id.is_some_and(|id| id.index >= needed)
    {
        return Ok(Some(data.transfer().into()));
    }
    if node.shared.applied_index() >= Some(needed) {
        let raft = node.raft().map_err(stopped)?;
        let begun = raft.call(|raft| async move { raft.trigger().snapshot().await });
        begun.await.map_err(stopped)?;
    }
    Ok(None)
}

async fn read_snapshot(
    node: &Inner,
    transfer: WireTransfer,
    offset: u64,
) -> Result<Option<Bytes>, Rejection> {
    // Older snapshots are served too, so that a slow transfer survives a newer snapshot.
    let mut kept = node.snapshots.kept().into_iter().map(|(_, data)| data);
    let Some(data) = kept.find(|data| WireTransfer::from(data.transfer()) == transfer) else {
        return Ok(None);
    };
    let most = node.snapshot_rate.piece_bytes(PART_BYTES);
    let read = node
        .scope
        .group()
        .blocking(move || data.read_transfer(offset, most));
    let part = read.await.map_err(io::Error::other).and_then(|part| part);
    let part = part.map_err(|error| Rejection::new(codes::SNAPSHOT_NOT_READ, error.to_string()))?;
    node.snapshot_rate.admit(part.len()).await;
    Ok(Some(part))
}

#[cfg(test)]
mod tests;
