//! [`Sequencer`]: the state machine of a state's Raft group. It gives each command an index, drops duplicates, and
//! queues the remaining commands for the replica.
//!
//! No code of the user's program runs here, so a fault in that code cannot stop the Raft group.

mod keys;

use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
};

use bytes::Bytes;
use rivven_cluster::{StateMachine, raft::ApplyCtx};
use rivven_types::internal::encoding;
use serde::{Deserialize, Serialize};

use self::keys::Keys;
pub(crate) use self::keys::{MAX_KEYS, Placement};
use crate::{
    queue::{Feed, Kind, Work},
    state::{Stamp, decode, encode, planted::is_planted},
    wire::{Batch, Commands, Key, Submission},
};

/// The sequencer remembers the last batch of at least this many client handles, to detect duplicates. When the table
/// reaches twice this size, its older half is dropped.
const PROPOSERS: usize = 8_192;

/// Maximum size of a snapshot in bytes.
const MAX_SNAPSHOT_BYTES: u64 = 32 << 20;

/// Entry of the log. Variants are appended, never reordered.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Entry {
    /// Batch of commands. `lowest` is a lower bound for the indexes that the commands are given.
    Commands { batch: Batch, lowest: u64 },
    /// Every replica hashes its state at this entry, so that the replicas can be compared.
    Compare,
    /// Commands with their caller and their time.
    Stamped {
        submission: Submission,
        lowest: u64,
        time_ms: u64,
    },
    /// Switches the state to `version`: the replicas apply their migrations up to that version. The entry is given one
    /// command index, as if it were a command.
    NewVersion { version: u32, lowest: u64, time_ms: u64 },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Sequenced {
    /// Index of the first command of the batch. If the batch is a duplicate, this is the index from the earlier
    /// attempt.
    At(u64),
    /// The batch was not applied in this attempt, for one of two reasons:
    ///
    /// - Its sender has already sent a later batch.
    /// - The batch could be a duplicate, because the record of its sender's last batch may have been evicted.
    ///
    /// The value is the index of the state's last command.
    Expired(u64),
    /// Result for each command of a submission with idempotency keys.
    Each(Vec<Placement>),
}

/// Replicated part of the [`Sequencer`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Snapshot {
    numbering: Numbering,
    /// The state's clock and its idempotency keys.
    ///
    /// It is encoded after `numbering`, where a stored snapshot may lack it.
    timed: Timed,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Timed {
    /// Time of the last command, in milliseconds since 1970.
    time_ms: u64,
    keys: Keys,
}

/// Assigns indexes to commands, and detects duplicate batches so that each batch is applied only once.
///
/// A client handle sends one batch at a time, and gives its batches rising sequence numbers. It is therefore enough to
/// remember the last batch of each handle. An arriving batch is treated as follows:
///
/// - If it has the same number as the handle's last batch, it is a duplicate. The result is the earlier indexes.
/// - If it has a lower number, it is a delayed copy of a batch that the handle has abandoned. The result is `Expired`.
/// - If the handle is unknown, its last batch may have been evicted from the table. If any evicted batch has an index
///   above [`Batch::since`], the arriving batch could be a duplicate. The result is then `Expired`.
/// - Any other batch is new, and gets the next indexes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Numbering {
    /// Index of the last command.
    last: u64,
    /// Highest index of any batch that was evicted from `proposers`.
    forgotten: u64,
    /// Last batch of each handle.
    proposers: BTreeMap<[u8; 16], LastBatch>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct LastBatch {
    number: u64,
    /// Index of the first command of the batch.
    first: u64,
}

impl Numbering {
    fn number(&mut self, batch: &Batch, lowest: u64) -> Sequenced {
        match self.proposers.get(&batch.proposer) {
            Some(last) if last.number == batch.number => return Sequenced::At(last.first),
            Some(last) if last.number > batch.number => return Sequenced::Expired(self.last),
            None if batch.since < self.forgotten => return Sequenced::Expired(self.last),
            Some(_) | None => {}
        }
        let number = batch.number;
        let first = self.take(batch.commands.len(), lowest);
        self.proposers.insert(batch.proposer, LastBatch { number, first });
        if self.proposers.len() >= 2 * PROPOSERS {
            self.forget_older_half();
        }
        Sequenced::At(first)
    }

    fn forget_older_half(&mut self) {
        let mut firsts: Vec<u64> = self.proposers.values().map(|batch| batch.first).collect();
        let (_older, median, _newer) = firsts.select_nth_unstable(PROPOSERS - 1);
        self.forgotten = *median;
        self.proposers.retain(|_, batch| batch.first > self.forgotten);
    }

    fn next(&self, lowest: u64) -> u64 {
        lowest.max(self.last + 1)
    }

