//! [`Route`]: finds the node that a handle talks to, and repeats calls.

use std::{
    pin::pin,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use rivven_cluster::{
    NodeId, Outcome,
    calls::{Requester, Retry},
    transport::{CallCtx, CallError, Method, Rejection, TaskGroup},
};
use rivven_cluster_runtime::bootstrap::Locate;
use rivven_transport_rpc::internal::lock;
use rivven_types::internal::Backoff;
use tokio::time::{Instant, sleep};

use super::type_check::{Half, TypeCheck};
use crate::{
    error::{StateError, StateErrorKind},
    wire::{Describe, Request},
};

/// Codes with which a node says that it cannot serve the state at present. A call is repeated after them, in addition to
/// the codes after which every call is.
const UNAVAILABLE_CODES: &[&str] = &["state-unavailable", "unknown-method", "not-running"];

/// Minimum time left for a further attempt. A shorter one would end at the deadline, and hide the cause of the failure.
const MIN_ATTEMPT: Duration = Duration::from_millis(200);

/// Pauses after which a client that waits for an answer checks whether its node still is the one to ask.
const CHECKS: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(2));

/// Time for which one such check holds for all calls of a handle, such as many watches.
const CHECK_AGE: Duration = Duration::from_millis(500);

/// Time limit for one search of a node.
const LOCATE_TIMEOUT: Duration = Duration::from_secs(5);

/// Kind of a call, which decides what precedes it and whether it is repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Use {
    /// It needs these types of the handle, and may be repeated.
    Typed(Half),
    /// It has JSON, and may be repeated.
    Json,
    /// It has JSON, and must be executed at most once.
    JsonOnce,
}

/// Result of a call that has succeeded, perhaps after several attempts.
pub(super) struct Called<R> {
    pub(super) response: R,
    /// Whether an earlier attempt may have had an effect too.
    pub(super) may_have_acted: bool,
}

pub(super) struct Route {
    pub(super) name: String,
    requester: Requester,
    /// `None` for JSON.
    types: Option<TypeCheck>,
    /// Node that a client talks to; 0 for none.
    chosen: AtomicU64,
    /// Start of the last search for that node.
    chosen_at: Mutex<Instant>,
}

impl Route {
    pub(super) fn new(name: &str, requester: Requester, types: Option<TypeCheck>) -> Self {
        Self {
            name: name.to_owned(),
            requester,
            types,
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
        }
    }

    /// Repeats a call until it succeeds, fails for good, or its time is up; `failed` learns of each failure.
    pub(super) async fn call<M, R>(
        &self,
        request: &M::Request,
        usage: Use,
        deadline: Instant,
        failed: impl Fn(&StateError),
    ) -> Result<Called<R>, StateError>
    where
        M: Method<Response = Result<R, StateError>>,
    {
        let last_start = deadline.checked_sub(MIN_ATTEMPT).unwrap_or(deadline);
        let mut retry = Retry::until(last_start).also_after(UNAVAILABLE_CODES);
        if usage != Use::JsonOnce {
            retry = retry.idempotent();
        }
        // Error with which a replica has answered the last attempt. The policy sees it as a rejection.
        let answered = Mutex::new(None);
        let attempt = || async {
            let attempted = match self.check_types(usage, deadline).await {
                Ok(Ok(())) => self.attempt::<M>(request, deadline).await,
                Ok(Err(error)) => Ok(Err(error)),
                Err(cause) => Err(cause),
            };
            let cause = match attempted {
                Ok(Ok(answer)) => return Ok(Ok(answer)),
                Ok(Err(error)) => {
                    let Some(rejection) = as_rejection(&error) else {
                        return Ok(Err(error));
                    };
                    failed(&error);
                    *lock(&answered) = Some(error);
                    CallError::Rejected(rejection)
                }
                // A node of the admin API may have a program without states, and waiting does not change that.
                Err(cause)
                    if self.types.is_none()
                        && self.requester.node_id().is_some()
                        && cause.code() == "unknown-method" =>
                {
                    let cause = "the program of this node runs no states; ask a node that runs it";
                    return Ok(Err(StateError::new(
                        StateErrorKind::UnknownState,
                        &self.name,
                        cause,
                    )));
                }
                Err(cause) => {
                    failed(&self.explain(&cause));
                    *lock(&answered) = None;
                    cause
                }
            };
            // The next attempt looks for a node again.
            self.chosen.store(0, Ordering::Relaxed);
            Err(cause)
        };
        let result = self.requester.retry(&mut retry, attempt).await;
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

    /// Compares the types of the handle with those of the state, before its first call. A failure has no effect.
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
            Err(error) if error.code() == "unknown-method" => {
                types.skip();
                Ok(Ok(()))
            }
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

    /// Chooses the node that a client talks to. A failure has no effect.
    async fn locate(&self, ctx: CallCtx) -> Result<NodeId, CallError> {
        *lock(&self.chosen_at) = Instant::now();
        // The search does not notice that its client has shut down. The limit returns control to the retry, which does.
        let ctx = CallCtx::until(ctx.deadline.min(Instant::now() + LOCATE_TIMEOUT));
        let located = self.requester.call_any::<Locate>(&(), ctx).await;
        let node = located.map_err(without_effect)?;
        self.chosen.store(node, Ordering::Relaxed);
        Ok(node)
    }

    fn explain(&self, error: &CallError) -> StateError {
        let is_unavailable = error.code() == "shutting-down" || UNAVAILABLE_CODES.contains(&error.code());
        match error {
            CallError::NotSent { cause } if self.requester.node_id().is_some() => {
                StateError::new(StateErrorKind::NotRunning, &self.name, cause).with_source(error.clone())
            }
            // The node has refused this caller or this request, as with `request-quota`.
            CallError::Rejected(rejection) if error.outcome() == Outcome::NotDone && !is_unavailable => {
                let kind = StateErrorKind::of_code(&rejection.code);
                StateError::new(kind, &self.name, &rejection.message).with_source(error.clone())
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

/// Error of a replica as the retry policy judges it. `None` if it is final although its outcome is unknown, which a
/// rejection cannot express.
fn as_rejection(error: &StateError) -> Option<Rejection> {
    match error.may_have_acted() {
        true => error.is_transient().then(|| Rejection::maybe_executed(error)),
        false => Some(Rejection::new(error.code(), error.to_string())),
    }
}
