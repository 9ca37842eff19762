//! [`Handling`]: one run of an entity's handler, as the calls that it makes to other entities see it.
//!
//! A handler runs again if its change was not stored. Its calls then have the same ids as before, so they too apply once.
//! An id follows from the handler's own call, from the called entity and the name of the call, and from how many such calls
//! the run has made.
//!
//! The run also lists the calls that it waits for, from which the owners find circles. A task-local names the run, so a call
//! from any other task is an ordinary one.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use rivven_types::internal::lock;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::wire::{CallId, Head};

tokio::task_local! {
    /// Run whose handler is being polled. It only names the origin of a call.
    static HANDLING: Arc<Handling>;
}

/// Call to an entity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Awaited {
    /// Name of the entity's type.
    pub name: String,
    /// Id of the entity.
    pub id: String,
    /// Id of the call.
    pub call: CallId,
}

/// One run of the handler of an entity.
#[derive(Debug)]
pub struct Handling {
    /// Key of the entity's state.
    key: Arc<str>,
    head: Head,
    deletes: AtomicBool,
    calls: Mutex<Calls>,
}

#[derive(Debug, Default)]
struct Calls {
    /// Number of calls so far, by the hash of their entity and their name.
    counts: BTreeMap<u128, u64>,
    awaited: BTreeMap<CallId, Awaited>,
}

/// Call that a run waits for, until this is dropped.
pub(super) struct Nested {
    pub(super) head: Head,
    run: Arc<Handling>,
}

impl Drop for Nested {
    fn drop(&mut self) {
        lock(&self.run.calls).awaited.remove(&self.head.id);
    }
}

impl Handling {
    /// Run of the call `head` on the entity with the state in `key`.
    #[must_use]
    pub fn new(key: Arc<str>, head: Head) -> Arc<Self> {
        Arc::new(Self {
            key,
            head,
            deletes: AtomicBool::new(false),
            calls: Mutex::default(),
        })
    }

    /// Polls `handler` as this run.
    pub fn scope<F: Future>(self: Arc<Self>, handler: F) -> impl Future<Output = F::Output> {
        HANDLING.scope(self, handler)
    }

    /// Id of the call that runs.
    #[must_use]
    pub const fn call(&self) -> CallId {
        self.head.id
    }

    /// Whether the handler has asked to delete its own entity.
    #[must_use]
    pub fn deletes(&self) -> bool {
        self.deletes.load(Ordering::Relaxed)
    }

    /// Up to `limit` calls that the handler waits for.
    #[must_use]
    pub fn awaited(&self, limit: usize) -> Vec<Awaited> {
        lock(&self.calls).awaited.values().take(limit).cloned().collect()
    }

    /// If the running handler is that of the entity in `key`, notes that it deletes the entity, and returns `true`.
    pub(super) fn delete_own(key: &str) -> bool {
        let note = |run: &Arc<Self>| {
            let is_own = *run.key == *key;
            run.deletes.fetch_or(is_own, Ordering::Relaxed);
            is_own
        };
        HANDLING.try_with(note).unwrap_or(false)
    }

    /// Begins the call `call_name` of the entity `id` of the type `name`, if a handler is running.
    pub(super) fn begin_nested(name: &str, id: &str, call_name: &str) -> Option<Nested> {
        let run = HANDLING.try_with(Arc::clone).ok()?;
        // Neither name contains a slash.
        let target = xxh3_128([name, call_name, id].join("/").as_bytes());
        let mut calls = lock(&run.calls);
        let count = calls.counts.entry(target).or_default();
        *count += 1;
        let origin = [&run.head.id.0[..], &target.to_le_bytes(), &count.to_le_bytes()].concat();
        let call = CallId(xxh3_128(&origin).to_le_bytes());
        let awaited = Awaited {
            name: name.to_owned(),
            id: id.to_owned(),
            call,
        };
        calls.awaited.insert(call, awaited);
        drop(calls);
        let head = Head {
            id: call,
            is_nested: true,
            ..run.head
        };
        Some(Nested { head, run })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    /// Ids of the calls that a run of `call` makes to these entities.
    fn ids(call: u8, entities: &[&str]) -> Vec<CallId> {
        let head = Head {
            id: CallId([call; 16]),
            mark: 0,
            is_repeat: false,
            is_nested: false,
        };
        let run = Handling::new("key".into(), head);
        let begin = |id: &&str| Handling::begin_nested("rooms", id, "say").unwrap().head.id;
        let handler = async { entities.iter().map(begin).collect() };
        let ids = Arc::clone(&run).scope(handler).now_or_never().unwrap();
        assert_eq!(run.awaited(1), []);
        ids
    }

    #[test]
    fn a_second_run_gives_its_calls_the_same_ids_in_any_order_of_entities() {
        let first = ids(1, &["a", "a", "b"]);
        assert!(first[0] != first[1] && first[0] != first[2]);
        assert_eq!(ids(1, &["b", "a", "a"]), [first[2], first[0], first[1]]);
        assert_ne!(ids(2, &["a"])[0], first[0]);
    }
}
