//! [`Starts`]: where a consumer begins in a partition for which its group has no offset.

use std::collections::BTreeMap;

use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use rivven_cluster::topics::LeaderError;
use rivven_group::{Group, GroupError, PartitionId};
use rivven_log::{LogClient, LogError};

use crate::{ConsumeError, StartAt};

/// Number of topics that are looked up at a time.
const AT_ONCE: usize = 64;

/// The configured start position, and the partitions to which it applies.
///
/// It applies only to partitions that existed when the group first read the topic. A partition that was created later
/// is read from its beginning, because all its records are newer than the group.
#[derive(Debug)]
pub(crate) struct Starts {
    start: StartAt,
    /// For each topic, the highest-numbered partition that existed when the group began to read the topic. The value is
    /// `None` if the topic did not exist then. Partitions with higher numbers are read from their beginning.
    ///
    /// With [`StartAt::Earliest`] the map is empty, because every partition is then read from its beginning anyway.
    last_partitions: BTreeMap<String, Option<PartitionId>>,
}

impl Starts {
    /// Looks up which partitions `topics` have now. The result is correct for a group that is new to these topics. If
    /// the group has read a topic before, `agree_with` replaces the result with the value that the group has stored.
    pub(crate) async fn now(
        logs: &LogClient,
        topics: &[String],
        start: StartAt,
    ) -> Result<Self, ConsumeError> {
        let topics = topics.iter().filter(|_| start != StartAt::Earliest);
        let lookups: Vec<_> = topics.map(|topic| last_partition(logs, topic).boxed()).collect();
        let last_partitions = stream::iter(lookups).buffered(AT_ONCE).try_collect().await?;
        Ok(Self {
            start,
            last_partitions,
        })
    }

    /// Makes all members of `group` agree on which partitions existed when the group began to read each topic. The
    /// first member stores its `last_partitions` in the group. Every later member replaces its own values with the
    /// stored values.
    pub(crate) async fn agree_with(&mut self, group: &Group) -> Result<(), GroupError> {
        let mut agreements = Vec::new();
        for (topic, last) in &mut self.last_partitions {
            let agreement = async move {
                *last = group.begin(topic, *last).await?;
                Ok::<(), GroupError>(())
            };
            agreements.push(agreement.boxed());
        }
        stream::iter(agreements).buffered(AT_ONCE).try_collect().await
    }

    pub(crate) fn of(&self, topic: &str, partition: PartitionId) -> StartAt {
        match self.last_partitions.get(topic) {
            Some(Some(last)) if last.topic == partition.topic && partition.number <= last.number => {
                self.start
            }
            Some(_) | None => StartAt::Earliest,
        }
    }
}

async fn last_partition(
    logs: &LogClient,
    topic: &str,
) -> Result<(String, Option<PartitionId>), ConsumeError> {
    let last = match logs.partitions(topic).await {
        Ok(all) => all
            .last()
            .map(|log| PartitionId::of(log.topic_id(), log.partition())),
        Err(LogError::Leader(LeaderError::UnknownTopic { .. }) | LogError::TopicDeleted { .. }) => None,
        Err(cause) => {
            return Err(ConsumeError::Partition {
                topic: topic.to_owned(),
                partition: 0,
                cause,
            });
        }
    };
    Ok((topic.to_owned(), last))
}
