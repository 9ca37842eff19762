//! [`Turn`]: whether a contender may hold a lock, and otherwise which keys it watches.
//!
//! The key of each contender names its *limit*, the most holders that it tolerates: 1 for an exclusive one, any number
//! for a shared one. **A contender holds if it and all contenders before it are within the limits of each other.**
//!
//! - The last holder has counted all others, so the limit of no holder is exceeded, also if the limits differ.
//! - Contenders only ever leave ahead of a key, so a holder stays one, and nobody is overtaken.
//! - A key without a limit is exclusive. So is every contender of release 0.1.5, which waits for all keys before its own.
//!
//! A release wakes only contenders that can hold next. Any holder of a counted lock can make room, so the first waiter
//! watches the whole queue. Each further waiter watches the waiter before it, which writes its key once it holds.
//!
//! An exclusive waiter is woken one release early, so it reads the queue while the contender before it holds. With only that
//! one ahead, it needs no further read: the release itself shows that it holds.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Separator between the id of a contender and its limit. No id contains it.
const SEPARATOR: char = '+';

/// Limit of a shared contender in its key.
const SHARED: &str = "shared";

/// Largest number of holders that a contender tolerates, including itself. Displayed as the end of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HolderLimit(u32);

impl HolderLimit {
    /// Limit of a contender that holds alone.
    pub const EXCLUSIVE: Self = Self(1);

    /// Limit of a contender that holds beside any number of others.
    pub const SHARED: Self = Self(u32::MAX);

    /// Limit of `count` holders; `None` for 0.
    #[must_use]
    pub const fn new(count: u32) -> Option<Self> {
        if count == 0 { None } else { Some(Self(count)) }
    }

    /// Limit that `key` ends with. Anything unknown is exclusive, which is safe beside every holder.
    #[must_use]
    pub fn of_key(key: &str) -> Self {
        match key.rsplit_once(SEPARATOR) {
            Some((_, SHARED)) => Self::SHARED,
            Some((_, count)) => count.parse().ok().and_then(Self::new).unwrap_or(Self::EXCLUSIVE),
            None => Self::EXCLUSIVE,
        }
    }

    /// Number of holders among the contenders with these `keys`, in the order of their arrival.
    pub fn holders<'a>(keys: impl Iterator<Item = &'a str>) -> usize {
        let mut smallest = Self::SHARED;
        let holders = keys.enumerate().take_while(|(place, key)| {
            smallest = smallest.min(Self::of_key(key));
            smallest.has_room(*place)
        });
        holders.count()
    }

    /// Largest number of holders; `None` for a shared contender.
    #[must_use]
    pub fn count(self) -> Option<u32> {
        (self != Self::SHARED).then_some(self.0)
    }

    /// Whether there is room beside `others`.
    #[must_use]
    pub const fn has_room(self, others: usize) -> bool {
        others < self.0 as usize
    }

    fn is_counted(self) -> bool {
        self != Self::EXCLUSIVE && self != Self::SHARED
    }
}

impl fmt::Display for HolderLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::EXCLUSIVE => Ok(()),
            Self::SHARED => write!(f, "{SEPARATOR}{SHARED}"),
            Self(count) => write!(f, "{SEPARATOR}{count}"),
        }
    }
}

/// Next step of a contender. Variants are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Turn {
    /// The contender holds the lock.
    Hold {
        /// Whether it must write its key, because a later contender may wait for that.
        must_signal: bool,
    },
    /// The contender cannot hold before this key is deleted.
    AfterRelease(String),
    /// The contender cannot hold before the waiter with this key holds or leaves.
    AfterWaiter {
        /// Key of the waiter.
        key: String,
        /// Number of contenders ahead that wait for room.
        waiters: usize,
    },
    /// The deletion of any earlier key can make room.
    AfterAny,
}

