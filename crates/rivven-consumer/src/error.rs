//! [`ConsumeError`].

use rivven_group::GroupError;
use rivven_log::LogError;
use rivven_types::explain;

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
    Partition {
        /// Name of the topic.
        topic: String,
        /// Number of the partition.
        partition: u32,
        /// Error of the read.
        cause: LogError,
    },
}

explain! {
    impl ConsumeError -> &str {
        Self::Group(error) => from(error),
        Self::Partition { topic, partition, cause } => from(cause, "cannot read {topic}/{partition}: "),
    }
}
