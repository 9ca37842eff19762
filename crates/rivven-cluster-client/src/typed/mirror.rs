//! [`Mirror`]: a copy of the keys of a prefix, which a task keeps current.

mod task;

use std::{
    any::Any,
    fmt,
    future::poll_fn,
    marker::PhantomData,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use futures_util::Stream;
use rivven_raft_client::KvWatchError;
use rivven_types::{Explain as _, Explanation};
use serde::de::DeserializeOwned;

use self::task::{Replica, Slot};
use super::json;
use crate::{Error, Kv, stream::Latest};

/// Copy in memory of all keys with a prefix, each decoded as a `T`. From `mirror` on a node or a client.
///
/// A task keeps the copy current through compactions, restores and lost nodes, until the last clone is dropped. Reads make
/// no request. As a `Stream`, a mirror yields the results of [`Self::next`], and ends after the first error.
pub struct Mirror<T> {
    latest: Latest<Replica>,
    is_stream_ended: bool,
    value: PhantomData<fn() -> T>,
}

/// Keys of a [`Mirror`] at one revision of the cluster. Never changes, is cheap to clone, and holds up no writer.
pub struct MirrorView<T> {
    replica: Replica,
    value: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned + Send + Sync + 'static> Mirror<T> {
    /// Loads the keys of `kv` that start with `prefix`. The copy has every write that was acknowledged before the call.
    ///
    /// # Errors
    /// The keys could not be read. A value that is not the JSON of `T` is no error here.
    pub async fn new(kv: Kv, prefix: impl Into<String>) -> Result<Self, Error> {
        fn decode<T: DeserializeOwned + Send + Sync + 'static>(
            key: &str,
            json: &[u8],
        ) -> Result<Arc<dyn Any + Send + Sync>, Explanation> {
            Ok(Arc::new(json::decode::<T>(key, json)?))
        }
        let receiver = task::start(kv, prefix.into(), decode::<T>).await?;
        Ok(Self::of(Latest::new(receiver)))
    }
}

impl<T> Mirror<T> {
    /// The latest state. It may lack a write that was acknowledged a moment ago.
    #[must_use]
    pub fn current(&self) -> MirrorView<T> {
        let mut replica = self.latest.receiver.borrow().clone();
        // The task is gone if its runtime has shut down.
        replica.is_current &= self.latest.receiver.has_changed().is_ok();
        MirrorView::of(replica)
    }

    /// Returns the latest state at the first call, and later waits until a key or [`MirrorView::is_current`] has changed.
    /// States that were replaced before the call are left out.
    ///
    /// Cancel safety: a dropped future loses no change.
    ///
    /// # Errors
    /// The mirror has ended for good: its node or client has stopped, or the cluster refuses its watch.
    pub async fn next(&mut self) -> Result<MirrorView<T>, Error> {
        poll_fn(|cx| self.poll_view(cx)).await
    }

    fn of(mut latest: Latest<Replica>) -> Self {
        latest.receiver.mark_changed();
        Self {
            latest,
            is_stream_ended: false,
            value: PhantomData,
        }
    }

    fn poll_view(&mut self, cx: &mut Context<'_>) -> Poll<Result<MirrorView<T>, Error>> {
        let changed = ready!(self.latest.poll_changed(cx));
        if let Some(replica) = changed.filter(|replica| replica.end.is_none()) {
            return Poll::Ready(Ok(MirrorView::of(replica)));
        }
        let end = self.latest.receiver.borrow().end.as_deref().cloned();
        Poll::Ready(Err(end.unwrap_or_else(|| KvWatchError::Stopped.explain()).into()))
    }
}

impl<T> Stream for Mirror<T> {
    type Item = Result<MirrorView<T>, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.is_stream_ended {
            return Poll::Ready(None);
        }
        let view = ready!(self.poll_view(cx));
        self.is_stream_ended = view.is_err();
        Poll::Ready(Some(view))
    }
}

impl<T> MirrorView<T> {
    /// Whether the mirror was receiving the changes of the cluster. It notices within seconds that it does not, and then
    /// keeps its last keys until it has loaded them again.
    #[must_use]
    pub const fn is_current(&self) -> bool {
        self.replica.is_current
    }

    /// Revision of the cluster at which the keys had these values.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.replica.revision
    }

    /// Number of keys, including those whose values cannot be decoded.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.replica.slots.len()
    }

    /// Whether no key has the prefix.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.replica.slots.is_empty()
    }

    const fn of(replica: Replica) -> Self {
        let value = PhantomData;
        Self { replica, value }
    }
}

impl<T: 'static> MirrorView<T> {
    /// Value of the key with the full name `key`, or `None` if it does not exist.
    ///
    /// # Errors
    /// `value-not-decodable`.
    pub fn get(&self, key: &str) -> Result<Option<&T>, Error> {
        self.replica.slots.get(key).and_then(value_of).transpose()
    }

    /// All keys in order, each with its full name, and with its value or `value-not-decodable`.
    pub fn iter(&self) -> impl Iterator<Item = (&str, Result<&T, Error>)> {
        let slots = self.replica.slots.iter();
        slots.filter_map(|(key, slot)| Some((&**key, value_of(slot)?)))
    }
}

/// Never `None`, because a mirror stores only its own type.
fn value_of<T: 'static>(slot: &Slot) -> Option<Result<&T, Error>> {
    match &slot.value {
        Ok(value) => value.downcast_ref().map(Ok),
        Err(error) => Some(Err(Explanation::clone(error).into())),
    }
}

/// The first call of [`Mirror::next`] on a clone returns the latest state.
impl<T> Clone for Mirror<T> {
    fn clone(&self) -> Self {
        Self::of(self.latest.clone())
    }
}

impl<T> Clone for MirrorView<T> {
    fn clone(&self) -> Self {
        Self::of(self.replica.clone())
    }
}

impl<T> fmt::Debug for Mirror<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Mirror").field(&self.current()).finish()
    }
}

impl<T> fmt::Debug for MirrorView<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MirrorView")
            .field("revision", &self.revision())
            .field("len", &self.len())
            .field("is_current", &self.is_current())
            .finish()
    }
}
