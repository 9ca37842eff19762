//! Task that runs for each claim (a partition assigned to this consumer). It finds the position at which to start
//! reading, and then waits until the claim is revoked.

use std::{sync::Arc, time::Duration};

use rivven_cluster::Position;
use rivven_group::{Claim, GroupError};
use rivven_log::{LogClient, LogError, PartitionLog};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};

use crate::{ConsumeError, StartAt, checkpoint::Checkpoint, delivery::Key};

/// Pause before a partition is tried again after an error.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Message to the consumer from the task of one assigned partition. `token` identifies the assignment.
#[derive(Debug)]
pub(crate) struct Notice {
    pub(crate) key: Key,
    pub(crate) token: u64,
    pub(crate) news: News,
}

#[derive(Debug)]
pub(crate) enum News {
    Opened {
        log: PartitionLog,
        start: Checkpoint,
        /// Whether `start` is the offset that the group has committed. If `false`, the group has no offset for this
        /// partition, and `start` comes from the consumer's start policy.
        is_stored: bool,
    },
    NotOpened(ConsumeError),
    /// The [`RETRY_PAUSE`] is over.
    ReadAgain,
    Revoked,
}

/// Returns `error` if the program has to see it, or `None` if the consumer handles the error itself. The consumer
/// handles an outage by retrying. A deleted topic is not reported either, because its partitions will be revoked.
pub(crate) fn reported(error: ConsumeError) -> Option<ConsumeError> {
    let passes = match &error {
        ConsumeError::Group(error) => matches!(error, GroupError::Read(rivven_cluster::ReadError::Raft(_))),
        ConsumeError::Partition { cause, .. } => {
            matches!(
                cause,
                LogError::Unavailable(_) | LogError::Leader(_) | LogError::TopicDeleted { .. }
            )
        }
    };
    if passes {
        tracing::warn!(%error, "a consumer tries again");
    }
    (!passes).then_some(error)
}

/// Finds the position at which to start reading the assigned partition, and then waits until the assignment is revoked.
pub(crate) async fn watch(
    claim: Arc<Claim>,
    key: Key,
    (logs, start): (LogClient, StartAt),
    notices: mpsc::Sender<Notice>,
) {
    let token = claim.token();
    let tell = async |news| notices.send(Notice { key, token, news }).await.ok();
    let opening = async {
        loop {
            match open(&claim, key, (&logs, start)).await.map_err(reported) {
                Ok(opened) => break tell(opened).await,
                Err(Some(error)) => tell(News::NotOpened(error)).await?,
                Err(None) => {}
            }
            sleep(RETRY_PAUSE).await;
        }
    };
    tokio::select! {
        biased;
        () = claim.revoked() => {}
        _ = Box::pin(opening) => claim.revoked().await,
    }
    drop(claim);
    tell(News::Revoked).await;
}

async fn open(
    claim: &Claim,
    (id, partition): Key,
    (logs, start): (&LogClient, StartAt),
) -> Result<News, ConsumeError> {
    let topic = claim.topic().unwrap_or_default();
    let failed = |cause| ConsumeError::Partition {
        topic: topic.to_owned(),
        partition,
        cause,
    };
    let log = logs.partition(topic, partition).await.map_err(failed)?;
    if log.topic_id() != id {
        return Err(failed(LogError::TopicDeleted {
            topic: topic.to_owned(),
        }));
    }
    Ok(match claim.offset().await? {
        Some(offset) => News::Opened {
            log,
            start: Checkpoint::from_offset(offset, Instant::now()),
            is_stored: true,
        },
        None => {
            let offset = start.offset_in(&log).await.map_err(failed)?;
            News::Opened {
                log,
                start: Checkpoint::at(Position::new(Position::EMPTY.epoch, offset)),
                is_stored: false,
            }
        }
    })
}
