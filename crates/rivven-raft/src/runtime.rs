//! Async runtime of the consensus core: tokio, with each task owned by its node.

pub(super) mod clock;
pub(super) mod log_filter;
pub(super) mod scope;

use std::{
    fmt,
    future::Future,
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::future::BoxFuture;
use openraft_rt::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::{TokioMpsc, TokioMutex, TokioOneshot, TokioRuntime, TokioWatch};
use rand::SeedableRng;
use rand_pcg::Pcg64;

use self::{
    clock::NodeInstant,
    scope::{NodeScope, current_clock_speed},
};

/// [`AsyncRuntime`] on tokio. Tasks join the group of the node that spawns them and stop with it; random numbers
/// come from the node's seed.
#[derive(Debug)]
pub(crate) struct NodeRuntime(TokioRuntime);

/// Handle to wait for a task of a group.
#[derive(Debug)]
pub(crate) struct NodeJoinHandle<T>(tokio::task::JoinHandle<Option<T>>);

/// Reason why a task returned no result.
#[derive(Debug)]
pub(crate) enum NodeJoinError {
    /// The task panicked, or the runtime shut down.
    Task(tokio::task::JoinError),
    /// The node was stopped.
    NodeEnded,
}

impl fmt::Display for NodeJoinError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Task(error) => error.fmt(f),
            Self::NodeEnded => f.write_str("the node was stopped"),
        }
    }
}

impl<T> Future for NodeJoinHandle<T> {
    type Output = Result<T, NodeJoinError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx).map(|joined| match joined {
            Ok(Some(output)) => Ok(output),
            Ok(None) => Err(NodeJoinError::NodeEnded),
            Err(error) => Err(NodeJoinError::Task(error)),
        })
    }
}

impl AsyncRuntime for NodeRuntime {
    type JoinError = NodeJoinError;
    type JoinHandle<T: OptionalSend + 'static> = NodeJoinHandle<T>;
    type Sleep = tokio::time::Sleep;
    type Instant = NodeInstant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    type ThreadLocalRng = Pcg64;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        let scope = NodeScope::current();
        let group = scope.group().clone();
        // Boxed here, so that the wrapper is compiled once for each output type.
        let future: BoxFuture<'static, T::Output> = Box::pin(future);
        NodeJoinHandle(group.spawn_essential("raft-core", async move { scope.run(future).await }))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(current_clock_speed().real_time(duration))
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        tokio::time::sleep_until(deadline.to_tokio())
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(current_clock_speed().real_time(duration), future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        tokio::time::timeout_at(deadline.to_tokio(), future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        matches!(error, NodeJoinError::Task(error) if error.is_panic())
    }

    /// Creates a generator seeded from the node's, so that threads do not share one.
    fn thread_rng() -> Self::ThreadLocalRng {
        Pcg64::seed_from_u64(NodeScope::current().next_u64())
    }

    type Mpsc = TokioMpsc;
    type Watch = TokioWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }

    fn spawn_blocking<F, T>(work: F) -> impl Future<Output = Result<T, io::Error>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        let task = NodeScope::current().group().blocking(work);
        async { task.await.map_err(io::Error::other) }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use rand::Rng;
    use rivven_transport_rpc::TaskGroup;

    use super::*;

    #[test]
    fn the_runtime_conforms() {
        openraft_rt::testing::Suite::<NodeRuntime>::test_all();
    }

    #[tokio::test]
    async fn tasks_end_with_their_node_and_the_seed_decides_the_numbers() {
        let scope = NodeScope::new(TaskGroup::current(), 7);
        let task = scope
            .run(async {
                let nested = async { NodeRuntime::spawn(std::future::pending::<()>()).await };
                [NodeRuntime::spawn(nested)]
            })
            .await;
        scope.group().abort();
        for task in task {
            assert_matches!(task.await, Err(NodeJoinError::NodeEnded));
        }
        assert!(scope.group().join(Duration::from_secs(1)).await);

        assert_eq!(numbers(1).await, numbers(1).await);
        assert_ne!(numbers(1).await, numbers(2).await);
    }

    async fn numbers(seed: u64) -> [u64; 4] {
        let scope = NodeScope::new(TaskGroup::current(), seed);
        scope
            .run(async { [(); 4].map(|()| NodeRuntime::thread_rng().next_u64()) })
            .await
    }
}
