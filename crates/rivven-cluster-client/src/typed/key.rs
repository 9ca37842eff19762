//! [`Key`]: one key whose value is the JSON of a type.

use std::{fmt, marker::PhantomData, time::Duration};

use bytes::Bytes;
use futures_util::FutureExt as _;
use rivven_kv::{KvCompare, KvOp, Lifetime};
use rivven_raft_client::Consistency;
use rivven_types::Explanation;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    json::{self, Document, Storable},
    key_watch::{Decode, KeyWatch},
};
use crate::{
    Error, Kv,
    kv::{Change, WriteOptions},
};

/// Longest timeout, so that no deadline overflows.
const LONGEST_TIMEOUT: Duration = Duration::from_hours(365 * 24);

/// Key whose value is a `T`, stored as JSON. From `key` on a node or a client. Cheap to create and to clone.
///
/// A write is repeated through lost answers and changes of the leader, and is applied once. Its outcome is unknown only
/// if the time runs out, or if its future is dropped.
///
/// ```no_run
/// # async fn run(client: rivven_cluster::Client) -> Result<(), rivven_cluster::Error> {
/// let visits = client.key::<u64>("visits");
/// visits.put(&0).await?;
/// visits.update(|visits| *visits += 1).await?;
/// assert_eq!(visits.get().await?, Some(1));
/// # Ok(())
/// # }
/// ```
#[must_use]
pub struct Key<T: ?Sized> {
    raw: RawKey,
    value: PhantomData<fn(&T)>,
}

/// The part of a [`Key`] that is the same for all types.
#[derive(Clone)]
struct RawKey {
    kv: Kv,
    name: String,
    options: WriteOptions,
}

impl<T: ?Sized> Key<T> {
    /// Key `name` of the map `kv`, with the timeout of `kv`.
    pub fn new(kv: Kv, name: impl Into<String>) -> Self {
        let raw = RawKey {
            kv: kv.applying_once(),
            name: name.into(),
            options: WriteOptions::default(),
        };
        let value = PhantomData;
        Self { raw, value }
    }

    /// Sets the timeout of each call, which covers all its attempts. The default is ten seconds.
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.raw.kv = self.raw.kv.with_timeout(timeout.min(LONGEST_TIMEOUT));
        self
    }

    /// Lets the key expire `ttl` after a [`Self::put`], or after the [`Self::update`] that creates it. From one second to
    /// 30 days.
    pub fn with_ttl(mut self, ttl: Duration) -> Self {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        self.raw.options.lifetime = Lifetime::Ttl(ttl_ms);
        self
    }

    /// Writes only while `guard` holds, such as `is_held()` of a lock or a singleton. The cluster checks it atomically
    /// with each write, which otherwise fails with `guard-failed`. With several guards, all must hold.
    pub fn only_if(mut self, guard: KvCompare) -> Self {
        self.raw.options.guards.push(guard);
        self
    }

    /// Name of the key.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.raw.name
    }

    /// Deletes the key, if it exists.
    ///
    /// # Errors
    /// `guard-failed`, or the cluster did not confirm the write; see [`Error::outcome`].
    pub async fn delete(&self) -> Result<(), Error> {
        self.raw.delete().boxed().await
    }
}

impl<T: Storable + ?Sized> Key<T> {
    /// Replaces the key, including its unknown fields and its expiry. Returns the revision of the change.
    ///
    /// # Errors
    /// `value-not-encodable`, `value-too-large`, `guard-failed`, or the cluster did not confirm the write; see
    /// [`Error::outcome`].
    pub fn put<'a>(&'a self, value: &T) -> impl Future<Output = Result<u64, Error>> + Send + use<'a, T> {
        self.raw.put(json::encode(self.name(), value)).boxed()
    }
}

impl<T: DeserializeOwned> Key<T> {
    /// Current value, or `None` if the key does not exist. Sees every write that was acknowledged before the call.
    ///
    /// # Errors
    /// `value-not-decodable`, or no quorum confirmed the read in time.
    pub async fn get(&self) -> Result<Option<T>, Error> {
        self.get_with(json::decode).await
    }

