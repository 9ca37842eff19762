//! Search for a valid order of the operations on one group of keys.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    hash::{BuildHasherDefault, Hasher},
};

use super::operation::{Content, Found, Key, MAX_STEPS, Sight, TimedOperation};

/// Operation whose keys are numbered within the group.
struct Step {
    position: usize,
    sees: Vec<(usize, Sight)>,
    writes: Vec<(usize, Content)>,
    /// True if the operation must take effect.
    required: bool,
    /// See [`TimedOperation::unread`].
    unread: Option<usize>,
}

/// Event of the history: an operation starts, or reaches the time by which it must have taken effect.
#[derive(Clone, Copy)]
enum Moment {
    Begin(usize),
    Due(usize),
}

/// Linked list of the remaining events, from which operations are removed and into which they are reinserted.
struct Moments {
    list: Vec<Moment>,
    next: Vec<usize>,
    previous: Vec<usize>,
    /// Positions of the start and the deadline of each operation in the list.
    of: Vec<(usize, Option<usize>)>,
}

/// Sentinel before the first and after the last event of the list.
const END: usize = 0;

/// State of the search: operations that have taken effect, and the contents of the keys.
#[derive(PartialEq, Eq, Hash)]
struct Configuration {
    /// Bit set of the required operations that have taken effect. Leading words with all bits set are only counted.
    full: usize,
    words: Box<[u64]>,
    optional: Box<[u64]>,
    contents: Box<[Content]>,
}

/// Operation that has taken effect, with the previous contents of the keys that it wrote.
type Taken = (usize, Vec<(usize, Content)>);

pub(super) struct Search {
    steps: Vec<Step>,
    moments: Moments,
    contents: Vec<Content>,
    /// Bit sets of the operations that have taken effect: required ones, in order of their start, and optional ones.
    required: Vec<u64>,
    optional: Vec<u64>,
    /// Bit of each operation in its set.
    bits: Vec<usize>,
    /// Number of required operations that have not taken effect.
    left: usize,
}

