//! [`Answers`]: cache of the answers to a replica's latest commands. A handle gets its answer from this cache, both
//! when it first sends a command and when it retries the command.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;
use rivven_types::codes;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    error::StateError,
    machine::Program,
    queue::{Command, Kind},
    wire::{KEY_TIME, MAX_REPLY_BYTES},
};

/// While a list of cached answers is larger than this many bytes, its oldest answers are evicted. This limit evicts
/// only answers that are at least `FETCH_TIME` old.
const LASTING_BYTES: usize = 16 << 20;

/// Bytes of memory that are counted for each answer, in addition to its content.
const OVERHEAD: usize = 128;

/// Memory limit in bytes for cached answers that are younger than [`FETCH_TIME`]. It applies even if the node's memory
/// budget would allow more.
const MAX_BURST_BYTES: usize = 1 << 30;

/// Maximum number of answers in one list.
const MAX_ANSWERS: usize = LASTING_BYTES / OVERHEAD;

/// Time that a handle has to fetch the answers that did not fit into the node's reply. A younger answer is evicted only
/// if its list exceeds `MAX_ANSWERS`, `MAX_BURST_BYTES` or the state's share of the memory budget. For older answers,
/// the limit `LASTING_BYTES` applies too.
const FETCH_TIME: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub(super) enum Kept {
    Answer(Bytes),
    /// The command was applied, but its answer is unavailable: the answer cannot be encoded, or is too large for a
    /// reply.
    Lost,
    Skipped,
}

/// Hashes of a command with an idempotency key. They tell a retry from another command with the same key.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyedCommand {
    pub(super) bytes_hash: u64,
    /// Hash of the decoded command; `None` if the program cannot decode or hash it.
    pub(super) value_hash: Option<u64>,
}

impl KeyedCommand {
    /// Returns `None` if `command` has no idempotency key.
    pub(super) fn of(command: &Command, program: &Program) -> Option<Self> {
        (command.kind == Kind::Keyed).then(|| Self {
            bytes_hash: xxh3_64(&command.bytes),
            value_hash: program.command_hash(command.version, &command.bytes).ok(),
        })
    }
}

#[derive(Clone, Debug)]
struct Entry {
    index: u64,
    keyed: Option<KeyedCommand>,
    answer: Kept,
    since: Instant,
}

impl Entry {
    fn bytes(&self) -> usize {
        match &self.answer {
            Kept::Answer(bytes) => OVERHEAD + bytes.len(),
            Kept::Lost | Kept::Skipped => OVERHEAD,
        }
    }
}

/// Answers, sorted by index.
#[derive(Default)]
struct List {
    entries: VecDeque<Entry>,
    bytes: usize,
}

impl List {
    /// Adds an answer. Ignores it if its index is not above the last one, as happens when the log is replayed.
    fn push(&mut self, entry: Entry) {
        if self.entries.back().is_none_or(|last| last.index < entry.index) {
            self.bytes += entry.bytes();
            self.entries.push_back(entry);
        }
    }

    /// Drops the oldest answers until the list is within its limits. `limit` maps the age of the oldest answer to the
    /// maximum size of the list in bytes.
    fn trim(&mut self, limit: impl Fn(Duration) -> usize) {
        let now = Instant::now();
        while let Some(oldest) = self.entries.front()
            && (self.entries.len() > MAX_ANSWERS || self.bytes > limit(now - oldest.since))
        {
            self.bytes -= oldest.bytes();
            self.entries.pop_front();
        }
    }

    fn find(&self, index: u64) -> Option<&Entry> {
        let at = self
            .entries
            .binary_search_by_key(&index, |entry| entry.index)
            .ok()?;
        self.entries.get(at)
    }
}

/// Cache of the answers to the latest commands.
///
/// A single batch can produce very large answers, and their size is unknown until the batch is applied. Handles need
/// time to fetch these answers. Answers that are younger than [`FETCH_TIME`] may therefore use the state's whole share
/// of the node's memory budget. Older answers are limited to `LASTING_BYTES` as well.
#[derive(Default)]
pub(super) struct Answers {
    recent: List,
    /// Answers to commands with an idempotency key. They have their own list, so that other answers cannot evict them
    /// before the caller repeats the command.
    keyed: List,
}

