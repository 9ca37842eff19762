//! Adapters that make watches `Stream`s.

use std::{
    fmt,
    future::{pending, poll_fn},
    sync::Mutex,
    task::{Context, Poll, ready},
};

use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_types::internal::lock;
use tokio::sync::watch;

/// Watch whose next item is the result of a future.
pub(crate) trait Source: Send + 'static {
    type Item: Send;

    fn next_item(&mut self) -> BoxFuture<'_, Self::Item>;

    /// Whether the watch has ended with `item`.
    fn is_last(item: &Self::Item) -> bool;
}

/// [`Source`] that can be both awaited and polled, in any order.
pub(crate) struct Polled<S: Source> {
    /// `None` while `running` owns the source.
    idle: Option<S>,
    /// The mutex only makes the watch `Sync`.
    running: Mutex<BoxFuture<'static, (S, S::Item)>>,
    has_ended: bool,
}

impl<S: Source> Polled<S> {
    pub(crate) fn new(source: S) -> Self {
        Self {
            idle: Some(source),
            running: Mutex::new(pending().boxed()),
            has_ended: false,
        }
    }

    pub(crate) async fn next(&mut self) -> S::Item {
        if let Some(source) = &mut self.idle {
            return source.next_item().await;
        }
        poll_fn(|cx| self.poll_item(cx)).await
    }

    pub(crate) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<S::Item>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        let item = ready!(self.poll_item(cx));
        self.has_ended = S::is_last(&item);
        Poll::Ready(Some(item))
    }

    /// The source, unless a poll waits for its next item.
    pub(crate) const fn idle(&self) -> Option<&S> {
        self.idle.as_ref()
    }

    fn poll_item(&mut self, cx: &mut Context<'_>) -> Poll<S::Item> {
        let mut running = lock(&self.running);
        if let Some(mut source) = self.idle.take() {
            *running = Box::pin(async move {
                let item = source.next_item().await;
                (source, item)
            });
        }
        let (source, item) = ready!(running.poll_unpin(cx));
        self.idle = Some(source);
        Poll::Ready(item)
    }
}

impl<S: Source + fmt::Debug> fmt::Debug for Polled<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.idle.fmt(f)
    }
}

/// Receiver of a watch channel that can be polled.
pub(crate) struct Latest<T> {
    pub(crate) receiver: watch::Receiver<T>,
    /// Waits for a change with a receiver of its own; returns `false` once the sender is gone.
    waiting: Mutex<Option<BoxFuture<'static, bool>>>,
}

impl<T> Latest<T> {
    pub(crate) const fn new(receiver: watch::Receiver<T>) -> Self {
        Self {
            receiver,
            waiting: Mutex::new(None),
        }
    }
}

impl<T: Clone + Send + Sync + 'static> Latest<T> {
    /// Polls for a value that this receiver has not seen. `None` once the sender is gone.
    pub(crate) fn poll_changed(&mut self, cx: &mut Context<'_>) -> Poll<Option<T>> {
        let mut waiting = lock(&self.waiting);
        loop {
            let latest = self.receiver.borrow_and_update();
            if latest.has_changed() {
                *waiting = None;
                return Poll::Ready(Some(latest.clone()));
            }
            drop(latest);
            let changed = waiting.get_or_insert_with(|| {
                let mut receiver = self.receiver.clone();
                Box::pin(async move { receiver.changed().await.is_ok() })
            });
            let is_open = ready!(changed.poll_unpin(cx));
            *waiting = None;
            if !is_open {
                return Poll::Ready(None);
            }
        }
    }
}

impl<T> Clone for Latest<T> {
    fn clone(&self) -> Self {
        Self::new(self.receiver.clone())
    }
}

impl<T: fmt::Debug> fmt::Debug for Latest<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.receiver.fmt(f)
    }
}
