//! Messages between the leader of a partition and a follower.

use rivven_cluster::{LeaderEpoch, Position};
use serde::{Deserialize, Serialize};

use super::{epochs::Epochs, producers::Producers};
use crate::Batch;

/// Replication message from a leader to a follower, with a part of the leader's log.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(PartialEq, Hash))]
pub(crate) struct Piece {
    pub(crate) epoch: LeaderEpoch,
    /// Number that rises with each piece of this epoch. A follower ignores pieces that were overtaken.
    pub(crate) serial: u64,
    /// Offset below which all records are committed.
    pub(crate) watermark: u64,
    pub(crate) content: Content,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(PartialEq, Hash))]
pub(crate) enum Content {
    /// Batches that follow the position `after`. A piece without batches is a probe, which asks whether the follower
    /// has that position.
    Batches { after: Position, batches: Vec<Batch> },
    /// Start of the leader's log. A follower that shares no position with the leader clears its log and continues
    /// there.
    Restart(Index),
}

impl Content {
    /// Bytes of the batches.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Batches { batches, .. } => batches.iter().map(|batch| batch.bytes().len()).sum(),
            Self::Restart(_) => 0,
        }
    }
}

/// Answer of a follower to a [`Piece`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Hash))]
pub(crate) enum Answer {
    /// The follower has synced the leader's log up to this offset.
    Matched(u64),
    /// The follower lacks the position of the piece. Contains the last position that it may share with the leader, if
    /// any.
    Mismatch(Option<Position>),
    /// The follower has not stored the piece. Its replica is closed or busy, or it has seen a later piece or leader.
    Refused,
    /// The follower has no space for the piece.
    Full,
}

/// State that a replica derives from its batches.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Hash))]
pub(crate) struct Index {
    pub(super) epochs: Epochs,
    pub(super) producers: Producers,
}

impl Index {
    pub(super) fn empty_at(offset: u64) -> Self {
        Self {
            epochs: Epochs::empty_at(offset),
            producers: Producers::default(),
        }
    }

    pub(super) fn push(&mut self, batch: &Batch) {
        debug_assert_eq!(
            batch.offset(),
            self.epochs.end(),
            "a batch must continue the index"
        );
        let header = batch.header();
        self.epochs.extend(header.epoch, batch.end());
        if let Some(sequence) = header.sequence {
            self.producers
                .insert(sequence, header.count, header.offset, header.time_ms);
        }
    }

    pub(super) fn truncate(&mut self, offset: u64) {
        self.epochs.truncate(offset);
        self.producers.truncate(offset);
    }

    pub(super) fn is_valid(&self) -> bool {
        self.epochs.is_valid() && self.producers.is_valid()
    }
}
