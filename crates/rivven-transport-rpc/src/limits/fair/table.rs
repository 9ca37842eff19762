//! Bookkeeping of a fair limit: who holds permits, and which permit a newcomer replaces.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use tokio::time::Instant;

/// Size of a fair limit, and the share of one source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FairShare {
    /// Maximum number of permits of all sources together.
    pub permits: usize,
    /// Maximum number of permits of one source.
    pub per_source: usize,
    /// Time for which a permit cannot be revoked after it was granted or last used.
    ///
    /// Long enough for a honest peer to authenticate. It also limits the rate of revocations, and so the work that
    /// newcomers cause, to `permits` in this time. For another connection of the same source, which gains nothing from
    /// it, a permit is revoked only after ten times as long.
    pub protected: Duration,
}

/// Factor of the protected time against connections of the same source.
const OWN: u32 = 10;

/// Number of a permit, never reused.
pub(super) type PermitId = u64;

/// Granted permit, and the one that was revoked for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Granted {
    pub(super) id: PermitId,
    pub(super) revoked: Option<PermitId>,
}

#[derive(Clone, Debug)]
struct Held<S> {
    source: S,
    /// Time of the grant, or of the last change between idle and busy.
    since: Instant,
    is_idle: bool,
}

/// Permits by source. Its size depends on the number of permits alone.
#[derive(Debug)]
pub(super) struct PermitTable<S> {
    share: FairShare,
    next: PermitId,
    held: BTreeMap<PermitId, Held<S>>,
    /// Number of permits of each source that has any.
    counts: BTreeMap<S, usize>,
}

impl<S: Clone + Ord> PermitTable<S> {
    pub(super) const fn new(share: FairShare) -> Self {
        Self {
            share,
            next: 0,
            held: BTreeMap::new(),
            counts: BTreeMap::new(),
        }
    }

    /// Grants an idle permit to `source`. Revokes another one if the source or the table has no permit left; `None` if
    /// none can be revoked yet.
    pub(super) fn acquire(&mut self, source: S, now: Instant) -> Option<Granted> {
        let has_share = self.count(&source) < self.share.per_source;
        let revoked = if has_share && self.held.len() < self.share.permits {
            None
        } else {
            let revoked = if has_share {
                self.replaceable(&source, now)?
            } else {
                self.oldest_idle(&source, now)?
            };
            self.release(revoked);
            Some(revoked)
        };
        let id = self.next;
        self.next += 1;
        *self.counts.entry(source.clone()).or_default() += 1;
        self.held.insert(
            id,
            Held {
                source,
                since: now,
                is_idle: true,
            },
        );
        Some(Granted { id, revoked })
    }

    /// Ends a permit, and returns `false` if it was busy. Does nothing if it was revoked.
    pub(super) fn release(&mut self, id: PermitId) -> bool {
        let Some(held) = self.held.remove(&id) else {
            return true;
        };
        if let Some(count) = self.counts.get_mut(&held.source) {
            *count -= 1;
            if *count == 0 {
                self.counts.remove(&held.source);
            }
        }
        held.is_idle
    }

