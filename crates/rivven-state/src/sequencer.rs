//! [`Sequencer`]: the state machine of a state's Raft group. It numbers the commands, drops repeated ones, and passes the
//! others on. No code of the program runs here, so the group works whatever that code does.

use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
};

use rivven_cluster::{StateMachine, raft::ApplyCtx};
use serde::{Deserialize, Serialize};

use crate::{
    queue::{Feed, Work},
    state::{decode, encode},
    wire::Batch,
};

/// Number of handles whose last batch is remembered at least. Up to twice as many are.
const PROPOSERS: usize = 8_192;

/// Maximum size of a snapshot in bytes.
const MAX_SNAPSHOT_BYTES: u64 = 1 << 20;

/// Entry of the log. Variants are appended, never reordered.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Entry {
    /// Commands, and the lowest index that they may get.
    Commands(Batch, u64),
    /// Every replica hashes its state here.
    Compare,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Sequenced {
    /// The batch has the indexes from this one on, by this attempt or an earlier one.
    At(u64),
    /// Not applied: its handle has gone on, or an earlier attempt may be forgotten. Has the last index.
    Expired(u64),
}

/// Replicated part of the [`Sequencer`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Numbering {
    /// Index of the last command.
    last: u64,
    /// Highest index of a batch that is no longer in `proposers`.
    forgotten: u64,
    /// Number and first index of the last batch of each handle.
    proposers: BTreeMap<[u8; 16], (u64, u64)>,
}

impl Numbering {
    fn number(&mut self, batch: &Batch, lowest: u64) -> Sequenced {
        match self.proposers.get(&batch.proposer) {
            Some(&(number, first)) if number == batch.number => return Sequenced::At(first),
            Some(&(number, _)) if number > batch.number => return Sequenced::Expired(self.last),
            None if batch.since < self.forgotten => return Sequenced::Expired(self.last),
            _ => {}
        }
        let first = lowest.max(self.last + 1);
        self.last = first + batch.commands.len() as u64 - 1;
        self.proposers.insert(batch.proposer, (batch.number, first));
        if self.proposers.len() >= 2 * PROPOSERS {
            let mut firsts: Vec<u64> = self.proposers.values().map(|(_, first)| *first).collect();
            self.forgotten = *firsts.select_nth_unstable(PROPOSERS - 1).1;
            self.proposers.retain(|_, (_, first)| *first > self.forgotten);
        }
        Sequenced::At(first)
    }
}

pub(crate) struct Sequencer {
    numbering: Numbering,
    feed: Feed,
}

impl Sequencer {
    pub(crate) fn new(feed: Feed) -> Self {
        let numbering = Numbering::default();
        Self { numbering, feed }
    }

    /// Index of the last command.
    pub(crate) const fn last(&self) -> u64 {
        self.numbering.last
    }
}

impl StateMachine for Sequencer {
    type Command = Entry;
    type Response = Sequenced;
    type Snapshot = Numbering;

    fn apply(&mut self, ctx: &ApplyCtx, entry: Entry) -> Sequenced {
        let previous = self.numbering.last;
        let Entry::Commands(batch, lowest) = entry else {
            self.feed.push(Work::Compare(ctx.log_index));
            return Sequenced::At(previous);
        };
        let sequenced = self.numbering.number(&batch, lowest);
        if let Sequenced::At(first) = sequenced
            && self.numbering.last > previous
        {
            let Batch {
                version, commands, ..
            } = batch;
            self.feed.push(Work::Commands {
                first,
                version,
                commands,
            });
        }
        sequenced
    }

    fn snapshot(&self) -> Numbering {
        self.numbering.clone()
    }

    fn encode_snapshot(numbering: &Numbering, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&encode(numbering).map_err(io::Error::other)?)
    }

    fn decode_snapshot(input: &mut dyn Read) -> io::Result<Numbering> {
        let mut bytes = Vec::new();
        input.take(MAX_SNAPSHOT_BYTES).read_to_end(&mut bytes)?;
        decode(&bytes).map_err(io::Error::other)
    }

    fn restore(&mut self, numbering: Numbering) {
        self.feed.jump_to(numbering.last);
        self.numbering = numbering;
    }
}

#[cfg(test)]
mod tests {
    use super::{Sequenced::*, *};

    fn batch(proposer: usize, number: u64, since: u64) -> Batch {
        Batch {
            proposer: (proposer as u128).to_le_bytes(),
            number,
            since,
            version: 1,
            commands: vec!["a".into(), "b".into()],
        }
    }

    #[test]
    fn a_batch_is_numbered_once() {
        let mut numbering = Numbering::default();
        for (number, lowest, expected) in [
            (1, 0, At(1)),
            (1, 0, At(1)),
            (3, 0, At(3)),
            (2, 0, Expired(4)),
            (4, 100, At(100)),
            (5, 100, At(102)),
        ] {
            assert_eq!(numbering.number(&batch(0, number, 0), lowest), expected);
        }
    }

    #[test]
    fn a_forgotten_batch_is_never_applied_again() {
        let mut numbering = Numbering::default();
        let batches: Vec<Batch> = (0..5 * PROPOSERS)
            .map(|proposer| batch(proposer, 1, 2 * proposer as u64))
            .collect();
        for batch in &batches {
            assert_eq!(numbering.number(batch, 0), At(batch.since + 1));
        }
        let last = numbering.last;
        for (age, batch) in batches.iter().rev().enumerate() {
            let again = numbering.number(batch, 0);
            assert!(again == At(batch.since + 1) || (again == Expired(last) && age >= PROPOSERS));
        }
        assert_eq!(numbering.last, last);
        assert!(2 * encode(&numbering).unwrap().len() < usize::try_from(MAX_SNAPSHOT_BYTES).unwrap());
    }

    #[test]
    fn the_encoding_of_the_log_is_pinned() {
        let bytes = encode(&Entry::Commands(batch(1, 2, 3), 4)).unwrap();
        assert_eq!(
            bytes,
            [&[0, 1][..], &[0; 15], b"\x02\x03\x01\x02\x01a\x01b\x04"].concat()
        );
        assert_eq!(encode(&Entry::Compare).unwrap(), [1]);
        let mut numbering = Numbering::default();
        numbering.number(&batch(1, 2, 3), 4);
        assert_eq!(
            encode(&numbering).unwrap(),
            [&[5, 0, 1, 1][..], &[0; 15], &[2, 4]].concat()
        );
    }
}
