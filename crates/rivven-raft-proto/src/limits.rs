//! [`ProposalLimits`]: limits of the proposals that wait for their outcome.

use tokio::sync::{Semaphore, SemaphorePermit};

/// Permits that waiting proposals hold. The first counts against the limit on the number of proposals, and the second
/// against the limit on their total size.
type Permits<'a> = (SemaphorePermit<'a>, SemaphorePermit<'a>);

/// Limits of the number and the bytes of waiting proposals.
#[derive(Debug)]
pub struct ProposalLimits {
    proposals: Semaphore,
    bytes: Semaphore,
}

impl Default for ProposalLimits {
    fn default() -> Self {
        Self {
            proposals: Semaphore::new(Self::MAX_COUNT),
            bytes: Semaphore::new(Self::MAX_BYTES),
        }
    }
}

impl ProposalLimits {
    /// Maximum number of proposals that wait for their outcome at one time. More are refused as overloaded.
    pub const MAX_COUNT: usize = 65_536;

    /// Maximum total size, in bytes, of all proposals that are waiting for their outcome.
    pub const MAX_BYTES: usize = 64 << 20;

    /// Permits for `count` proposals of `bytes` in total; `None` if a limit is reached.
    pub fn admit(&self, count: usize, bytes: usize) -> Option<Permits<'_>> {
        let count = u32::try_from(count).ok()?;
        let bytes = u32::try_from(bytes.max(1)).ok()?;
        let count_permits = self.proposals.try_acquire_many(count).ok()?;
        Some((count_permits, self.bytes.try_acquire_many(bytes).ok()?))
    }
}