impl Search {
    pub(super) fn new(timed: &[TimedOperation<'_>], keys: &BTreeSet<Key>) -> Self {
        let number: BTreeMap<Key, usize> = keys.iter().enumerate().map(|(at, key)| (*key, at)).collect();
        let numbered = |key: &Key| number.get(key).copied().unwrap_or_default();
        let mut steps = Vec::new();
        let mut moments = BTreeMap::new();
        let mut bits = Vec::new();
        let mut required = 0_usize;
        let mut optional = 0_usize;
        let mut in_order: Vec<&TimedOperation<'_>> = timed.iter().collect();
        in_order.sort_by_key(|timed| timed.operation.invoked);
        for (at, timed) in in_order.into_iter().enumerate() {
            let operation = timed.operation;
            steps.push(Step {
                position: timed.position,
                sees: operation
                    .sees
                    .iter()
                    .map(|(key, sight)| (numbered(key), *sight))
                    .collect(),
                writes: operation
                    .writes
                    .iter()
                    .map(|(key, content)| (numbered(key), *content))
                    .collect(),
                required: timed.due.is_some(),
                unread: timed.unread.as_ref().map(numbered),
            });
            let count = if timed.due.is_some() {
                &mut required
            } else {
                &mut optional
            };
            bits.push(*count);
            *count += 1;
            moments.insert((operation.invoked, 1, at), Moment::Begin(at));
            if let Some(due) = timed.due {
                // An operation of unknown outcome is due when another operation returns, so its deadline comes first.
                moments.insert((due, 0, at), Moment::Due(at));
            }
        }
        Self {
            moments: Moments::new(moments.into_values().collect(), steps.len()),
            steps,
            contents: vec![None; keys.len()],
            required: vec![0; required.div_ceil(64)],
            optional: vec![0; optional.div_ceil(64)],
            bits,
            left: required,
        }
    }

    pub(super) fn run(mut self) -> Found {
        let mut seen: HashSet<Configuration, BuildHasherDefault<WordHasher>> = HashSet::default();
        let mut taken: Vec<Taken> = Vec::new();
        let mut stuck = (usize::MAX, Vec::new());
        let mut steps = 0;
        let mut at = self.moments.after(END);
        while self.left > 0 {
            steps += 1;
            if steps > MAX_STEPS {
                return Found::TooMuch;
            }
            match self.moments.get(at) {
                Some(Moment::Begin(step)) => {
                    if self.is_useful(step)
                        && let Some(found) = self.apply(step)
                    {
                        if seen.insert(self.configuration()) {
                            taken.push((step, found));
                            self.moments.lift(step);
                            at = self.moments.after(END);
                            continue;
                        }
                        self.undo(step, &found);
                    }
                    at = self.moments.after(at);
                }
                // The operation that is due here has not taken effect: backtrack.
                Some(Moment::Due(_)) | None => {
                    if self.left < stuck.0 {
                        stuck = (self.left, self.moments.begun());
                    }
                    let Some(next) = self.backtrack(&mut taken) else {
                        let position = |step: &usize| self.steps.get(*step).map(|step| step.position);
                        return Found::None {
                            stuck: stuck.1.iter().filter_map(position).collect(),
                        };
                    };
                    at = next;
                }
            }
        }
        Found::Order
    }

    /// Whether the operation can contribute to an order. A write that no operation read only contributes right before
    /// an operation that did not find the present content.
    fn is_useful(&self, step: usize) -> bool {
        let Some(key) = self.steps.get(step).and_then(|step| step.unread) else {
            return true;
        };
        let Some(content) = self.contents.get(key) else {
            return false;
        };
        let refuted = (key, Sight::Not(*content));
        let begun = self.moments.begun().into_iter();
        begun
            .filter_map(|other| self.steps.get(other))
            .any(|other| other.sees.contains(&refuted))
    }

    /// Reverts the last operation that wrote a key, and all later ones. Returns the next event to try in its place;
    /// `None` if no operation has written a key.
    ///
    /// An operation that only reads excludes no other one, so each order in which it takes effect later is also valid
    /// with the operation as early as possible.
    fn backtrack(&mut self, taken: &mut Vec<Taken>) -> Option<usize> {
        while let Some((step, found)) = taken.pop() {
            self.undo(step, &found);
            self.moments.put_back(step);
            if !found.is_empty() {
                return Some(self.moments.after(self.moments.begin(step)));
            }
        }
        None
    }

    /// Applies an operation if the contents match what it saw. Returns the previous contents of the keys that it
    /// wrote.
    fn apply(&mut self, at: usize) -> Option<Vec<(usize, Content)>> {
        let step = self.steps.get(at)?;
        let allowed = |(key, sight): &(usize, Sight)| {
            let content = self.contents.get(*key).copied().flatten();
            sight.allows(content)
        };
        if !step.sees.iter().all(allowed) {
            return None;
        }
        let mut found = Vec::new();
        for (key, content) in &step.writes {
            if let Some(position) = self.contents.get_mut(*key) {
                found.push((*key, std::mem::replace(position, *content)));
            }
        }
        self.left -= usize::from(step.required);
        self.flip(at);
        Some(found)
    }

    fn undo(&mut self, at: usize, found: &[(usize, Content)]) {
        for (key, content) in found.iter().rev() {
            if let Some(position) = self.contents.get_mut(*key) {
                *position = *content;
            }
        }
        self.left += usize::from(self.steps.get(at).is_some_and(|step| step.required));
        self.flip(at);
    }

    fn flip(&mut self, at: usize) {
        let required = self.steps.get(at).is_some_and(|step| step.required);
        let set = if required {
            &mut self.required
        } else {
            &mut self.optional
        };
        let bit = self.bits.get(at).copied().unwrap_or_default();
        if let Some(word) = set.get_mut(bit / 64) {
            *word ^= 1 << (bit % 64);
        }
    }

    fn configuration(&self) -> Configuration {
        let full = self.required.iter().take_while(|word| **word == u64::MAX).count();
        let behind = self
            .required
            .iter()
            .rposition(|word| *word != 0)
            .map_or(0, |last| last + 1);
        let words = self.required.get(full..behind.max(full)).unwrap_or_default();
        Configuration {
            full,
            words: words.into(),
            optional: self.optional.as_slice().into(),
            contents: self.contents.as_slice().into(),
        }
    }
}

impl Moments {
    /// Creates the list of `moments` in their order, with a sentinel for both ends.
    fn new(moments: Vec<Moment>, steps: usize) -> Self {
        let mut of = vec![(END, None); steps];
        for (position, moment) in moments.iter().enumerate() {
            match moment {
                Moment::Begin(step) => {
                    if let Some(of) = of.get_mut(*step) {
                        of.0 = position + 1;
                    }
                }
                Moment::Due(step) => {
                    if let Some(of) = of.get_mut(*step) {
                        of.1 = Some(position + 1);
                    }
                }
            }
        }
        let len = moments.len() + 1;
        Self {
            list: moments,
            next: (1..len).chain([END]).collect(),
            previous: [len - 1].into_iter().chain(0..len - 1).collect(),
            of,
        }
    }

