//! [`Answers`]: the latest answers of a replica, for handles that wait for them or repeat a command.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;
use tokio::time::Instant;

use crate::{
    error::{StateError, StateErrorKind},
    wire::{KEY_TIME, MAX_REPLY_BYTES},
};

/// Memory in bytes that answers may take for any length of time.
const LASTING_BYTES: usize = 16 << 20;

/// Memory in bytes that an answer takes besides its content.
const OVERHEAD: usize = 128;

/// Maximum memory in bytes that answers may take for [`FETCH_TIME`], however large the budget of the node is.
const MAX_BURST_BYTES: usize = 1 << 30;

/// Maximum number of answers in one list.
const MAX_ANSWERS: usize = LASTING_BYTES / OVERHEAD;

/// Time in which a handle fetches the answers that did not fit into its reply.
const FETCH_TIME: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub(super) enum Kept {
    Answer(Bytes),
    /// The command was applied, and its answer cannot be encoded or is too large.
    Lost,
    Skipped,
}

#[derive(Clone, Debug)]
struct Entry {
    index: u64,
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
    /// Adds an answer, unless a replay brings it again.
    fn push(&mut self, entry: Entry) {
        if self.entries.back().is_none_or(|last| last.index < entry.index) {
            self.bytes += entry.bytes();
            self.entries.push_back(entry);
        }
    }

    /// Drops the oldest answer while the list is too large. `limit` gives the maximum bytes for the age of that answer.
    fn trim(&mut self, limit: impl Fn(Duration) -> usize) {
        let now = Instant::now();
        while let Some(oldest) = self.entries.front()
            && (self.entries.len() > MAX_ANSWERS || self.bytes > limit(now - oldest.since))
        {
            self.bytes -= oldest.bytes();
            self.entries.pop_front();
        }
    }

    fn find(&self, index: u64) -> Option<&Kept> {
        let at = self
            .entries
            .binary_search_by_key(&index, |entry| entry.index)
            .ok()?;
        self.entries.get(at).map(|entry| &entry.answer)
    }
}

/// Latest answers.
///
/// The size of an answer is known only once its command is applied, so one batch can have answers of any size. For
/// [`FETCH_TIME`] they may therefore take all of the state's share of the memory budget.
#[derive(Default)]
pub(super) struct Answers {
    recent: List,
    /// Answers to commands with a key, which other commands must not displace before the caller repeats them.
    keyed: List,
}

impl Answers {
    pub(super) fn push(&mut self, index: u64, answer: Kept, is_keyed: bool, now: Instant) {
        let mut entry = Entry {
            index,
            answer,
            since: now,
        };
        if entry.bytes() > MAX_REPLY_BYTES {
            entry.answer = Kept::Lost;
        }
        match is_keyed {
            true => self.keyed.push(entry),
            false => self.recent.push(entry),
        }
    }

    /// Drops the answers that are too old, or too many for a share of the memory budget of `share` bytes.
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

    /// Answer of the state `name` to the applied command `index`, if it fits into the `room` that its reply has left.
    pub(super) fn get(&self, name: &str, index: u64, room: &mut usize) -> Result<Bytes, StateError> {
        match self.find(index) {
            Some(Kept::Answer(bytes)) if bytes.len() <= *room => {
                *room -= bytes.len();
                Ok(bytes.clone())
            }
            Some(Kept::Skipped) => Err(StateError::new(
                StateErrorKind::CommandSkipped,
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
        self.recent.find(index).or_else(|| self.keyed.find(index))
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
            answers.push(index, large(), false, Instant::now());
        }
        answers.push(9, Kept::Skipped, false, Instant::now());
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
            answers.push(index, large(), index == 1, Instant::now());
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
