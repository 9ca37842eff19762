//! [`ProgramCalls`]: runs the handlers of a program's own methods as work of the node's [`Lifecycle`].

mod abandoned;
pub(crate) mod outcomes;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, resume_unwind},
    pin::Pin,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll},
    thread,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_types::{codes, internal::lock};
use tokio::{
    runtime::Handle,
    time::{Instant, timeout},
};

use self::{
    abandoned::{Abandoned, Shares},
    outcomes::{HandlerReport, Outcomes},
};
use crate::{
    Caller, Lifecycle, MAX_CALL_TIME, Rejection, TaskGroup, Work,
    call::{chain::CallChain, limits::Load},
    identity::Role,
    task::{lifecycle::Intake, supervisor::panic_text},
};

/// A handler that runs to its end counts as failing if its caller gives up after at least this time.
const HUNG_AFTER: Duration = Duration::from_secs(5);

pub(super) type Answer = BoxFuture<'static, Result<Bytes, Rejection>>;

/// Refusal by a guard of the library, or else the result of the handler behind that guard.
pub(super) type Guarded<T> = Result<Result<T, Rejection>, Rejection>;

/// State that the calls of all methods of a program share.
#[derive(Default)]
pub(super) struct ProgramCalls {
    pub(super) lifecycle: Lifecycle,
    /// Tasks of the node, on which abandoned handlers run on. Without a node, they run on the current runtime.
    pub(super) tasks: OnceLock<TaskGroup>,
    abandoned: Abandoned,
    /// Number of the running handlers.
    running: AtomicUsize,
    /// Bytes of their requests.
    running_bytes: AtomicUsize,
    outcomes: Mutex<BTreeMap<&'static str, Arc<Outcomes>>>,
}

impl ProgramCalls {
    /// Prepares the calls of the method `name`. All handlers with that name share their counts.
    pub(super) fn method(self: &Arc<Self>, name: &'static str, runs_to_end: bool) -> Arc<ProgramMethod> {
        let mut all = lock(&self.outcomes);
        let outcomes = all.entry(name).or_insert_with(|| Arc::new(Outcomes::new(name)));
        Arc::new(ProgramMethod {
            name,
            runs_to_end,
            calls: Arc::clone(self),
            outcomes: Arc::clone(outcomes),
        })
    }

    pub(super) fn load(&self) -> Load {
        let calls = self.running.load(Ordering::Relaxed);
        Load::new(calls, self.running_bytes.load(Ordering::Relaxed))
    }

    pub(super) fn reports(&self) -> Vec<HandlerReport> {
        let all = lock(&self.outcomes);
        all.iter().map(|(name, outcomes)| outcomes.report(name)).collect()
    }
}

/// One method of a program.
pub(super) struct ProgramMethod {
    name: &'static str,
    runs_to_end: bool,
    calls: Arc<ProgramCalls>,
    outcomes: Arc<Outcomes>,
}

impl ProgramMethod {
    /// Admits a call whose request has `len` bytes. A long poll gets no [`Work`], because a node does not wait for it.
    pub(super) fn admit(
        self: Arc<Self>,
        caller: &Caller,
        len: usize,
        is_long_poll: bool,
    ) -> Result<AdmittedCall, Rejection> {
        let kind = match caller.role {
            Some(Role::Node) => Intake::CallsOfNodes,
            _ => Intake::CallsOfClients,
        };
        let work = self
            .calls
            .lifecycle
            .admit(kind, self.name.into())
            .ok_or_else(|| {
                let cause = "this node is drained or shuts down, and takes no new calls";
                let remedy = "call another one";
                Rejection::new(codes::SHUTTING_DOWN, cause).with_remedy(remedy)
            })?;
        let chain = CallChain::current();
        let shares = self.runs_to_end.then(|| Shares::of(self.name, caller, chain.key));
        if let Some(refusal) = shares.and_then(|shares| self.calls.abandoned.refuse(shares)) {
            return Err(refusal);
        }
        Ok(AdmittedCall {
            running: Running::begin(self, len),
            work: (!is_long_poll).then_some(work),
            chain,
            shares,
        })
    }
}

/// Call that nothing refuses any more.
pub(super) struct AdmittedCall {
    running: Running,
    work: Option<Work>,
    chain: CallChain,
    /// `Some` if the handler runs to its end.
    shares: Option<Shares>,
}

