//! [`KeyWatch`]: the changing value of one key.

use std::{
    fmt,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use futures_util::{Stream, future::BoxFuture};
use rivven_kv::KeyRange;
use rivven_types::Explanation;

use super::follow::{Follow, Step, is_compacted, is_final};
use crate::{
    Error, Kv,
    stream::{Polled, Source},
};

/// Decodes the value of the named key.
pub(super) type Decode<T> = fn(&str, &[u8]) -> Result<T, Explanation>;

/// Watch of the value of one key. From [`Key::watch`](crate::Key::watch).
///
/// As a `Stream`, it yields the results of [`Self::next`], and ends after an error that no further call can mend.
pub struct KeyWatch<T> {
    name: String,
    values: Polled<Values>,
    decode: Decode<T>,
}

/// Watch of the bytes of one key.
struct Values {
    follow: Follow,
    /// Revision of the last value that was delivered, or 0 if the key was missing.
    delivered: Option<u64>,
}

impl<T> KeyWatch<T> {
    pub(super) fn new(kv: Kv, name: &str, decode: Decode<T>) -> Self {
        let values = Values {
            follow: Follow::new(kv, KeyRange::key(name)),
            delivered: None,
        };
        Self {
            name: name.to_owned(),
            values: Polled::new(values),
            decode,
        }
    }

    /// Returns the current value at the first call, and later waits for another one. `None` means that the key does not
    /// exist. Values that were replaced before the call may be left out.
    ///
    /// Cancel safety: a dropped future loses no change.
    ///
    /// # Errors
    /// After `value-not-decodable`, the next call waits for another value. After an error of the kind
    /// `Unavailable`, such as `watch-lost`, the next call returns the current value once the cluster answers again. The
    /// watch has ended after `stopped`, and after a refusal.
    pub async fn next(&mut self) -> Result<Option<T>, Error> {
        let value = self.values.next().await;
        self.decoded(value)
    }

    fn decoded(&self, value: Result<Option<Bytes>, Explanation>) -> Result<Option<T>, Error> {
        Ok(value?.map(|json| (self.decode)(&self.name, &json)).transpose()?)
    }
}

impl<T> Stream for KeyWatch<T> {
    type Item = Result<Option<T>, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let polled = self.values.poll_next(cx);
        polled.map(|value| Some(self.decoded(value?)))
    }
}

impl<T> fmt::Debug for KeyWatch<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("KeyWatch").field(&self.name).finish()
    }
}

impl Values {
    async fn next(&mut self) -> Result<Option<Bytes>, Explanation> {
        loop {
            let entry = match self.follow.next().await {
                Ok(Step::Snapshot { mut entries, .. }) => entries.pop().map(|(_, entry)| entry),
                Ok(Step::Changes(mut events)) => events.pop().and_then(|event| event.entry),
                Err(error) if is_compacted(&error) => continue,
                Err(error) => {
                    self.delivered = None;
                    return Err(error);
                }
            };
            let revision = entry.as_ref().map_or(0, |entry| entry.mod_revision);
            if self.delivered.replace(revision) != Some(revision) {
                return Ok(entry.map(|entry| entry.value));
            }
        }
    }
}

impl Source for Values {
    type Item = Result<Option<Bytes>, Explanation>;

    fn next_item(&mut self) -> BoxFuture<'_, Self::Item> {
        Box::pin(self.next())
    }

    fn is_last(item: &Self::Item) -> bool {
        item.as_ref().is_err_and(is_final)
    }
}