    /// Watches the value, beginning with the current one.
    #[must_use]
    pub fn watch(&self) -> KeyWatch<T> {
        self.watch_with(json::decode)
    }

    /// Like [`Self::get`], with another decoder.
    pub(crate) async fn get_with(&self, decode: Decode<T>) -> Result<Option<T>, Error> {
        let entry = self.raw.kv.get(self.name(), Consistency::Linearizable).await?;
        Ok(entry.map(|entry| decode(self.name(), &entry.value)).transpose()?)
    }

    /// Like [`Self::watch`], with another decoder.
    pub(crate) fn watch_with(&self, decode: Decode<T>) -> KeyWatch<T> {
        KeyWatch::new(self.raw.kv.clone(), self.name(), decode)
    }
}

impl<T: Serialize + DeserializeOwned + Default> Key<T> {
    /// Changes the value atomically, and returns the result of `change`. Keeps the key's expiry, and the fields that `T`
    /// does not know.
    ///
    /// - `change` runs again if another writer was faster, so it should have no other effect.
    /// - A missing key counts as `T::default()`.
    /// - If `change` leaves the value as it is, nothing is written. That is how an update declines.
    /// - For a type without a default, use `Key<Option<T>>`. There `None` is the missing key, and setting it deletes the key.
    ///
    /// # Errors
    /// As [`Self::put`]. `value-not-decodable` leaves the stored value alone. `key-busy` means that other writers took all
    /// the time.
    pub async fn update<R: Send>(&self, mut change: impl FnMut(&mut T) -> R + Send) -> Result<R, Error> {
        let RawKey { kv, name, options } = &self.raw;
        let mut last = None;
        let mut decide = |stored: Option<&Bytes>| {
            let (decision, result) = match apply(name, stored, &mut change) {
                Ok((decision, result)) => (decision, Ok(result)),
                Err(error) => (Change::Keep, Err(error)),
            };
            last = Some(result);
            decision
        };
        kv.update(name, options, &mut decide).await?;
        // An update that has succeeded has decided at least once.
        Ok(last.ok_or_else(|| crate::WriteError::unexpected(&"no value"))??)
    }
}

/// Runs `change` on the `stored` value.
fn apply<T: Serialize + DeserializeOwned + Default, R>(
    name: &str,
    stored: Option<&Bytes>,
    change: &mut dyn FnMut(&mut T) -> R,
) -> Result<(Change, R), Explanation> {
    let (mut value, mut document) = match stored {
        Some(json) => Document::decode(name, json.clone())?,
        None => {
            let value = T::default();
            let document = Document::new(name, &value)?;
            (value, document)
        }
    };
    let result = change(&mut value);
    let decision = if !document.set(name, &value)? {
        Change::Keep
    } else if document.json() == "null" && Document::new(name, &T::default())?.json() == "null" {
        Change::Delete
    } else {
        Change::Put(document.json().clone())
    };
    Ok((decision, result))
}

impl RawKey {
    async fn put(&self, value: Result<Bytes, Explanation>) -> Result<u64, Error> {
        let Self { kv, name, options } = self;
        let key = name.clone();
        let value = value?;
        let lifetime = options.lifetime;
        if options.guards.is_empty() {
            return Ok(kv.put_for(key, value, lifetime).await?.revision);
        }
        let put = KvOp::Put { key, value, lifetime };
        Ok(kv.write_guarded(name, &options.guards, Some(put)).await?)
    }

    async fn delete(&self) -> Result<(), Error> {
        let Self { kv, name, options } = self;
        kv.write_guarded(name, &options.guards, Some(KvOp::delete(name)))
            .await?;
        Ok(())
    }
}

impl<T: ?Sized> Clone for Key<T> {
    fn clone(&self) -> Self {
        Self {
            raw: self.raw.clone(),
            value: PhantomData,
        }
    }
}

impl<T: ?Sized> fmt::Debug for Key<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Key").field(&self.raw.name).finish()
    }
}
