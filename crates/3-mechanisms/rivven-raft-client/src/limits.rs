//! [`ProposalLimits`]: limits of the proposals that wait for their outcome.

use tokio::sync::{Semaphore, SemaphorePermit};

/// Permits that waiting proposals hold. The first counts against the limit on the number of proposals, and the second
/// against the limit on their total size, unless they are renewals.
type Permits<'a> = (SemaphorePermit<'a>, Option<SemaphorePermit<'a>>);

/// Limits of the number and the bytes of waiting proposals.
#[derive(Debug)]
pub struct ProposalLimits {
    proposals: Semaphore,
    bytes: Semaphore,
    /// [Renewals](crate::StateMachine::is_renewal) are so small that only their number needs a limit.
    renewals: Semaphore,
}

impl Default for ProposalLimits {
    fn default() -> Self {
        Self {
            proposals: Semaphore::new(Self::MAX_COUNT),
            bytes: Semaphore::new(Self::MAX_BYTES),
            renewals: Semaphore::new(Self::MAX_COUNT),
        }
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
        let count = u32::try_from(count).ok()?;
        let bytes = u32::try_from(bytes.max(1)).ok()?;
        let count_permits = self.proposals.try_acquire_many(count).ok()?;
        Some((count_permits, Some(self.bytes.try_acquire_many(bytes).ok()?)))
    }

    /// Permits for `count` renewals; `None` if their limit is reached.
    pub(crate) fn admit_renewals(&self, count: usize) -> Option<Permits<'_>> {
        let count = u32::try_from(count).ok()?;
        Some((self.renewals.try_acquire_many(count).ok()?, None))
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