    /// Allocates `count` consecutive indexes, and returns the first. `count` must be at least 1.
    fn take(&mut self, count: usize, lowest: u64) -> u64 {
        let first = self.next(lowest);
        self.last = first + count as u64 - 1;
        first
    }
}

pub(crate) struct Sequencer {
    numbering: Numbering,
    timed: Timed,
    feed: Feed,
}

impl Sequencer {
    pub(crate) fn new(feed: Feed) -> Self {
        Self {
            numbering: Numbering::default(),
            timed: Timed::default(),
            feed,
        }
    }

    /// Index of the last command.
    pub(crate) const fn last(&self) -> u64 {
        self.numbering.last
    }

    /// Looks up an earlier use of the idempotency `key` by `caller`. Returns `None` if the key is not in use.
    pub(crate) fn earlier(&self, caller: Option<&str>, key: Key, command: &[u8]) -> Option<Placement> {
        self.timed.keys.earlier(caller, key, command)
    }

    /// Advances the state's clock to `time_ms`, and expires old idempotency keys. The clock never goes back.
    fn advance(&mut self, time_ms: u64) {
        self.timed.time_ms = self.timed.time_ms.max(time_ms);
        self.timed.keys.expire(self.timed.time_ms);
    }

    fn submit(&mut self, submission: Submission, lowest: u64) -> Sequenced {
        let Submission { caller, commands } = submission;
        let caller = caller.as_deref();
        match commands {
            Commands::Batch(batch) => {
                let previous = self.numbering.last;
                let sequenced = self.numbering.number(&batch, lowest);
                // Queue only a new batch. A duplicate or expired batch has not advanced the last index.
                if self.numbering.last > previous {
                    self.pass_on(Kind::Plain, batch.version, batch.commands, caller);
                }
                sequenced
            }
            Commands::Keyed { version, commands } => {
                let mut placements = Vec::new();
                let mut new = Vec::new();
                for (key, command) in commands {
                    let index = self.numbering.next(lowest);
                    let placement = self
                        .timed
                        .keys
                        .place(caller, key, &command, index, self.timed.time_ms);
                    if placement == Placement::At(index) {
                        self.numbering.take(1, lowest);
                        new.push(command);
                    }
                    placements.push(placement);
                }
                if !new.is_empty() {
                    self.pass_on(Kind::Keyed, version, new, caller);
                }
                Sequenced::Each(placements)
            }
            Commands::Single { version, command } => {
                let index = self.numbering.take(1, lowest);
                self.pass_on(Kind::Plain, version, vec![command], caller);
                Sequenced::At(index)
            }
        }
    }

    /// Queues `commands` for the replica. They must be the commands that were just given the newest indexes.
    fn pass_on(&self, kind: Kind, version: u32, commands: Vec<Bytes>, caller: Option<&str>) {
        self.feed.push(Work::Commands {
            first: self.numbering.last + 1 - commands.len() as u64,
            version,
            commands,
            kind,
            stamp: Stamp {
                time_ms: self.timed.time_ms,
                caller: caller.map(Into::into),
            },
        });
    }
}

impl StateMachine for Sequencer {
    type Command = Entry;
    type Response = Sequenced;
    type Snapshot = Snapshot;

    fn apply(&mut self, ctx: &ApplyCtx, entry: Entry) -> Sequenced {
        match entry {
            Entry::Commands { batch, lowest } => {
                let submission = Submission {
                    caller: None,
                    commands: Commands::Batch(batch),
                };
                self.submit(submission, lowest)
            }
            Entry::Compare => {
                self.feed.push(Work::Compare(ctx.log_index));
                Sequenced::At(self.numbering.last)
            }
            Entry::Stamped {
                submission,
                lowest,
                time_ms,
            } => {
                self.advance(time_ms);
                self.submit(submission, lowest)
            }
            Entry::NewVersion {
                version,
                lowest,
                time_ms,
            } => {
                self.advance(time_ms);
                let index = self.numbering.take(1, lowest);
                self.pass_on(Kind::NewVersion, version, vec![Bytes::new()], None);
                Sequenced::At(index)
            }
        }
    }

    fn snapshot(&self) -> Snapshot {
        Snapshot {
            numbering: self.numbering.clone(),
            timed: self.timed.clone(),
        }
    }