impl AdmittedCall {
    /// Runs `handler` until it ends, or until a shutdown cuts it.
    pub(super) async fn run(self, handler: BoxFuture<'static, Guarded<Bytes>>) -> Result<Bytes, Rejection> {
        let Some(shares) = self.shares else {
            return until_cut(self.running, self.work, handler).await;
        };
        RunsToEnd {
            method: Arc::clone(&self.running.method),
            began: self.work.is_some().then(Instant::now),
            chain: self.chain,
            shares,
            handler: Some(until_cut(self.running, self.work, handler).boxed()),
        }
        .await
    }
}

async fn until_cut(
    running: Running,
    work: Option<Work>,
    handler: BoxFuture<'static, Guarded<Bytes>>,
) -> Result<Bytes, Rejection> {
    let handler = AssertUnwindSafe(handler).catch_unwind();
    let Some(work) = work else {
        return running.end(handler.await);
    };
    tokio::select! {
        biased;
        result = handler => running.end(result),
        () = work.cut() => Err(Rejection::maybe_executed("the node shuts down, and the handler has not ended in time")),
    }
}

/// Counts a handler as running until it is dropped.
struct Running {
    method: Arc<ProgramMethod>,
    len: usize,
    has_ended: bool,
}

impl Running {
    fn begin(method: Arc<ProgramMethod>, len: usize) -> Self {
        method.calls.running.fetch_add(1, Ordering::Relaxed);
        method.calls.running_bytes.fetch_add(len, Ordering::Relaxed);
        Self {
            method,
            len,
            has_ended: false,
        }
    }

    /// Counts the `result` of the handler, and returns the answer for its caller. Passes a panic on.
    fn end(mut self, result: thread::Result<Guarded<Bytes>>) -> Result<Bytes, Rejection> {
        self.has_ended = true;
        let outcomes = &self.method.outcomes;
        let result = result.unwrap_or_else(|panic| {
            outcomes.panicked(panic_text(&*panic));
            resume_unwind(panic)
        });
        match &result {
            Ok(Ok(_)) => outcomes.answered(),
            Ok(Err(error)) => outcomes.failed(&error.message),
            Err(error)
                if error.code == codes::RESPONSE_TOO_LARGE || error.code == codes::MALFORMED_RESPONSE =>
            {
                outcomes.failed(&error.message);
            }
            // A guard has refused or ended the call, which says nothing about the handler.
            Err(_) => {}
        }
        result?.map_err(Rejection::of_handler)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let calls = &self.method.calls;
        calls.running.fetch_sub(1, Ordering::Relaxed);
        calls.running_bytes.fetch_sub(self.len, Ordering::Relaxed);
        if !self.has_ended {
            self.method.outcomes.given_up();
        }
    }
}

/// Handler that is polled by its call, and after that call by a task of its own.
struct RunsToEnd {
    method: Arc<ProgramMethod>,
    /// `None` for a long poll.
    began: Option<Instant>,
    chain: CallChain,
    shares: Shares,
    /// `None` once the handler has returned or panicked.
    handler: Option<Answer>,
}

impl Future for RunsToEnd {
    type Output = Result<Bytes, Rejection>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(mut handler) = self.handler.take() else {
            return Poll::Pending;
        };
        let polled = handler.as_mut().poll(cx);
        if polled.is_pending() {
            self.handler = Some(handler);
        }
        polled
    }
}

impl Drop for RunsToEnd {
    fn drop(&mut self) {
        let Some(handler) = self.handler.take() else {
            return;
        };
        if self.began.is_some_and(|began| began.elapsed() >= HUNG_AFTER) {
            self.method.outcomes.hangs();
        }
        let calls = &self.method.calls;
        let of_runtime = || Handle::try_current().ok().map(TaskGroup::new);
        let Some(tasks) = calls.tasks.get().cloned().or_else(of_runtime) else {
            return;
        };
        let counted = WithoutCaller::count(calls, self.shares);
        let handler = self.chain.scope(handler);
        tasks.spawn(async move {
            let _counted = counted;
            if timeout(MAX_CALL_TIME, handler).await.is_err() {
                tracing::warn!(limit = ?MAX_CALL_TIME, "a handler without a caller has not ended, and is dropped");
            }
        });
    }
}

/// Counts one handler as [`Abandoned`] until it is dropped.
struct WithoutCaller {
    calls: Arc<ProgramCalls>,
    shares: Shares,
}

impl WithoutCaller {
    fn count(calls: &Arc<ProgramCalls>, shares: Shares) -> Self {
        calls.abandoned.enter(shares);
        let calls = Arc::clone(calls);
        Self { calls, shares }
    }
}

impl Drop for WithoutCaller {
    fn drop(&mut self) {
        self.calls.abandoned.leave(self.shares);
    }
}