    /// Records whether the holder of a permit waits for its peer, or works for it.
    pub(super) fn set_idle(&mut self, id: PermitId, is_idle: bool, now: Instant) {
        if let Some(held) = self.held.get_mut(&id) {
            (held.is_idle, held.since) = (is_idle, now);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.held.len()
    }

    fn count(&self, source: &S) -> usize {
        self.counts.get(source).copied().unwrap_or_default()
    }

    /// Permits that were granted or last used at least `protected` ago.
    fn older(&self, protected: Duration, now: Instant) -> impl Iterator<Item = (PermitId, &Held<S>)> {
        let held = self.held.iter().map(|(id, held)| (*id, held));
        held.filter(move |(_, held)| now.saturating_duration_since(held.since) >= protected)
    }

    fn oldest_idle(&self, source: &S, now: Instant) -> Option<PermitId> {
        self.older(self.share.protected * OWN, now)
            .filter(|(_, held)| held.is_idle && held.source == *source)
            .min_by_key(|(_, held)| held.since)
            .map(|(id, _)| id)
    }

    /// Permit to revoke for a permit of `newcomer`: the oldest idle one of the source with the most permits. Without
    /// idle ones, the oldest busy one, if its source has more permits than `newcomer`.
    fn replaceable(&self, newcomer: &S, now: Instant) -> Option<PermitId> {
        let own = self.count(newcomer);
        self.older(self.share.protected, now)
            .map(|(id, held)| (id, held, self.count(&held.source)))
            .filter(|(_, held, count)| held.is_idle || *count > own)
            .max_by_key(|(id, held, count)| (held.is_idle, *count, Reverse((held.since, *id))))
            .map(|(id, ..)| id)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SHARE: FairShare = FairShare {
        permits: 6,
        per_source: 4,
        protected: Duration::from_secs(1),
    };

    /// Runs words such as `a a b 1s c`: a letter requests a permit for that source, `!n` makes permit `n` busy, `-n`
    /// releases it, and `1s` lets a second pass. Returns the last answer.
    fn last(words: &str) -> String {
        let mut table = PermitTable::new(SHARE);
        let mut now = Instant::now();
        let mut answer = String::new();
        for word in words.split(' ') {
            if let Some(id) = word.strip_prefix('!') {
                table.set_idle(id.parse().unwrap(), false, now);
            } else if let Some(id) = word.strip_prefix('-') {
                table.release(id.parse().unwrap());
            } else if let Some(seconds) = word.strip_suffix('s').filter(|it| !it.is_empty()) {
                now += Duration::from_secs(seconds.parse().unwrap());
            } else {
                answer = match table.acquire(word.to_owned(), now) {
                    Some(Granted { revoked: None, .. }) => "granted".into(),
                    Some(Granted {
                        revoked: Some(id), ..
                    }) => format!("instead of {id}"),
                    None => "refused".into(),
                };
            }
        }
        answer
    }

    #[test]
    fn a_newcomer_replaces_the_oldest_idle_permit_of_the_source_with_the_most() {
        for (words, expected) in [
            ("a a a a b b", "granted"),
            // A source beyond its share replaces its own permit, and only after the protected time.
            ("a a a a a", "refused"),
            ("a a a a 9s a", "refused"),
            ("a a a a 10s a", "instead of 0"),
            ("a a a a 10s !0 a", "instead of 1"),
            ("a a a a !0 !1 !2 !3 10s a", "refused"),
            // All permits are held.
            ("a a a a b b c", "refused"),
            ("b a a a a b 1s c", "instead of 1"),
            ("b a a a a b 1s b", "instead of 1"),
            ("a b c d e f 1s g", "instead of 0"),
            // Busy permits are replaced last, and only by a source that has fewer.
            ("a a a a b b !0 !1 !2 !3 1s c", "instead of 4"),
            ("a a a b b b !0 !1 !2 !3 !4 !5 1s c", "instead of 0"),
            ("a a a b b b !0 !1 !2 !3 !4 !5 1s a", "refused"),
            ("a a a a -0 a", "granted"),
            ("a a a a 10s a -0 -1 a", "granted"),
        ] {
            assert_eq!(last(words), expected, "{words}");
        }
    }

    #[derive(Clone, Debug)]
    enum Step {
        Acquire(u8),
        Release(u64),
        SetIdle(u64, bool),
        Wait(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            6 => (0..12_u8).prop_map(Step::Acquire),
            1 => (0..60_u64).prop_map(Step::Release),
            2 => (0..60_u64, any::<bool>()).prop_map(|(id, is_idle)| Step::SetIdle(id, is_idle)),
            2 => (0..1_500_u64).prop_map(Step::Wait),
        ]
    }

    proptest! {
        #[test]
        fn limits_hold_and_no_source_excludes_another(steps in prop::collection::vec(step(), 1..120)) {
            let mut table = PermitTable::new(SHARE);
            let mut now = Instant::now();
            for step in steps {
                match step {
                    Step::Release(id) => {
                        table.release(id);
                    }
                    Step::SetIdle(id, is_idle) => table.set_idle(id, is_idle, now),
                    Step::Wait(ms) => now += Duration::from_millis(ms),
                    Step::Acquire(source) => {
                        let before = table.held.clone();
                        let counts = table.counts.clone();
                        let is_new = !counts.contains_key(&source);
                        let can_revoke = table.older(SHARE.protected, now).next().is_some();
                        let granted = table.acquire(source, now);
                        // A source without permits gets one, unless all were granted or used a moment ago.
                        prop_assert!(!is_new || granted.is_some() || !can_revoke);
                        if let Some(revoked) = granted.and_then(|granted| granted.revoked) {
                            let revoked = &before[&revoked];
                            prop_assert!(now - revoked.since >= SHARE.protected);
                            // Only a source that has at least as many permits as the newcomer loses one.
                            let own = counts.get(&source).copied().unwrap_or_default();
                            prop_assert!(revoked.is_idle || counts[&revoked.source] > own);
                            let greedier = before.values().any(|held| {
                                held.is_idle
                                    && now - held.since >= SHARE.protected
                                    && counts[&held.source] > counts[&revoked.source]
                            });
                            prop_assert!(!greedier || own >= SHARE.per_source);
                        }
                    }
                }
                prop_assert!(table.held.len() <= SHARE.permits);
                prop_assert!(table.counts.values().all(|count| (1..=SHARE.per_source).contains(count)));
                prop_assert_eq!(table.counts.values().sum::<usize>(), table.held.len());
            }
        }
    }
}
