//! Simulates the passing of time for the test that explores all reachable states. That test keeps `now` constant, and
//! moves the deadlines earlier instead.

use std::time::Duration;

use tokio::time::Instant;

use super::Coordinator;

impl Coordinator {
    /// Moves all deadlines back, as if `elapsed` had passed.
    ///
    /// Deadlines that have passed or are unused are set to `now`, so that two states with the same behaviour compare as
    /// equal.
    pub(crate) fn rewind(&mut self, now: Instant, elapsed: Duration) {
        let rewound = |deadline: Instant| (deadline - elapsed).max(now);
        self.next_expiry = self.next_expiry.map(rewound);
        for group in self.groups.values_mut() {
            for member in group.members.values_mut() {
                member.expires = rewound(member.expires);
                member.revoke_by = match member.record.revoking.is_empty() {
                    true => now,
                    false => rewound(member.revoke_by),
                };
            }
        }
    }
}
