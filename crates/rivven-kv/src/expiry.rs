//! Expiry of sessions and leases in log time.

use crate::shared_map::{SharedMap, heap::blocks};

/// Ids that expire when their time to live has passed in log time.
///
/// The time to live starts at the first tick after the id was added or renewed, because the last tick may be long
/// ago. So no id expires early, and each expires at most two ticks late.
#[derive(Clone, Debug, Default)]
pub struct Expiry {
    deadlines: SharedMap<u64, Deadline>,
    /// Keys are the deadline and the id.
    due: SharedMap<(u64, u64), ()>,
    /// Ids whose time to live starts at the next tick.
    fresh: SharedMap<u64, ()>,
}

/// Time to live of an id, and its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deadline {
    /// Time to live in milliseconds.
    pub ttl_ms: u64,
    /// Deadline in log time; `None` until the next tick.
    pub at_ms: Option<u64>,
}

blocks!(Deadline);
blocks!(Expiry, deadlines, due, fresh);

impl Expiry {
    /// Number of ids.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.deadlines.len()
    }

    /// Whether there are no ids.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.deadlines.is_empty()
    }

    /// Deadline of `id`; `None` if it was removed or has expired.
    #[must_use]
    pub fn get(&self, id: u64) -> Option<Deadline> {
        self.deadlines.get(&id).copied()
    }

    /// All deadlines, ordered by id.
    pub fn iter(&self) -> impl Iterator<Item = (u64, Deadline)> {
        self.deadlines.iter().map(|(id, deadline)| (*id, *deadline))
    }

    /// Adds `id`, or restarts its time to live.
    pub fn renew(&mut self, id: u64, ttl_ms: u64) {
        self.insert(id, Deadline { ttl_ms, at_ms: None });
    }

    /// Sets the deadline of `id`, as read from a snapshot.
    pub fn insert(&mut self, id: u64, deadline: Deadline) {
        let previous = self.deadlines.insert(id, deadline);
        if previous == Some(deadline) {
            return;
        }
        if let Some(at) = previous.and_then(|previous| previous.at_ms) {
            self.due.remove(&(at, id));
        }
        match deadline.at_ms {
            Some(at) => {
                self.due.insert((at, id), ());
                self.fresh.remove(&id);
            }
            None => drop(self.fresh.insert(id, ())),
        }
    }

    /// Removes `id`.
    pub fn remove(&mut self, id: u64) {
        if let Some(deadline) = self.deadlines.remove(&id) {
            self.fresh.remove(&id);
            if let Some(at) = deadline.at_ms {
                self.due.remove(&(at, id));
            }
        }
    }

    /// Deadline and id that [`Self::pop`] would remove.
    pub(crate) fn peek(&self, now_ms: u64) -> Option<(u64, u64)> {
        let (&(at, id), ()) = self.due.first()?;
        (at <= now_ms).then_some((at, id))
    }

    /// Number of ids whose time to live starts at the next tick.
    pub(crate) const fn fresh(&self) -> usize {
        self.fresh.len()
    }

    /// Removes and returns the next id that has expired by `now_ms`, earliest first.
    pub fn pop(&mut self, now_ms: u64) -> Option<u64> {
        let (_, id) = self.peek(now_ms)?;
        self.remove(id);
        Some(id)
    }

    /// Starts the time to live of ids that were added or renewed since the last tick.
    pub fn begin(&mut self, now_ms: u64) {
        while let Some((&id, ())) = self.fresh.first() {
            match self.get(id) {
                Some(Deadline { ttl_ms, .. }) => {
                    let at_ms = Some(now_ms.saturating_add(ttl_ms));
                    self.insert(id, Deadline { ttl_ms, at_ms });
                }
                None => drop(self.fresh.remove(&id)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pop_all(expiry: &mut Expiry, now_ms: u64) -> Vec<u64> {
        std::iter::from_fn(|| expiry.pop(now_ms)).collect()
    }

    #[test]
    fn time_begins_with_the_next_tick_and_ends_no_sooner_than_promised() {
        let mut expiry = Expiry::default();
        expiry.renew(1, 100);
        assert_eq!(pop_all(&mut expiry, u64::MAX), [0; 0], "its time has not begun");
        expiry.begin(1_000);
        expiry.renew(2, 50);
        expiry.begin(1_020);
        assert_eq!(pop_all(&mut expiry, 1_069), [0; 0]);
        assert_eq!(pop_all(&mut expiry, 1_070), [2]);
        assert_eq!(pop_all(&mut expiry, 1_100), [1]);
        assert!(expiry.is_empty() && expiry.due.is_empty() && expiry.fresh.is_empty());
    }

    #[test]
    fn what_is_renewed_or_removed_does_not_end() {
        let mut expiry = Expiry::default();
        for id in 1..=3 {
            expiry.renew(id, 100);
        }
        expiry.begin(0);
        expiry.renew(1, 100);
        expiry.remove(2);
        assert_eq!(pop_all(&mut expiry, 100), [3]);
        expiry.begin(100);
        assert_eq!(
            expiry.get(1),
            Some(Deadline {
                ttl_ms: 100,
                at_ms: Some(200)
            })
        );
        assert_eq!(pop_all(&mut expiry, 200), [1]);
        assert!(expiry.is_empty() && expiry.due.is_empty() && expiry.fresh.is_empty());
    }
}