impl Turn {
    /// Decides for a contender with the limit `own`, from the creation revisions and keys `ahead` of it, in any order.
    pub(super) fn decide(ahead: Vec<(u64, &str)>, own: HolderLimit, has_follower: bool) -> Self {
        if own == HolderLimit::EXCLUSIVE {
            let last = ahead.iter().max();
            let before_last = ahead.iter().filter(|other| Some(*other) < last).max();
            return match before_last.or(last) {
                Some((_, key)) => Self::AfterRelease((*key).to_owned()),
                None => Self::Hold { must_signal: false },
            };
        }
        // Only the contenders after the last one that excludes this one can hold beside it.
        let barrier = ahead
            .iter()
            .copied()
            .filter(|(_, key)| HolderLimit::of_key(key) == HolderLimit::EXCLUSIVE)
            .max();
        let mut peers = ahead;
        peers.retain(|peer| Some(*peer) > barrier);
        // The order among shared contenders decides nothing, and commands wait during a sort.
        if peers.iter().any(|(_, key)| HolderLimit::of_key(key).is_counted()) {
            peers.sort_unstable();
        }

        let mut smallest = HolderLimit::SHARED;
        let mut waiters = 0;
        let mut last_counted_waiter = None;
        for (place, (_, key)) in peers.iter().enumerate() {
            let limit = HolderLimit::of_key(key);
            smallest = smallest.min(limit);
            if !smallest.has_room(place) {
                waiters += 1;
                last_counted_waiter = limit.is_counted().then_some(*key).or(last_counted_waiter);
            }
        }
        match (last_counted_waiter, barrier) {
            (Some(key), _) => Self::AfterWaiter {
                key: key.to_owned(),
                waiters,
            },
            (None, Some((_, key))) => Self::AfterRelease(key.to_owned()),
            (None, None) if smallest.min(own).has_room(peers.len()) => Self::Hold {
                must_signal: own.is_counted() && has_follower,
            },
            (None, None) => Self::AfterAny,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{
        collection::vec,
        prelude::*,
        sample::{Index, select},
    };

    use super::*;

    #[test]
    fn a_key_names_its_limit_and_anything_else_is_exclusive() {
        for (key, count) in [
            ("rivven/locks/a@1f", 1),
            ("rivven/locks/a@1f+3", 3),
            ("rivven/locks/a@1f+shared", u32::MAX),
            ("rivven/locks/a+3@1f", 1),
            ("rivven/locks/a+shared@1f", 1),
        ] {
            assert_eq!(HolderLimit::of_key(key), HolderLimit(count), "{key}");
            assert!(key.ends_with(&format!("@1f{}", HolderLimit(count))), "{key}");
        }
        for unknown in ["a@1f+0", "a@1f+", "a@1f+later"] {
            assert_eq!(HolderLimit::of_key(unknown), HolderLimit::EXCLUSIVE, "{unknown}");
        }
    }

    /// Contenders that decide again only when a key that they watch changes, as real ones do.
    #[derive(Default)]
    struct Queue {
        /// Keys in order, each with its last decision; `None` if it was woken since.
        contenders: Vec<(String, Option<Turn>)>,
        arrivals: usize,
        decisions: usize,
    }

    impl Queue {
        fn join(&mut self, count: u32) {
            self.arrivals += 1;
            let key = format!("q@{}{}", self.arrivals, HolderLimit(count));
            self.contenders.push((key, None));
        }

        fn leave(&mut self, place: usize) {
            self.changed(place);
            self.contenders.remove(place);
        }

        fn changed(&mut self, place: usize) {
            let changed = self.contenders[place].0.clone();
            for (_, turn) in &mut self.contenders[place + 1..] {
                turn.take_if(|turn| match turn {
                    Turn::Hold { .. } => false,
                    Turn::AfterRelease(key) | Turn::AfterWaiter { key, .. } => *key == changed,
                    Turn::AfterAny => true,
                });
            }
        }

        /// Lets the contender at `place` decide, if it was woken.
        fn run(&mut self, place: usize) {
            if self.contenders[place].1.is_some() {
                return;
            }
            let keys: Vec<&str> = self.contenders.iter().map(|(key, _)| key.as_str()).collect();
            let own = HolderLimit::of_key(keys[place]);
            let mut ahead: Vec<_> = (0..).zip(keys[..place].iter().copied()).collect();
            ahead.reverse();
            let turn = Turn::decide(ahead, own, place + 1 < keys.len());
            if turn == (Turn::Hold { must_signal: true }) {
                self.changed(place);
            }
            self.contenders[place].1 = Some(turn);
            self.decisions += 1;
        }

        fn settle(&mut self) {
            while let Some(place) = self.contenders.iter().rposition(|(_, turn)| turn.is_none()) {
                self.run(place);
            }
        }

        fn limits_of_holders(&self) -> Vec<usize> {
            let contenders = self.contenders.iter();
            let holders = contenders.filter(|(_, turn)| matches!(turn, Some(Turn::Hold { .. })));
            holders
                .map(|(key, _)| HolderLimit::of_key(key).0 as usize)
                .collect()
        }

        /// Length of the longest start of the queue that is within the limit of each of its contenders.
        fn entitled(&self) -> usize {
            let fits = |count: &usize| {
                let mut first = self.contenders[..*count].iter();
                first.all(|(key, _)| *count <= HolderLimit::of_key(key).0 as usize)
            };
            (1..=self.contenders.len()).take_while(fits).count()
        }
    }

    #[test]
    fn an_exclusive_waiter_is_woken_one_release_early() {
        let decide = |ahead: &[(u64, &str)]| Turn::decide(ahead.to_vec(), HolderLimit::EXCLUSIVE, true);
        let after = |key: &str| Turn::AfterRelease(key.to_owned());
        assert_eq!(decide(&[(3, "c"), (1, "a"), (2, "b")]), after("b"));
        assert_eq!(decide(&[(3, "c")]), after("c"));
    }

    #[test]
    fn a_release_wakes_only_the_next_contenders() {
        for (count, holders) in [(1, 1), (5, 5)] {
            let mut queue = Queue::default();
            for _ in 0..100 {
                queue.join(count);
                queue.settle();
            }
            for release in 0..90 {
                queue.decisions = 0;
                queue.leave(release % holders);
                queue.settle();
                assert_eq!(queue.limits_of_holders().len(), holders);
                assert!(queue.decisions <= 2, "{}", queue.decisions);
            }
        }
    }

    proptest! {
        /// Proptest prints the failing steps and their seed.
        #[test]
        fn no_limit_is_exceeded_and_no_contender_waits_in_vain(
            counts in vec(select(vec![1, 2, 3, 5, u32::MAX]), 1..4),
            steps in vec((0..8_u8, any::<Index>()), 1..150),
        ) {
            let mut queue = Queue::default();
            for (step, index) in steps {
                let length = queue.contenders.len();
                match step {
                    0..=1 if length > 0 => queue.leave(index.index(length)),
                    2..=3 if length > 0 => queue.run(index.index(length)),
                    4 => {
                        queue.settle();
                        prop_assert_eq!(queue.limits_of_holders().len(), queue.entitled());
                    }
                    _ => queue.join(*index.get(&counts)),
                }
                let limits = queue.limits_of_holders();
                prop_assert!(limits.iter().all(|limit| limits.len() <= *limit), "{:?}", limits);
                let mut behind = queue.contenders[queue.entitled()..].iter();
                let overtakes = behind.any(|(_, turn)| matches!(turn, Some(Turn::Hold { .. })));
                prop_assert!(!overtakes);
                let keys = queue.contenders.iter().map(|(key, _)| key.as_str());
                prop_assert_eq!(HolderLimit::holders(keys), queue.entitled());
            }
        }
    }
}
