//! [`ProposalLimits`]: limits of the proposals that wait for their outcome.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Permits that waiting proposals hold. The first counts against the limit on the number of proposals, and the second
/// against the limit on their total size, unless they are renewals.
type Permits<'a> = (Permit<'a>, Option<Permit<'a>>);

/// Limits of the number and the bytes of waiting proposals. Nobody waits for room, so counters suffice.
#[derive(Debug, Default)]
pub struct ProposalLimits {
    proposals: AtomicUsize,
    bytes: AtomicUsize,
    /// [Renewals](crate::StateMachine::is_renewal) are so small that only their number needs a limit.
    renewals: AtomicUsize,
}

/// Amount that counts against a limit until this is dropped.
#[derive(Debug)]
pub struct Permit<'a> {
    used: &'a AtomicUsize,
    amount: usize,
}

impl<'a> Permit<'a> {
    fn take(used: &'a AtomicUsize, amount: usize, limit: usize) -> Option<Self> {
        let add = |used: usize| used.checked_add(amount).filter(|sum| *sum <= limit);
        used.try_update(Relaxed, Relaxed, add).ok()?;
        Some(Self { used, amount })
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.used.fetch_sub(self.amount, Relaxed);
    }
}

impl ProposalLimits {
    /// Maximum number of proposals that wait for their outcome at one time. More are refused as overloaded.
    pub const MAX_COUNT: usize = 65_536;

    /// Maximum total size, in bytes, of all proposals that are waiting for their outcome.
    pub const MAX_BYTES: usize = 64 << 20;

    /// Size limit in bytes of a command that counts as a renewal.
    pub const MAX_RENEWAL_BYTES: usize = 64;

    /// Permits for `count` proposals of `bytes` in total; `None` if a limit is reached.
    pub fn admit(&self, count: usize, bytes: usize) -> Option<Permits<'_>> {
        let count = Permit::take(&self.proposals, count, Self::MAX_COUNT)?;
        let bytes = Permit::take(&self.bytes, bytes.max(1), Self::MAX_BYTES)?;
        Some((count, Some(bytes)))
    }

    /// Permits for `count` renewals; `None` if their limit is reached.
    pub(crate) fn admit_renewals(&self, count: usize) -> Option<Permits<'_>> {
        Some((Permit::take(&self.renewals, count, Self::MAX_COUNT)?, None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reaches the limit "waiting renewals, counted apart from other proposals".
    #[test]
    fn renewals_have_room_beside_any_number_of_other_proposals_and_a_limit_of_their_own() {
        let limits = ProposalLimits::default();
        let _others = limits.admit(ProposalLimits::MAX_COUNT, 0).unwrap();
        assert!(limits.admit(1, 0).is_none());
        let _renewals = limits.admit_renewals(ProposalLimits::MAX_COUNT).unwrap();
        assert!(limits.admit_renewals(1).is_none());
    }
}
