//! Replication of one partition, without tasks, network or clock.
//!
//! The leader pushes batches to its followers. As in Raft, each piece names the position that it continues, and a
//! follower removes only batches that conflict with the piece. As in Kafka, a record is committed once all in-sync
//! replicas have synced it, and the cluster elects leaders only among these.

mod epochs;
mod leader;
#[cfg(test)]
mod model;
mod piece;
mod producers;
mod progress;
mod storage;
#[cfg(test)]
mod tests;
pub(crate) mod truncation;

pub(crate) use self::{
    leader::{Leader, Order, View, Watermark},
    piece::{Answer, Content, Piece},
    producers::{CLOCK_MARGIN_MS, Expiry, PRODUCER_EXPIRY},
    storage::{
        Accepted, Proposal, Storage, Summary,
        restore::{Restored, SavedBatches},
    },
};

/// Whether a test has planted the defect of this name, to check that a simulation finds it.
fn is_planted(defect: &str) -> bool {
    #[cfg(test)]
    if model::PLANTED.get() == defect {
        return true;
    }
    rivven_types::internal::is_planted(defect)
}
