//! [`DetachOnDrop`]: a future that its caller polls, and that moves to a task of its own if the caller gives up.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_transport_rpc::TaskGroup;

/// Future that runs to its end, like a task, but without the hand-offs to that task and back.
pub(super) struct DetachOnDrop<'a, T: 'static> {
    /// `None` once the future has ended, and while it is polled, so that one that has panicked is not polled again.
    future: Option<BoxFuture<'static, T>>,
    group: &'a TaskGroup,
}

impl<'a, T> DetachOnDrop<'a, T> {
    pub(super) fn new(future: BoxFuture<'static, T>, group: &'a TaskGroup) -> Self {
        Self {
            future: Some(future),
            group,
        }
    }
}

impl<T> Future for DetachOnDrop<'_, T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let Some(mut future) = self.future.take() else {
            return Poll::Pending;
        };
        let polled = future.poll_unpin(cx);
        if polled.is_pending() {
            self.future = Some(future);
        }
        polled
    }
}

impl<T> Drop for DetachOnDrop<'_, T> {
    fn drop(&mut self) {
        if let Some(future) = self.future.take() {
            drop(self.group.spawn(future.map(drop)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::{
        sync::oneshot,
        time::{sleep, timeout},
    };

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_future_ends_although_its_caller_has_given_up() {
        let group = TaskGroup::current();
        let (end, ended) = oneshot::channel();
        let work = async {
            sleep(Duration::from_secs(2)).await;
            end.send(())
        };
        let call = DetachOnDrop::new(work.boxed(), &group);
        timeout(Duration::from_secs(1), call).await.unwrap_err();
        ended.await.unwrap();
    }
}
