//! [`Route`]: finds the node that a handle talks to, and retries calls.

use std::{
    pin::pin,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use rivven_cluster::{
    NodeId, Outcome,
    calls::{Requester, Retry},
    transport::{CallCtx, CallError, Method, Rejection, TaskGroup},
};
use rivven_cluster_runtime::bootstrap::Locate;
use rivven_types::{
    Explain as _, codes,
    internal::{Backoff, lock},
};
use tokio::time::{Instant, sleep};

use super::{
    receipt::Receipt,
    type_check::{Half, TypeCheck},
};
use crate::{
    error::StateError,
    pin::Shapes,
    replica::{OwnReplicas, Replica},
    wire::{Describe, Freshness, Request},
};

/// Error codes with which a node says that it cannot serve the state at present. A handle adds these codes to the
/// errors that the general retry policy for calls retries. They concern only the asked node, which the class of a code
/// does not tell.
const UNAVAILABLE_CODES: &[&str] = &[
    codes::STATE_UNAVAILABLE.as_str(),
    codes::UNKNOWN_METHOD.as_str(),
    codes::NOT_RUNNING.as_str(),
];

/// A call is retried only if at least this much time is left. A shorter attempt would just time out, and its timeout
/// would hide the real cause of the failure.
const MIN_ATTEMPT: Duration = Duration::from_millis(200);

/// A query that the replica of this node has not served goes on to another node only if at least this much time is left.
const MIN_RELAY: Duration = Duration::from_millis(100);

/// Backoff between the checks that a client makes while it waits for an answer. Each check finds out whether the client
/// should switch to another node.
const CHECKS: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(2));

/// Minimum time between two checks whether the client should switch to another node. All waiting calls of a handle
/// share this limit, so that a handle with many watches does not make one check per watch.
const CHECK_AGE: Duration = Duration::from_millis(500);

/// Timeout of one search for a node to talk to.
const LOCATE_TIMEOUT: Duration = Duration::from_secs(5);

/// Kind of a call. The kind decides whether a type check precedes the call, and whether the call may be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Use {
    /// The call may be retried, and needs a type check first. `Half` says whether the types of commands or of queries
    /// are checked.
    Typed(Half),
    /// The call carries JSON, and may be retried.
    Json,
    /// The call carries JSON. It must be executed at most once, so it is not retried after an unknown outcome.
    JsonOnce,
}

/// Result of a call that has succeeded, perhaps after several attempts.
pub(super) struct Called<R> {
    pub(super) response: R,
    /// Whether an earlier attempt has failed with an unknown outcome, and may therefore have been executed as well.
    pub(super) may_have_acted: bool,
}

/// Request that can carry the hashes of the types which its handle has checked.
pub(super) trait WithTypes {
    fn with_types(&self, types: Vec<u64>) -> Self;
}

impl<B: Clone> WithTypes for Request<B> {
    fn with_types(&self, types: Vec<u64>) -> Self {
        Self {
            types,
            ..self.clone()
        }
    }
}

pub(super) struct Route {
    pub(super) name: String,
    requester: Requester,
    /// `None` for a JSON handle, which has no types to check.
    types: Option<TypeCheck>,
    /// Replica of this node, if the handle has exactly its types.
    own_replica: Option<Weak<Replica>>,
    /// Node that a client talks to; 0 for none.
    chosen: AtomicU64,
    /// Time at which the last search for the `chosen` node began.
    chosen_at: Mutex<Instant>,
}

impl Route {
    pub(super) fn new(name: &str, requester: Requester, types: Option<Arc<Shapes>>) -> Self {
        let own_replica = types.as_ref().and_then(|types| {
            let replica = requester.shared::<OwnReplicas>().ok()?.0.get(name)?.upgrade()?;
            replica.has_messages(types).then(|| Arc::downgrade(&replica))
        });
        Self {
            name: name.to_owned(),
            requester,
            types: types.map(TypeCheck::new),
            own_replica,
            chosen: AtomicU64::new(0),
            chosen_at: Mutex::new(Instant::now()),
        }
    }

    pub(super) fn tasks(&self) -> TaskGroup {
        self.requester.tasks()
    }

    pub(super) fn request<B>(&self, body: B) -> Request<B> {
        Request {
            name: self.name.clone(),
            is_relayed: false,
            body,
            types: Vec::new(),
        }
    }