impl Answers {
    pub(super) fn push(&mut self, index: u64, answer: Kept, keyed: Option<KeyedCommand>, now: Instant) {
        let mut entry = Entry {
            index,
            keyed,
            answer,
            since: now,
        };
        if entry.bytes() > MAX_REPLY_BYTES {
            entry.answer = Kept::Lost;
        }
        match keyed.is_some() {
            true => self.keyed.push(entry),
            false => self.recent.push(entry),
        }
    }

    /// Drops the answers that are too old or exceed the memory limit. `share` is the state's share of the memory
    /// budget, in bytes.
    pub(super) fn trim(&mut self, share: usize) {
        let burst = share.clamp(MAX_REPLY_BYTES, MAX_BURST_BYTES);
        let limit = |age| match age < FETCH_TIME {
            true => burst,
            false => burst.min(LASTING_BYTES),
        };
        self.recent.trim(limit);
        self.keyed.trim(|age| if age > KEY_TIME { 0 } else { limit(age) });
    }

    pub(super) fn has(&self, index: u64) -> bool {
        self.find(index).is_some()
    }

    /// Returns the hashes of the command `index`, if it had an idempotency key and its answer is still cached.
    pub(super) fn keyed_command(&self, index: u64) -> Option<KeyedCommand> {
        self.keyed.find(index)?.keyed
    }

    /// Returns the answer to the applied command `index` of the state `name`. `room` is the number of bytes left in the
    /// reply, and is reduced by the size of the answer. An answer that does not fit is reported as lost.
    pub(super) fn get(&self, name: &str, index: u64, room: &mut usize) -> Result<Bytes, StateError> {
        match self.find(index) {
            Some(Kept::Answer(bytes)) if bytes.len() <= *room => {
                *room -= bytes.len();
                Ok(bytes.clone())
            }
            Some(Kept::Skipped) => Err(StateError::new(
                codes::COMMAND_SKIPPED,
                name,
                format!("an operator has skipped command {index}"),
            )),
            Some(Kept::Answer(_) | Kept::Lost) | None => {
                let cause = format!(
                    "command {index} was applied, but its answer is too old, is from before a restart, cannot be encoded, \
                     or exceeds the fixed limit of {} MiB; query the state",
                    MAX_REPLY_BYTES >> 20
                );
                Err(StateError::answer_lost(name, cause))
            }
        }
    }

    fn find(&self, index: u64) -> Option<&Kept> {
        let entry = self.recent.find(index).or_else(|| self.keyed.find(index));
        entry.map(|entry| &entry.answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn large() -> Kept {
        Kept::Answer(vec![0; 3 << 20].into())
    }

    #[test]
    fn old_and_large_answers_are_reported_as_lost() {
        let mut answers = Answers::default();
        for index in 1..=8 {
            answers.push(index, large(), None, Instant::now());
        }
        answers.push(9, Kept::Skipped, None, Instant::now());
        answers.trim(LASTING_BYTES);
        let mut room = MAX_REPLY_BYTES;
        let code = |index| {
            let error = answers.get("bank", index, &mut room).err();
            error.map(|error| error.code().to_owned()).unwrap_or_default()
        };
        let lost = "answer-lost";
        assert_eq!(
            Vec::from_iter((3..=9).map(code)),
            [lost, "", lost, lost, lost, lost, "command-skipped"]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_stays_until_it_is_fetched_and_displaces_no_answer_to_a_key() {
        let mut answers = Answers::default();
        for index in 1..=20 {
            let keyed = (index == 1).then_some(KeyedCommand {
                bytes_hash: 0,
                value_hash: None,
            });
            answers.push(index, large(), keyed, Instant::now());
        }
        let mut kept_after = async |time| {
            tokio::time::advance(time).await;
            answers.trim(1 << 30);
            Vec::from_iter((1..=20).filter(|index| answers.has(*index)))
        };
        assert_eq!(kept_after(Duration::ZERO).await.len(), 20);
        assert_eq!(kept_after(FETCH_TIME).await, [1, 16, 17, 18, 19, 20]);
        assert_eq!(kept_after(KEY_TIME).await, [16, 17, 18, 19, 20]);
    }
}