    fn get(&self, at: usize) -> Option<Moment> {
        self.list.get(at.checked_sub(1)?).copied()
    }

    fn after(&self, at: usize) -> usize {
        self.next.get(at).copied().unwrap_or(END)
    }

    fn begin(&self, step: usize) -> usize {
        self.of.get(step).map_or(END, |of| of.0)
    }

    fn lift(&mut self, step: usize) {
        let Some((begin, due)) = self.of.get(step).copied() else {
            return;
        };
        for at in [Some(begin), due].into_iter().flatten() {
            let (Some(previous), Some(next)) = (self.previous.get(at).copied(), self.next.get(at).copied())
            else {
                continue;
            };
            self.join(previous, next);
        }
    }

    /// Reinserts the operation that [`Self::lift`] removed last.
    fn put_back(&mut self, step: usize) {
        let Some((begin, due)) = self.of.get(step).copied() else {
            return;
        };
        for at in [due, Some(begin)].into_iter().flatten() {
            let (Some(previous), Some(next)) = (self.previous.get(at).copied(), self.next.get(at).copied())
            else {
                continue;
            };
            if let Some(position) = self.next.get_mut(previous) {
                *position = at;
            }
            if let Some(position) = self.previous.get_mut(next) {
                *position = at;
            }
        }
    }

    fn join(&mut self, previous: usize, next: usize) {
        if let Some(position) = self.next.get_mut(previous) {
            *position = next;
        }
        if let Some(position) = self.previous.get_mut(next) {
            *position = previous;
        }
    }

    /// Operations that can take effect next: those that start before the first deadline.
    fn begun(&self) -> Vec<usize> {
        let mut begun = Vec::new();
        let mut at = self.after(END);
        while let Some(Moment::Begin(step)) = self.get(at) {
            begun.push(step);
            at = self.after(at);
        }
        begun
    }
}

/// FNV-1a over whole words, because hashing dominates the time of the search.
#[derive(Default)]
struct WordHasher(u64);

impl Hasher for WordHasher {
    fn finish(&self) -> u64 {
        self.0 ^ (self.0 >> 29)
    }

    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word.iter_mut()
                .zip(chunk)
                .for_each(|(position, byte)| *position = *byte);
            self.write_u64(u64::from_le_bytes(word));
        }
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = (self.0 ^ word)
            .wrapping_mul(0x9E37_79B9_7F4A_7C15)
            .rotate_left(23);
    }

    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }
}
