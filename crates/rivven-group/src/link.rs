//! [`Link`]: routes requests from a client or a node to the coordinator.

use std::{convert::Infallible, sync::Mutex, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use rivven_cluster::{
    Consistency, Kv, NodeId,
    calls::{Requester, Retry},
    identity::Rights,
    transport::{CallCtx, CallError, Lifecycle, TaskGroup},
};
use rivven_types::{codes, internal::lock};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until},
};

use crate::{
    error::GroupError,
    record::HEAD,
    wire::{Answer, Heartbeat, Request},
};

/// Most attempts of one request that are in flight.
const MAX_ATTEMPTS: usize = 8;

/// Error codes that cause a quick retry through another node, in addition to the codes that every call retries.
/// They concern only the asked node, which the class of a code does not tell.
const TEMPORARY_CODES: &[&str] = &[codes::NO_COORDINATOR.as_str(), codes::UNKNOWN_METHOD.as_str()];

/// Pause between two reads that probe a node.
const PROBE_PAUSE: Duration = Duration::from_secs(1);

/// Timeout of a read that probes a node. It is long, so that workers continue if all nodes are slow.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Link {
    requester: Requester,
    pub(crate) kv: Kv,
    /// Caller for which a node acts.
    pub(crate) rights: Rights,
    route: Mutex<Route>,
}

/// Nodes that the last reply has named.
#[derive(Debug, Default)]
struct Route {
    coordinator: Option<NodeId>,
    nodes: Vec<NodeId>,
}

impl Link {
    pub(crate) fn new(requester: Requester) -> Self {
        Self {
            kv: requester.kv(),
            requester,
            rights: Rights::MEMBER,
            route: Mutex::default(),
        }
    }

    pub(crate) fn on_behalf_of(&self, rights: Rights) -> Self {
        Self {
            kv: self.kv.on_behalf_of(rights.clone()),
            rights,
            ..Self::new(self.requester.clone())
        }
    }

    pub(crate) fn lifecycle(&self) -> Lifecycle {
        self.requester.lifecycle()
    }

    /// New task group for the task of a worker.
    pub(crate) fn tasks(&self) -> TaskGroup {
        self.requester.tasks()
    }

    /// Keeps `can_read` up to date, if this link belongs to a node.
    ///
    /// A node with a hung disk still sends heartbeats, but its workers can neither read nor commit offsets. A client
    /// needs no such check, because it switches to another node.
    pub(crate) async fn probe(&self, can_read: &watch::Sender<bool>) -> Infallible {
        if self.requester.node_id().is_none() {
            std::future::pending::<()>().await;
        }
        let kv = self.kv.clone().with_timeout(PROBE_TIMEOUT);
        loop {
            sleep(PROBE_PAUSE).await;
            can_read.send_replace(kv.get(HEAD, Consistency::Linearizable).await.is_ok());
        }
    }

    /// Sends `request` until it is answered or `timeout` is over.
    ///
    /// An attempt that is `hedge_delay` late stays open while the next goes through another node. So a silent coordinator,
    /// a cut link and a slow line each cost only that long.
    pub(crate) async fn send(
        &self,
        request: &Request,
        hedge_delay: Duration,
        timeout: Duration,
    ) -> Result<Answer, GroupError> {
        request.check()?;
        let prompt = request.prompt();
        let mut next_request = request;
        let mut due = Instant::now();
        let deadline = Instant::now() + timeout;
        let mut attempts = FuturesUnordered::new();
        let mut count = 0;
        let mut retry = Retry::until(deadline)
            .idempotent()
            .also_after(TEMPORARY_CODES)
            .longest_pause(hedge_delay);
        let mut cause = format!("no answer within {timeout:?}");
        loop {
            tokio::select! {
                biased;
                Some(result) = attempts.next() => match result {
                    Ok(answer) => return Ok(answer),
                    Err(CallError::Deadline) => {}
                    Err(error) => {
                        // An error that earns no quick retry counts like a missing answer: the next node is tried when
                        // it is due.
                        if let Some(pause) = retry.pause_after(&error) {
                            due = due.min(Instant::now() + pause);
                        }
                        cause = retriable(error)?;
                    }
                },
                () = sleep_until(deadline) => return Err(GroupError::NoCoordinator { cause }),
                () = until(due), if attempts.len() < MAX_ATTEMPTS => {
                    due = Instant::now() + next_request.wait + hedge_delay;
                    attempts.push(self.attempt(count, next_request, deadline).boxed());
                    (next_request, count) = (&prompt, count + 1);
                }
            }
        }
    }

    async fn attempt(
        &self,
        number: usize,
        request: &Request,
        deadline: Instant,
    ) -> Result<Answer, CallError> {
        let ctx = CallCtx::until(deadline);
        let reply = match self.choose(number) {
            Some(to) => self.requester.call::<Heartbeat>(to, request, ctx).await?,
            None => self.requester.call_any::<Heartbeat>(request, ctx).await?,
        };
        *lock(&self.route) = Route {
            coordinator: Some(reply.coordinator),
            nodes: reply.nodes,
        };
        let answer = reply.exact.unwrap_or(reply.answer);
        if let Answer::Assigned(assignment) = &answer {
            self.requester.note_lease(assignment.session);
        }
        Ok(answer)
    }

    /// Node for attempt `number`. Attempts cycle through the last known coordinator, the nearest node, and the other
    /// nodes. `None` means the nearest node: this node itself, or any node that a client reaches.
    fn choose(&self, number: usize) -> Option<NodeId> {
        let route = lock(&self.route);
        let coordinator = route.coordinator?;
        let others = route.nodes.iter().filter(|node| **node != coordinator);
        let order: Vec<_> = [Some(coordinator), None]
            .into_iter()
            .chain(others.copied().map(Some))
            .collect();
        *order.get(number % order.len())?
    }
}

/// Waits until `time`. A timer would round a time that has come up to the next millisecond.
async fn until(time: Instant) {
    if Instant::now() < time {
        sleep_until(time).await;
    }
}

/// Returns the message of an error that is worth a retry, and converts a permanent error to a [`GroupError`].
fn retriable(error: CallError) -> Result<String, GroupError> {
    let cause = match &error {
        CallError::Rejected(rejection) => rejection.message.clone(),
        error => error.to_string(),
    };
    match codes::find(error.code()) {
        Some(codes::GROUP_NOT_ALLOWED | codes::CERTIFICATE_REVOKED) => Err(GroupError::NotAllowed { cause }),
        Some(codes::INVALID_GROUP_REQUEST) => Err(GroupError::Invalid { cause }),
        _ => Ok(cause),
    }
}
