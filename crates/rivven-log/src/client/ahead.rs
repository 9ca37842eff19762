//! [`Ahead`]: a read that runs while the program works on earlier records.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use futures_util::FutureExt as _;
use tokio::task::JoinHandle;

use super::route::Link;

/// Read in a task of its own, which ends when this value is dropped. Resolves to `None` if the node has stopped.
///
/// A mere future would stand still while the program works, and keep the memory and the locks of its call at the leader.
#[derive(Debug)]
pub(super) struct Ahead<T>(JoinHandle<Option<T>>);

impl<T: Send + 'static> Ahead<T> {
    /// The caller should yield afterwards, because the task may have to run on its thread to send the request.
    pub(super) fn start(link: &Link, read: impl Future<Output = T> + Send + 'static) -> Self {
        Self(link.requester.tasks().spawn(read))
    }

    pub(super) fn is_finished(&self) -> bool {
        self.0.is_finished()
    }
}

impl<T> Future for Ahead<T> {
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        self.0.poll_unpin(cx).map(|ended| ended.ok().flatten())
    }
}

impl<T> Drop for Ahead<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}