    fn encode_snapshot(snapshot: &Snapshot, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&encode(&snapshot.numbering).map_err(io::Error::other)?)?;
        out.write_all(&encode(&snapshot.timed).map_err(io::Error::other)?)
    }

    fn decode_snapshot(input: &mut dyn Read) -> io::Result<Snapshot> {
        let mut bytes = Vec::new();
        input.take(MAX_SNAPSHOT_BYTES).read_to_end(&mut bytes)?;
        let (numbering, rest) =
            encoding::take_from_bytes(&bytes).map_err(|error| io::Error::other(error.to_string()))?;
        let timed = match rest {
            [] => Timed::default(),
            rest => decode(rest).map_err(io::Error::other)?,
        };
        Ok(Snapshot { numbering, timed })
    }

    fn restore(&mut self, snapshot: Snapshot) {
        self.feed.jump_to(snapshot.numbering.last, snapshot.timed.time_ms);
        self.numbering = snapshot.numbering;
        if is_planted("state-snapshot-lacks-batches") {
            self.numbering.proposers.clear();
        }
        self.timed = snapshot.timed;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rivven_cluster::transport::admission::Admission;

    use super::{Sequenced::*, *};
    use crate::queue::{Next, Queue};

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
        assert!(2 * encode(&numbering).unwrap().len() < 1 << 20);
    }

    /// All nodes must forget the same handles at the same entry, whichever release they run.
    #[test]
    fn the_older_half_of_the_handles_is_forgotten_exactly_when_the_table_is_full() {
        let mut numbering = Numbering::default();
        let mut send = |proposer: usize| numbering.number(&batch(proposer, 1, 2 * proposer as u64), 0);
        for proposer in 0..16_383 {
            send(proposer);
        }
        assert_eq!(send(0), At(1));
        assert_eq!(send(16_383), At(32_767));
        assert_eq!(send(8_191), Expired(32_768));
        assert_eq!(send(8_192), At(16_385));
    }

    fn keyed(keys: &[u8], time_ms: u64) -> Entry {
        let commands = keys.iter().map(|key| ([*key; 16], Bytes::from("a"))).collect();
        let submission = Submission {
            caller: Some("c".into()),
            commands: Commands::Keyed { version: 1, commands },
        };
        Entry::Stamped {
            submission,
            lowest: 0,
            time_ms,
        }
    }

    #[test]
    fn keys_and_the_time_survive_a_snapshot_and_the_time_never_goes_back() {
        let queue = Arc::new(Queue::new(Admission::default(), 1));
        let ctx = ApplyCtx::new(1, 1);
        let each = |indexes: &[u64]| Each(indexes.iter().copied().map(Placement::At).collect());
        let mut first = Sequencer::new(queue.feed(1));
        assert_eq!(first.apply(&ctx, keyed(&[1, 2, 1], 500)), each(&[1, 2, 1]));
        let mut bytes = Vec::new();
        Sequencer::encode_snapshot(&first.snapshot(), &mut bytes).unwrap();

        let mut second = Sequencer::new(queue.feed(1));
        second.restore(Sequencer::decode_snapshot(&mut &bytes[..]).unwrap());
        assert_eq!(second.apply(&ctx, keyed(&[2, 3], 400)), each(&[2, 3]));
        let Next::Apply(commands) = queue.next(1, 2, 9) else {
            panic!("no command")
        };
        let contexts = Vec::from_iter(commands.into_iter().map(|command| command.context));
        let time = std::time::UNIX_EPOCH + std::time::Duration::from_millis(500);
        assert_eq!(contexts, [crate::Context::new(3, time).with_caller("c")]);
    }

    #[test]
    fn a_batch_that_is_sent_again_is_not_queued_again() {
        let queue = Arc::new(Queue::new(Admission::default(), 1));
        let ctx = ApplyCtx::new(1, 1);
        let entry = || Entry::Commands {
            batch: batch(0, 1, 0),
            lowest: 0,
        };
        let mut sequencer = Sequencer::new(queue.feed(1));
        assert_eq!(sequencer.apply(&ctx, entry()), At(1));
        assert_eq!(sequencer.apply(&ctx, entry()), At(1));
        assert_eq!(sequencer.last(), 2);
        assert_eq!(queue.waiting(0), 2);
    }

    #[test]
    fn the_encoding_of_level_8_is_pinned() {
        let bytes = [&b"\x02\x01\x01c\x01\x01\x01"[..], &[7; 16], b"\x01a\x00\x09"].concat();
        assert_eq!(encode(&keyed(&[7], 9)).unwrap(), bytes);
        let new_version = Entry::NewVersion {
            version: 2,
            lowest: 4,
            time_ms: 9,
        };
        assert_eq!(encode(&new_version).unwrap(), [3, 2, 4, 9]);
        let mut bytes = Vec::new();
        Sequencer::encode_snapshot(&Snapshot::default(), &mut bytes).unwrap();
        assert_eq!(
            bytes,
            [vec![0, 0, 0], encode(&Timed::default()).unwrap()].concat()
        );
    }

    #[test]
    fn a_stored_snapshot_may_end_before_the_time() {
        let snapshot = Sequencer::decode_snapshot(&mut &[5, 0, 0][..]).unwrap();
        assert_eq!((snapshot.numbering.last, snapshot.timed.time_ms), (5, 0));
    }

    #[test]
    fn the_encoding_of_the_log_is_pinned() {
        let bytes = encode(&Entry::Commands {
            batch: batch(1, 2, 3),
            lowest: 4,
        })
        .unwrap();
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
