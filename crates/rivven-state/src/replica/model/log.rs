//! [`Log`]: the committed entries of the modelled Raft group. The model passes these entries through the real
//! `Sequencer` and `Queue`.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use rivven_cluster::{StateMachine as _, raft::ApplyCtx, transport::admission::Admission};

use super::program::{History, NEW};
use crate::{
    queue::{Command, Next, Queue},
    sequencer::{Entry, Sequencer},
    wire::Batch,
};

/// Generation number of the state's Raft group. It never changes, because the model has only one group.
pub(super) const GENERATION: u64 = 1;

/// Entry of the log.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Logged {
    /// The commands `first..=last`, sent by the model's only client handle. The content of a command is its number.
    Batch {
        first: u8,
        last: u8,
        version: u32,
    },
    Compare,
    NewVersion,
}

impl Logged {
    fn to_entry(self) -> Entry {
        match self {
            Self::Batch { first, last, version } => {
                let batch = Batch {
                    proposer: [1; 16],
                    number: first.into(),
                    since: 0,
                    version,
                    commands: (first..=last).map(|command| Bytes::from(vec![command])).collect(),
                };
                Entry::Commands { batch, lowest: 0 }
            }
            Self::Compare => Entry::Compare,
            Self::NewVersion => Entry::NewVersion {
                version: NEW,
                lowest: 0,
                time_ms: 0,
            },
        }
    }
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
pub(super) struct Log {
    pub(super) entries: Vec<Logged>,
}

impl Log {
    /// Appends a batch of `count` new commands.
    pub(super) fn propose(&mut self, count: u8, version: u32) {
        let previous = match self.last_batch() {
            Some(Logged::Batch { last, .. }) => last,
            Some(Logged::Compare | Logged::NewVersion) | None => 0,
        };
        self.entries.push(Logged::Batch {
            first: previous + 1,
            last: previous + count,
            version,
        });
    }

    pub(super) fn last_batch(&self) -> Option<Logged> {
        let is_batch = |entry: &&Logged| matches!(entry, Logged::Batch { .. });
        self.entries.iter().rfind(is_batch).copied()
    }

    /// Returns the commands and migrations that a replica must have applied when it reaches `index`. The result is
    /// computed independently of the production code.
    pub(super) fn expected(&self, index: u64) -> History {
        // `places` has one element for each command index: the command at that index, and its version. A `NewVersion`
        // entry occupies an index too, and its element has no command.
        let mut places = Vec::new();
        for (position, entry) in self.entries.iter().enumerate() {
            let is_repeat = self.entries[..position].contains(entry);
            match *entry {
                Logged::Batch { first, last, version } if !is_repeat => {
                    places.extend((first..=last).map(|command| (Some(command), version)));
                }
                Logged::NewVersion => places.push((None, NEW)),
                Logged::Batch { .. } | Logged::Compare => {}
            }
        }
        let mut history = History::default();
        for (place, (command, version)) in (1..=index).zip(places) {
            if version == NEW && history.migrations == 0 {
                history.add_migration(place);
            }
            if let Some(command) = command {
                history.add_command(command);
            }
        }
        history
    }
}

/// Position of one node in the log. The node gets each entry as soon as it is committed.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    /// Number of entries that the node has only in the form of a snapshot.
    pub(super) compacted: usize,
    /// Number of items removed from the node's queue since its Raft node last started or installed a snapshot.
    pub(super) removed: usize,
}

/// Next step of a modelled replica. Unlike the real [`Next`], it applies one command at a time, and has no sync
/// requests.
#[derive(Clone)]
pub(super) enum Task {
    Apply(Command),
    Compare(u64),
    Gap { is_in_log: bool },
    Wait,
}

/// Result of polling the command queue of a node.
#[derive(Clone)]
pub(super) struct Polled {
    /// Value of [`Queue::floor`] before the poll.
    pub(super) floor: u64,
    pub(super) task: Task,
    /// Position of the node after the poll.
    pub(super) position: Position,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Question {
    applied: u64,
    position: Position,
    entries: Vec<Logged>,
}

/// Cache of the results of the real `Sequencer` and `Queue`. These types cannot be cloned, so the model builds them
/// from scratch for each new input, and caches the result.
#[derive(Default)]
pub(super) struct Queues {
    answers: Mutex<BTreeMap<Question, Polled>>,
}

impl Queues {
    /// Returns the next task of a replica. `applied` is the last index that the replica has applied. `position` is the
    /// position of its node in the log `entries`.
    pub(super) fn poll(&self, entries: &[Logged], position: Position, applied: u64) -> Polled {
        let question = Question {
            applied,
            position,
            entries: entries.to_vec(),
        };
        let mut answers = self.answers.lock().unwrap();
        answers.entry(question).or_insert_with_key(answer).clone()
    }
}

fn answer(question: &Question) -> Polled {
    let mut position = question.position;
    let queue = filled_queue(&question.entries, position.compacted);
    let item_count = queue.item_count();
    queue.remove_items(position.removed);
    let floor = queue.floor();
    let task = match queue.next(GENERATION, question.applied, 1) {
        Next::Apply(mut commands) => Task::Apply(commands.remove(0)),
        Next::Compare(id) => Task::Compare(id),
        Next::Gap { is_in_log } => Task::Gap { is_in_log },
        Next::Wait => Task::Wait,
        Next::Sync(_) => unreachable!("the model asks for no sync"),
    };
    position.removed = item_count - queue.item_count();
    Polled {
        floor,
        task,
        position,
    }
}

/// Builds the queue of a node that has installed a snapshot of the first `compacted` entries, and has then applied the
/// remaining entries.
fn filled_queue(entries: &[Logged], compacted: usize) -> Arc<Queue> {
    let new_queue = || Arc::new(Queue::new(Admission::default(), 1));
    let mut numbered = (1..).zip(entries);
    let mut leader = Sequencer::new(new_queue().feed(GENERATION));
    for (log_index, entry) in numbered.by_ref().take(compacted) {
        leader.apply(&ApplyCtx::new(log_index, log_index), entry.to_entry());
    }
    let mut snapshot = Vec::new();
    Sequencer::encode_snapshot(&leader.snapshot(), &mut snapshot).unwrap();

    let queue = new_queue();
    let mut sequencer = Sequencer::new(queue.feed(GENERATION));
    sequencer.restore(Sequencer::decode_snapshot(&mut snapshot.as_slice()).unwrap());
    for (log_index, entry) in numbered {
        sequencer.apply(&ApplyCtx::new(log_index, log_index), entry.to_entry());
    }
    queue
}
