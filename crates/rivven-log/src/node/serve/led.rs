//! [`Led`]: finds the partition that a client's call addresses, on the node that leads the partition. Also defines the
//! ways in which such a call can fail.

use std::{sync::Arc, time::Duration};

use rivven_cluster::{Lapsed, Lead, transport::Rejection};
use rivven_types::{Explanation, codes, internal::lock};
use tokio::{sync::watch, time::timeout};

use crate::{
    error::Refusal,
    node::{
        backups::restoring,
        state::{Commit, Leading, Node, Replica, Status},
    },
    protocol::Watermark,
    wire::Target,
};

/// A call waits at most this long for this node to be confirmed as the new leader. After the timeout the client
/// retries, possibly at another node.
pub(super) const NEW_LEADER_TIMEOUT: Duration = Duration::from_millis(500);

/// Reason why a client's call has failed.
pub(super) enum Stop {
    /// Final error. The client does not retry.
    Refused(Refusal),
    /// Temporary error. The client retries at whichever node leads the partition then.
    Rejected(Rejection),
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<Explanation> for Stop {
    fn from(error: Explanation) -> Self {
        Self::Rejected(error.into())
    }
}

impl From<Lapsed> for Stop {
    fn from(lapsed: Lapsed) -> Self {
        Self::Rejected(lapsed.into())
    }
}

pub(super) fn respond<T>(result: Result<T, Stop>) -> Result<Result<T, Refusal>, Rejection> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(Stop::Refused(refusal)) => Ok(Err(refusal)),
        Err(Stop::Rejected(rejection)) => Err(rejection),
    }
}

/// Partition that this node leads.
pub(super) struct Led {
    pub(super) replica: Arc<Replica>,
    pub(super) lead: Lead,
    pub(super) status: watch::Receiver<Status>,
}

impl Led {
    /// Finds the partition that a call addresses. Rejects the call while the topic is being restored, so that no client
    /// reads a partly restored topic or appends to it.
    pub(super) fn find(node: &Node, target: &Target) -> Result<Self, Stop> {
        let led = Self::find_any(node, target)?;
        if node.is_restoring(target.topic_id) {
            return Err(restoring(&target.topic).into());
        }
        Ok(led)
    }

    /// Finds the partition that a restore call addresses. Rejects the call unless the topic is being restored.
    pub(super) fn find_restoring(node: &Node, target: &Target) -> Result<Self, Stop> {
        let led = Self::find_any(node, target)?;
        if !node.is_restoring(target.topic_id) {
            let cause = format!("topic `{}` is in use, and takes no saved records", target.topic);
            let error = Explanation::new(codes::TOPIC_NOT_RESTORING, cause);
            return Err(error.with_remedy("restore under another name").into());
        }
        Ok(led)
    }

    fn find_any(node: &Node, target: &Target) -> Result<Self, Stop> {
        let topic = || target.topic.clone();
        let led = node
            .replicas
            .get((target.topic_id, target.partition))
            .and_then(|replica| {
                let state = lock(&replica.state);
                let leading = state.leading.as_ref()?;
                let lead = leading.lead.clone();
                let status = leading.status.subscribe();
                drop(state);
                Some(Self {
                    replica,
                    lead,
                    status,
                })
            });
        match led {
            // The caller's permission was checked for the topic name, so the topic id must belong to that name.
            Some(led) if led.lead.replica().topic.as_str() == target.topic => return Ok(led),
            Some(_) => return Err(Refusal::TopicDeleted { topic: topic() }.into()),
            None => {}
        }
        match node.partitions.assignments().topic(&target.topic) {
            Some(known) if known.id > target.topic_id => Err(Refusal::TopicDeleted { topic: topic() }.into()),
            _ => Err(Lapsed::Superseded.into()),
        }
    }

    /// Checks that this node leads the partition. If the leadership is new and not ready yet, waits up to
    /// `NEW_LEADER_TIMEOUT` for it.
    pub(super) async fn confirm(&self) -> Result<(), Lapsed> {
        match self.lead.check() {
            Err(Lapsed::NotOpen | Lapsed::Unconfirmed) => {
                let ready = timeout(NEW_LEADER_TIMEOUT, self.lead.ready()).await;
                ready.unwrap_or(Err(Lapsed::Unconfirmed)).map(drop)
            }
            checked => checked.map(drop),
        }
    }

    /// Place that gets the next batches that are committed. `None` if the leadership has ended.
    pub(super) fn await_commit(&self) -> Option<Arc<Commit>> {
        self.replica.leading(self.lead.epoch(), Leading::await_commit)
    }

    /// Waits until the high watermark satisfies `is_reached`. Fails if the leadership ends first, or if too few
    /// replicas are in sync.
    pub(super) async fn until(
        &mut self,
        is_reached: impl Fn(Watermark) -> bool,
    ) -> Result<Watermark, Lapsed> {
        let status = self
            .status
            .wait_for(|status| is_reached(status.watermark) || status.are_too_few);
        let watermark = status.await.map_err(|_| Lapsed::Superseded)?.watermark;
        is_reached(watermark)
            .then_some(watermark)
            .ok_or(Lapsed::TooFewInSync)
    }
}
