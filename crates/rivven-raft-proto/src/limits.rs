//! [`ProposalLimits`]: limits of the proposals that wait for their outcome.

use tokio::sync::{Semaphore, SemaphorePermit};

/// Permits that waiting proposals hold. The first counts against the limit on the number of proposals, and the second
/// against the limit on their total size.
type Permits<'a> = (SemaphorePermit<'a>, Option<SemaphorePermit<'a>>);

/// Limits of the number and the bytes of waiting proposals.
#[derive(Debug)]
pub struct ProposalLimits {
    proposals: Semaphore,
    bytes: Semaphore,
    /// Renewals are so small that only their number needs a limit.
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

    /// Permits for the proposals of `size`; `None` if a limit is reached.
    pub fn admit(&self, size: ProposalsSize) -> Option<Permits<'_>> {
        let count = u32::try_from(size.count).ok()?;
        if size.are_renewals {
            return Some((self.renewals.try_acquire_many(count).ok()?, None));
        }
        let bytes = u32::try_from(size.bytes.max(1)).ok()?;
        let count_permits = self.proposals.try_acquire_many(count).ok()?;
        Some((count_permits, Some(self.bytes.try_acquire_many(bytes).ok()?)))
    }
}

/// Size of some proposals that are admitted together.
#[derive(Clone, Copy, Debug)]
pub struct ProposalsSize {
    /// Number of the proposals.
    pub count: usize,
    /// Total size of their commands in bytes.
    pub bytes: usize,
    /// Whether all are [renewals](crate::StateMachine::is_renewal), which count against limits of their own.
    pub are_renewals: bool,
}
