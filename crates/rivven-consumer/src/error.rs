//! [`ConsumeError`].

use rivven_group::GroupError;
use rivven_log::LogError;

/// Failure of a [`Consumer`](crate::Consumer). An outage of the cluster is not an error: the consumer waits until the
/// outage ends.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConsumeError {
    /// The consumer cannot join its group, or has stopped permanently, or its commits have been failing for 30 s.
    #[error(transparent)]
    Group(#[from] GroupError),
    /// A partition cannot be read. The consumer continues with the other partitions, and retries this partition after a
    /// second.
    #[error("cannot read {topic}/{partition}: {cause}")]
    Partition {
        /// Name of the topic.
        topic: String,
        /// Number of the partition.
        partition: u32,
        /// Error of the read.
        cause: LogError,
    },
}

impl ConsumeError {
    /// Stable code in kebab case, listed in `docs/errors.md`.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::Group(error) => error.code(),
            Self::Partition { cause, .. } => cause.code(),
        }
    }
}
