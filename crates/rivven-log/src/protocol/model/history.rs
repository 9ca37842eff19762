//! Producers and a reader of the model, with the checks of what they see.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;
use rivven_cluster::{LeaderEpoch, NodeId};
use rivven_types::internal::SplitMix64;

use super::disk::Disk;
use crate::{
    Batch, Sequence, StoredLog as _,
    batch::put_record,
    protocol::{Accepted, Content, Piece, Proposal, Watermark},
};

pub(super) const EVENTS: [&str; 4] = ["acknowledged", "repeated", "diverged", "restarted"];

/// Records in each batch, and batches that a producer has unanswered.
const COUNT: u32 = 2;
const WINDOW: u64 = 5;

#[derive(Default)]
pub(super) struct History {
    /// Every batch that a reader could have read.
    committed: Vec<Batch>,
    producers: [Producer; 3],
    /// Highest epoch whose leader has committed batches.
    epoch: u64,
    /// Whether producers only repeat unanswered batches.
    pub(super) is_over: bool,
    pub(super) counts: BTreeMap<&'static str, u64>,
}

#[derive(Default)]
struct Producer {
    /// Numbers of the batches without an answer.
    unanswered: BTreeSet<u64>,
    next: u64,
    /// Number that its next committed batch must have.
    committed: u64,
}

impl History {
    /// Lets a producer send a new batch, or repeat one.
    pub(super) fn propose(&mut self, random: &mut SplitMix64) -> Option<Proposal> {
        let id = random.below(3);
        let producer = &mut self.producers[usize::try_from(id).unwrap()];
        let oldest = producer.unanswered.first().copied().unwrap_or(producer.next);
        let has_room = producer.next < oldest + WINDOW * u64::from(COUNT);
        let number = if has_room && !self.is_over && random.happens(0.5) {
            producer.unanswered.insert(producer.next);
            producer.next += u64::from(COUNT);
            producer.next - u64::from(COUNT)
        } else {
            let skipped = usize::try_from(random.below(2)).unwrap();
            *producer.unanswered.iter().nth(skipped)?
        };
        let mut body = BytesMut::new();
        (0..COUNT).for_each(|_| put_record(&mut body, &number.to_le_bytes()));
        Some(Proposal {
            sequence: Sequence {
                producer: id + 1,
                number,
            },
            count: COUNT,
            body: body.freeze(),
            repeat_age_ms: None,
        })
    }

    pub(super) fn proposed(&mut self, proposal: &Proposal, result: Option<Accepted>) -> Result<(), String> {
        match result {
            Some(Accepted::At(offset)) if offset < self.end() => self.count("repeated"),
            Some(Accepted::OutOfSequence { expected }) if expected > proposal.sequence.number => {
                return Err(format!("{:?} is stored, and not recognised", proposal.sequence));
            }
            _ => {}
        }
        Ok(())
    }

    /// Reads what a leader calls committed.
    pub(super) fn read(
        &mut self,
        disk: &Disk,
        epoch: LeaderEpoch,
        watermark: Watermark,
    ) -> Result<(), String> {
        if watermark.is_current && watermark.offset < self.end() && epoch.0 >= self.epoch {
            return Err(format!(
                "the end has gone back from {} to {}",
                self.end(),
                watermark.offset
            ));
        }
        while self.end() < watermark.offset {
            let batch = disk
                .read(self.end(), 0)
                .unwrap()
                .pop()
                .ok_or("a committed batch is missing")?;
            let follows = self.committed.last().is_none_or(|last| disk.has(last));
            if batch.offset() != self.end() || !follows {
                return Err(format!("{batch:?} follows other records than were read"));
            }
            let Sequence { producer, number } = batch.header().sequence.unwrap();
            let producer = &mut self.producers[usize::try_from(producer - 1).unwrap()];
            if number != producer.committed {
                return Err(format!("{batch:?} is doubled or out of order"));
            }
            producer.committed += u64::from(COUNT);
            self.committed.push(batch);
            self.epoch = self.epoch.max(epoch.0);
        }
        Ok(())
    }

    pub(super) fn acknowledge(&mut self, sequence: Sequence, offset: u64) -> Result<(), String> {
        let stored = self
            .committed
            .get(usize::try_from(offset / u64::from(COUNT)).unwrap());
        if stored.and_then(|batch| batch.header().sequence) != Some(sequence) {
            return Err(format!(
                "{sequence:?} was acknowledged at {offset}, where {stored:?} is"
            ));
        }
        let producer = &mut self.producers[usize::try_from(sequence.producer - 1).unwrap()];
        if producer.unanswered.remove(&sequence.number) {
            self.count("acknowledged");
        }
        Ok(())
    }

    /// Checks a replica that could be elected.
    pub(super) fn check_has_all(&self, node: NodeId, disk: &Disk) -> Result<(), String> {
        match self.committed.last().filter(|last| !disk.has(last)) {
            Some(last) => Err(format!(
                "node {node} may be elected, and lacks the committed {last:?}"
            )),
            None => Ok(()),
        }
    }

    pub(super) fn count_piece(&mut self, piece: &Piece, disk: &Disk) {
        match &piece.content {
            Content::Restart(_) => self.count("restarted"),
            Content::Batches { batches, .. } => {
                let conflicts = |batch: &Batch| batch.end() <= disk.offsets().end && !disk.has(batch);
                if batches.first().is_some_and(conflicts) {
                    self.count("diverged");
                }
            }
        }
    }

    pub(super) fn count(&mut self, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
    }

    pub(super) fn acknowledged(&self) -> u64 {
        self.counts.get("acknowledged").copied().unwrap_or_default()
    }

    pub(super) fn is_complete(&self) -> bool {
        self.is_over
            && self
                .producers
                .iter()
                .all(|producer| producer.unanswered.is_empty())
    }

    fn end(&self) -> u64 {
        self.committed.last().map_or(0, Batch::end)
    }
}