    /// Whether this is the route of a client whose types of `half` have passed their check.
    pub(super) fn is_checked_client(&self, half: Half) -> bool {
        let has_passed = |types: &TypeCheck| types.question(half).is_none();
        self.requester.node_id().is_none() && self.types.as_ref().is_some_and(has_passed)
    }

    /// Request for [`Self::attempt`], which only a replica with checked types accepts.
    pub(super) fn checked_request<B>(&self, half: Half, body: B) -> Request<B> {
        let mut request = self.request(body);
        request.types = self
            .types
            .as_ref()
            .map(|types| types.checked(half))
            .unwrap_or_default();
        request
    }

    /// Asks the replica of this node, without a call. Returns `None` if the query needs [`Self::call`], which retries and
    /// finds other replicas.
    pub(super) async fn query_own(
        &self,
        freshness: Freshness,
        query: &Bytes,
        deadline: Instant,
    ) -> Option<Result<Receipt<Bytes>, StateError>> {
        let replica = self.own_replica.as_ref()?.upgrade();
        let replica = replica.filter(|replica| replica.is_running())?;
        match replica.query_own(freshness, query, deadline).await {
            Ok((index, reply)) => Some(Ok(Receipt {
                index,
                answer: reply.bytes.into(),
            })),
            Err(error) if error.is_transient() && Instant::now() + MIN_RELAY < deadline => None,
            Err(error) => Some(Err(error.not_done())),
        }
    }

    /// Retries a call until it succeeds, fails permanently, or reaches `deadline`. Calls `failed` with the error of
    /// each failed attempt.
    pub(super) async fn call<M, R>(
        &self,
        request: &M::Request,
        usage: Use,
        deadline: Instant,
        failed: impl Fn(&StateError),
    ) -> Result<Called<R>, StateError>
    where
        M: Method<Request: WithTypes, Response = Result<R, StateError>>,
    {
        let typed = match usage {
            Use::Typed(half) => self.types.as_ref().map(|types| (types, half)),
            Use::Json | Use::JsonOnce => None,
        };
        let last_start = deadline.checked_sub(MIN_ATTEMPT).unwrap_or(deadline);
        let mut retry = Retry::until(last_start).also_after(UNAVAILABLE_CODES);
        if usage != Use::JsonOnce {
            retry = retry.idempotent();
        }
        // The retry policy works with `Rejection`s, so a replica's error is converted to one. `answered` keeps the
        // original error of the last attempt, so that the caller gets that error if no retry succeeds.
        let answered = Mutex::new(None);
        let attempt = || async {
            let must_search = self.chosen.load(Ordering::Relaxed) == 0;
            let attempted = match self.check_types(usage, deadline).await {
                Ok(Ok(())) => {
                    let checked = typed.map(|(types, half)| request.with_types(types.checked(half)));
                    self.attempt::<M>(checked.as_ref().unwrap_or(request), deadline)
                        .await
                }
                Ok(Err(error)) => Ok(Err(error)),
                Err(cause) => Err(cause),
            };
            let cause = match attempted {
                Ok(Ok(answer)) => return Ok(Ok(answer)),
                Ok(Err(error)) => {
                    let Some(rejection) = as_rejection(&error) else {
                        return Ok(Err(error));
                    };
                    if let Some((types, half)) = typed.filter(|_| error.is_transient()) {
                        types.doubt(half);
                    }
                    failed(&error);
                    *lock(&answered) = Some(error);
                    CallError::Rejected(rejection)
                }
                // A JSON handle on a node, as the admin API uses it, gets `unknown-method` if the node's program runs
                // no states at all. A retry would get the same error, so fail at once.
                Err(cause)
                    if self.types.is_none()
                        && self.requester.node_id().is_some()
                        && cause.code() == codes::UNKNOWN_METHOD =>
                {
                    let cause = "the program of this node runs no states; ask a node that runs it";
                    return Ok(Err(StateError::new(codes::STATE_UNKNOWN, &self.name, cause)));
                }
                Err(cause) => {
                    failed(&self.explain(&cause));
                    *lock(&answered) = None;
                    cause
                }
            };
            // After a failure, the next attempt searches for a node again. The exception is an attempt that has itself
            // searched, and then ran out of time. On a slow link, the next one would do the same, and so on for ever.
            if !(must_search && Instant::now() >= deadline) {
                self.chosen.store(0, Ordering::Relaxed);
            }
            Err(cause)
        };
        let result = self.requester.retry(&mut retry, attempt).await;
        let result = result.map_err(|error| retry.last_error().cloned().unwrap_or(error));
        let explain = |cause| lock(&answered).take().unwrap_or_else(|| self.explain(&cause));
        let may_have_acted = retry.outcome() == Outcome::Unknown;
        match result.map_err(explain).flatten() {
            Ok(response) => Ok(Called {
                response,
                may_have_acted,
            }),
            Err(error) => Err(error.or_acted(may_have_acted)),
        }
    }

