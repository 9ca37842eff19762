//! [`ProgramCalls`]: runs the handlers of a program's own methods as work of the node's [`Lifecycle`].

use std::{
    pin::Pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll},
};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_types::codes;
use tokio::{runtime::Handle, time::timeout};

use crate::{
    Caller, Lifecycle, MAX_CALL_TIME, Rejection, TaskGroup, Work, identity::Role, task::lifecycle::Intake,
};

/// Maximum number of handlers that run on although their callers have gone. At the limit, methods with
/// `Method::RUNS_TO_END` refuse new calls.
const MAX_ABANDONED: usize = 4_096;

type Answer = BoxFuture<'static, Result<Bytes, Rejection>>;

/// State that the calls of all methods of a program share.
#[derive(Default)]
pub(super) struct ProgramCalls {
    pub(super) lifecycle: Lifecycle,
    /// Tasks of the node, on which abandoned handlers run on. Without a node, they run on the current runtime.
    pub(super) tasks: OnceLock<TaskGroup>,
    abandoned: AtomicUsize,
}

impl ProgramCalls {
    /// Admits a call of the method `name`. A long poll gets no [`Work`], because a node does not wait for it.
    pub(super) fn admit(
        &self,
        name: &'static str,
        caller: &Caller,
        is_long_poll: bool,
    ) -> Result<Option<Work>, Rejection> {
        let kind = match caller.role {
            Some(Role::Node) => Intake::CallsOfNodes,
            _ => Intake::CallsOfClients,
        };
        let work = self.lifecycle.admit(kind, name.into()).ok_or_else(|| {
            let cause = "this node is drained or shuts down, and takes no new calls";
            let remedy = "call another one";
            Rejection::new(codes::SHUTTING_DOWN, cause).with_remedy(remedy)
        })?;
        Ok((!is_long_poll).then_some(work))
    }

    /// Makes `handler` continue on a task of its own if the returned future is dropped.
    pub(super) fn run_to_end(self: Arc<Self>, handler: Answer) -> Answer {
        if self.abandoned.load(Ordering::Relaxed) >= MAX_ABANDONED {
            let cause = format!("the fixed limit of {MAX_ABANDONED} handlers runs on without a caller");
            let remedy = "back off, and give calls more time";
            return std::future::ready(Err(Rejection::new(codes::OVERLOADED, cause).with_remedy(remedy)))
                .boxed();
        }
        RunsToEnd {
            calls: self,
            handler: Some(handler),
        }
        .boxed()
    }
}

/// Runs `handler` until it ends, or until a shutdown cuts its `work`.
pub(super) async fn until_cut(work: Option<Work>, handler: Answer) -> Result<Bytes, Rejection> {
    let Some(work) = work else {
        return handler.await;
    };
    tokio::select! {
        biased;
        answer = handler => answer,
        () = work.cut() => Err(Rejection::maybe_executed("the node shuts down, and the handler has not ended in time")),
    }
}

/// Handler that is polled by its call, and after that call by a task of its own.
struct RunsToEnd {
    calls: Arc<ProgramCalls>,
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
        let of_runtime = || Handle::try_current().ok().map(TaskGroup::new);
        let Some(tasks) = self.calls.tasks.get().cloned().or_else(of_runtime) else {
            return;
        };
        let abandoned = Abandoned::count(&self.calls);
        tasks.spawn(async move {
            let _abandoned = abandoned;
            if timeout(MAX_CALL_TIME, handler).await.is_err() {
                tracing::warn!(limit = ?MAX_CALL_TIME, "a handler without a caller has not ended, and is dropped");
            }
        });
    }
}

/// Counts one handler against [`MAX_ABANDONED`] until it is dropped.
struct Abandoned(Arc<ProgramCalls>);

impl Abandoned {
    fn count(calls: &Arc<ProgramCalls>) -> Self {
        calls.abandoned.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(calls))
    }
}

impl Drop for Abandoned {
    fn drop(&mut self) {
        self.0.abandoned.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::sleep;

    use super::*;
    use crate::{
        BootEpoch, CallCtx, ClusterId, InstanceId, LocalIdentity, MemoryNetwork, Router, Transport, methods,
    };

    const STEP: Duration = Duration::from_secs(1);

    methods! {
        Plain = 0x8000, "plain", Client, 0 => 0, () => ();
        Whole = 0x8001, "whole", Client, 0 => 0, () => (), crate::identity::Roles::NODE, {
            const RUNS_TO_END: bool = true;
        };
        Namesake = 0x8000, "namesake", Client, 0 => 0, () => ();
    }

    /// Two nodes that serve `Plain` and `Whole`, and the number of handlers that have reached their end.
    fn nodes(router: &Router) -> ([Transport; 2], Arc<AtomicUsize>) {
        let ended = Arc::new(AtomicUsize::new(0));
        let handler = async |ended: Arc<AtomicUsize>, ()| {
            sleep(STEP).await;
            ended.fetch_add(1, Ordering::Relaxed);
            Ok(())
        };
        router.serve(Plain, &ended, handler);
        router.serve(Whole, &ended, handler);
        let network = MemoryNetwork::new();
        let transports = [1, 2].map(|node| {
            let identity = LocalIdentity {
                cluster: ClusterId::from_bytes([1; 16]),
                node,
                instance: InstanceId::from_bytes([1; 16]),
                boot_epoch: BootEpoch(1),
            };
            network.join(identity, router.clone()).unwrap()
        });
        (transports, ended)
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_method_that_asks_for_it_outlives_its_caller() {
        let ([caller, _other], ended) = nodes(&Router::new());
        for to in [1, 2] {
            let ctx = || CallCtx::timeout(STEP / 2);
            caller.call::<Plain>(to, &(), ctx()).await.unwrap_err();
            sleep(STEP).await;
            assert_eq!(ended.load(Ordering::Relaxed), 0);
            caller.call::<Whole>(to, &(), ctx()).await.unwrap_err();
            sleep(STEP).await;
            assert_eq!(ended.swap(0, Ordering::Relaxed), 1);
        }
    }

    /// Reaches the limit "handlers that run on without a caller".
    #[tokio::test(start_paused = true)]
    async fn abandoned_handlers_are_limited() {
        let router = Router::new();
        let ([caller, _other], _) = nodes(&router);
        let call = || caller.call::<Whole>(1, &(), CallCtx::timeout(STEP * 2));
        for _ in 0..MAX_ABANDONED {
            assert!(tokio::task::unconstrained(call()).now_or_never().is_none());
        }
        let begun = Arc::new(AtomicUsize::new(0));
        router.serve(Whole, &begun, |begun, ()| {
            begun.fetch_add(1, Ordering::Relaxed);
            std::future::ready(Ok(()))
        });
        assert_eq!(call().await.unwrap_err().code(), "overloaded");
        assert_eq!(begun.load(Ordering::Relaxed), 0);
        sleep(STEP * 2).await;
        call().await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_never_reaches_another_method_with_its_id() {
        let ([caller, _other], ended) = nodes(&Router::new());
        for to in [1, 2] {
            let refused = caller.call::<Namesake>(to, &(), CallCtx::timeout(STEP * 2)).await;
            assert_eq!(refused.unwrap_err().code(), "unknown-method");
        }
        assert_eq!(ended.load(Ordering::Relaxed), 0);
    }
}
