//! Calls to the leader of a partition, which are repeated until one serves them.

use std::time::Duration;

use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_cluster::{
    NodeId, Outcome, TopicId,
    calls::{Requester, Retry},
    transport::{CallCtx, CallError, Method},
};
use rivven_types::codes;
use tokio::time::Instant;

use crate::{LogError, error::Refusal, protocol::PRODUCER_EXPIRY, wire::Target};

/// Longest timeout or wait.
pub(super) const LONGEST_TIME: Duration = Duration::from_hours(24);

// A partition must remember a producer for as long as the producer can repeat a batch.
const _: () = assert!(2 * LONGEST_TIME.as_millis() <= PRODUCER_EXPIRY.as_millis());

/// Codes after which a call is repeated, besides those of every call. Their class cannot decide that: it says what a user may
/// try later, and these end by themselves within a timeout.
const TEMPORARY_CODES: &[&str] = &[
    codes::TOO_FEW_IN_SYNC.as_str(),
    codes::APPEND_QUOTA.as_str(),
    codes::UNKNOWN_METHOD.as_str(),
    // A leader may not know the last change of the topic's settings yet.
    codes::TOPIC_RESTORING.as_str(),
    codes::TOPIC_NOT_RESTORING.as_str(),
];

/// Time for which a node without the method may still be starting.
const START_GRACE: Duration = Duration::from_secs(2);

/// Time for which the answer of a replaced leader is still awaited. Every call of the log is safe to repeat.
const REPLACED_GRACE: Duration = Duration::from_millis(100);

/// Number of partitions of the topic `id`, as far as this process knows.
pub(super) async fn partition_count(
    requester: &Requester,
    topic: &str,
    id: TopicId,
) -> Result<u32, LogError> {
    match requester.partition_count(topic, id).await? {
        0 => Err(LogError::TopicDeleted {
            topic: topic.to_owned(),
        }),
        count => Ok(count),
    }
}

/// Partition, and the way to its leader.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) requester: Requester,
    pub(super) target: Target,
    pub(super) timeout: Duration,
}

/// Failure of a call after all attempts.
pub(super) struct Failed {
    pub(super) error: LogError,
    /// Whether a leader may have acted on one of the attempts.
    pub(super) is_unknown: bool,
}

impl Failed {
    /// Error of an append.
    pub(super) fn into_error(self) -> LogError {
        // Released programs match on `Unknown` for every append that may be stored.
        if matches!(self.error, LogError::ProducerForgotten) {
            let cause = "an attempt got no answer, and the partition has forgotten producers since".into();
            return LogError::Unknown { cause };
        }
        match self.is_unknown && self.error.outcome() != Outcome::Unknown {
            true => LogError::Unknown {
                cause: self.error.to_string(),
            },
            false => self.error,
        }
    }

    /// Error of a deletion. A leader's refusal holds for the earlier attempts too, because they had the same request.
    pub(super) fn into_deletion_error(self) -> LogError {
        match self.error {
            LogError::Unavailable(_) => self.into_error(),
            error => error,
        }
    }
}

impl Link {
    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    /// Leader of the partition, as far as this process knows.
    pub(super) async fn leader(&self) -> Option<NodeId> {
        let leader = self
            .requester
            .leader_of(&self.target.topic, self.target.partition);
        Some(leader.await.ok()?.node)
    }

    /// Calls the leader until it gives a final answer, or the deadline has passed.
    pub(super) async fn call<M, T>(&self, request: &M::Request, deadline: Instant) -> Result<T, Failed>
    where
        M: Method<Response = Result<T, Refusal>>,
    {
        self.repeat(deadline, || {
            self.call_once::<M>(request, CallCtx::until(deadline)).boxed()
        })
        .await
    }

    /// Like [`Self::call`], with a request of its own for each attempt.
    pub(super) async fn repeat<'a, T>(
        &self,
        deadline: Instant,
        call: impl Fn() -> BoxFuture<'a, Result<Result<T, Refusal>, CallError>>,
    ) -> Result<T, Failed> {
        // Records are never decoded into types of the program, and producers outlast a restart of all nodes.
        let mut retry = Retry::until(deadline)
            .idempotent()
            .despite_lost_nodes()
            .also_after(TEMPORARY_CODES);
        let started_by = Instant::now() + START_GRACE;
        let attempt = || {
            call().map(move |answer| match answer {
                Ok(answer) => Ok(answer.map_err(LogError::from)),
                Err(error) if error.code() == codes::UNKNOWN_METHOD && Instant::now() >= started_by => {
                    Ok(Err(LogError::NotStored))
                }
                Err(error) => Err(error),
            })
        };
        let result = self.requester.retry(&mut retry, attempt).await;
        let result = result.map_err(|error| retry.last_error().cloned().unwrap_or(error));
        let result = result.unwrap_or_else(|error| Err(self.explain(error)));
        result.map_err(|error| Failed {
            error,
            is_unknown: retry.outcome() == Outcome::Unknown,
        })
    }

    pub(super) async fn call_once<M: Method>(
        &self,
        request: &M::Request,
        ctx: CallCtx,
    ) -> Result<M::Response, CallError> {
        let Target { topic, partition, .. } = &self.target;
        self.requester
            .call_leader_with_grace::<M>(topic, *partition, request, ctx, REPLACED_GRACE)
            .await
    }

    fn explain(&self, error: CallError) -> LogError {
        match codes::find(error.code()) {
            Some(codes::UNKNOWN_TOPIC) => LogError::TopicDeleted {
                topic: self.target.topic.clone(),
            },
            Some(codes::UNKNOWN_METHOD) => LogError::NotStored,
            _ => error.into(),
        }
    }
}

pub(super) fn stopped() -> CallError {
    CallError::NotSent {
        cause: "this node has stopped".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deletion_without_an_answer_has_the_outcome_of_all_its_attempts() {
        for (last, is_unknown, outcome) in [
            (CallError::Deadline, true, Outcome::Unknown),
            (stopped(), true, Outcome::Unknown),
            (stopped(), false, Outcome::NotDone),
        ] {
            let error = last.into();
            assert_eq!(
                Failed { error, is_unknown }.into_deletion_error().outcome(),
                outcome
            );
        }
    }
}
