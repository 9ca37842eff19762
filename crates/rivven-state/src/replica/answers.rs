//! [`Answers`]: the latest answers of a replica, for handles that wait for them or repeat a batch.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::{error::StateError, wire::MAX_REPLY_BYTES};

/// Maximum memory in bytes, and the part of it that an answer takes besides its content.
const MAX_BYTES: usize = 16 << 20;
const OVERHEAD: usize = 128;

#[derive(Clone, Debug)]
pub(super) enum Kept {
    Answer(Bytes),
    /// The command was applied, and its answer cannot be encoded or is too large.
    Lost,
    Skipped,
}

impl Kept {
    fn bytes(&self) -> usize {
        OVERHEAD
            + if let Self::Answer(bytes) = self {
                bytes.len()
            } else {
                0
            }
    }
}

#[derive(Default)]
pub(super) struct Answers {
    /// Sorted by index.
    kept: VecDeque<(u64, Kept)>,
    bytes: usize,
}

impl Answers {
    /// Adds the answer to a command, unless a replay brings it again.
    pub(super) fn push(&mut self, index: u64, answer: Kept) {
        if self.kept.back().is_some_and(|(last, _)| *last >= index) {
            return;
        }
        let answer = if answer.bytes() > MAX_REPLY_BYTES {
            Kept::Lost
        } else {
            answer
        };
        self.bytes += answer.bytes();
        self.kept.push_back((index, answer));
        while self.bytes > MAX_BYTES
            && let Some((_, oldest)) = self.kept.pop_front()
        {
            self.bytes -= oldest.bytes();
        }
    }

    /// Answers of the state `name` to `count` applied commands from `first` on, as far as they fit into one reply.
    pub(super) fn get(&self, name: &str, first: u64, count: u64) -> Vec<Result<Bytes, StateError>> {
        let mut room = MAX_REPLY_BYTES;
        let answer = |index| match self.find(index) {
            Some(Kept::Answer(bytes)) if bytes.len() <= room => {
                room -= bytes.len();
                Ok(bytes.clone())
            }
            Some(Kept::Skipped) => Err(StateError::new(
                "command-skipped",
                name,
                format!("an operator has skipped command {index}"),
            )),
            _ => {
                let cause = format!(
                    "command {index} was applied, but its answer is too old, cannot be encoded, or exceeds the fixed limit of \
                     {} MiB; query the state",
                    MAX_REPLY_BYTES >> 20
                );
                Err(StateError::answer_lost(name, cause))
            }
        };
        (first..first + count).map(answer).collect()
    }

    pub(super) fn find(&self, index: u64) -> Option<&Kept> {
        let at = self.kept.binary_search_by_key(&index, |(index, _)| *index).ok()?;
        self.kept.get(at).map(|(_, answer)| answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_and_large_answers_are_reported_as_lost() {
        let mut answers = Answers::default();
        for index in 1..=8 {
            answers.push(index, Kept::Answer(vec![0; 3 << 20].into()));
        }
        answers.push(9, Kept::Skipped);
        let codes = answers
            .get("bank", 3, 7)
            .into_iter()
            .map(|answer| answer.err().map(|error| error.code().to_owned()));
        let codes: Vec<String> = codes.map(Option::unwrap_or_default).collect();
        let lost = "answer-lost";
        assert_eq!(codes, [lost, "", lost, lost, lost, lost, "command-skipped"]);
        assert!(answers.bytes <= MAX_BYTES);
    }
}