    /// Before the handle's first call and after a refusal, compares the types of the handle with those of the state. If the check fails,
    /// the actual request has not been sent.
    async fn check_types(&self, usage: Use, deadline: Instant) -> Result<Result<(), StateError>, CallError> {
        let (Use::Typed(half), Some(types)) = (usage, &self.types) else {
            return Ok(Ok(()));
        };
        let Some(hash) = types.question(half) else {
            return Ok(Ok(()));
        };
        let request = self.request(Some(hash));
        match Box::pin(self.attempt::<Describe>(&request, deadline)).await {
            Ok(Ok(theirs)) => Ok(types.judge(&self.name, half, theirs.as_ref())),
            Ok(Err(error)) => Ok(Err(error.not_done())),
            Err(error) => Err(without_effect(error)),
        }
    }

    /// Makes a call once.
    pub(super) async fn attempt<M: Method>(
        &self,
        request: &M::Request,
        deadline: Instant,
    ) -> Result<M::Response, CallError> {
        let ctx = CallCtx::until(deadline);
        if let Some(me) = self.requester.node_id() {
            return self.requester.call::<M>(me, request, ctx).await;
        }
        let node = match self.chosen.load(Ordering::Relaxed) {
            0 => self.locate(ctx).await?,
            node => node,
        };
        let replaced = async {
            let mut checks = CHECKS;
            loop {
                sleep(checks.advance()).await;
                let is_due = lock(&self.chosen_at).elapsed() >= CHECK_AGE;
                if self.chosen.load(Ordering::Relaxed) != node
                    || (is_due && self.locate(ctx).await.is_ok_and(|now| now != node))
                {
                    let cause = "it does not answer".to_owned();
                    return CallError::MaybeExecuted { node, cause };
                }
            }
        };
        tokio::select! {
            biased;
            answer = pin!(self.requester.call::<M>(node, request, ctx)) => answer,
            error = replaced => Err(error),
        }
    }

    /// Chooses the node that a client talks to. An error always has the outcome `NotDone`, because the caller's actual
    /// request has not been sent yet.
    async fn locate(&self, ctx: CallCtx) -> Result<NodeId, CallError> {
        *lock(&self.chosen_at) = Instant::now();
        // `call_any` keeps searching for a node even after the client has shut down. Limit the search to
        // `LOCATE_TIMEOUT`, so that the caller's retry loop gets a chance to notice the shutdown.
        let ctx = CallCtx::until(ctx.deadline.min(Instant::now() + LOCATE_TIMEOUT));
        let located = self.requester.call_any::<Locate>(&(), ctx).await;
        let node = located.map_err(without_effect)?;
        self.chosen.store(node, Ordering::Relaxed);
        Ok(node)
    }

    fn explain(&self, error: &CallError) -> StateError {
        let is_unavailable =
            error.code() == codes::SHUTTING_DOWN || UNAVAILABLE_CODES.contains(&error.code());
        match error {
            CallError::NotSent { cause } if self.requester.node_id().is_some() => {
                StateError::new(codes::NOT_RUNNING, &self.name, cause).with_source(error.clone())
            }
            // The node has refused this caller or this request, for example with the code `request-quota`.
            CallError::Rejected(rejection) if error.outcome() == Outcome::NotDone && !is_unavailable => {
                StateError::new(rejection.code(), &self.name, &rejection.message).with_source(error.clone())
            }
            _ => StateError::of_call(&self.name, error),
        }
    }
}

/// Converts the error of a preparatory call into one that says "not done", since the actual request was never sent.
fn without_effect(error: CallError) -> CallError {
    match error.outcome() {
        Outcome::NotDone => error,
        Outcome::Unknown => CallError::Unreachable {
            node: 0,
            cause: error.to_string(),
        },
    }
}

/// Converts the error of a replica into a `Rejection`, which is the type that the retry policy works with. Returns
/// `None` for a permanent error after which the request may have been executed, because no `Rejection` expresses that
/// case.
fn as_rejection(error: &StateError) -> Option<Rejection> {
    match error.may_have_acted() {
        true => error.is_transient().then(|| Rejection::maybe_executed(error)),
        false => Some(error.explain().into()),
    }
}
