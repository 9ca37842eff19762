//! Test suite for implementations of [`LogStore`].
//!
//! ```
//! use rivven_log::{SegmentStore, conformance};
//!
//! let dir = tempfile::tempdir()?;
//! conformance::check(1, || SegmentStore::open(dir.path()))?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

pub(crate) mod model;
pub(crate) mod operation;

use std::{fmt, io};

use rivven_cluster::TopicId;
use rivven_types::internal::SplitMix64;

use self::{
    model::{Checked, Model, require},
    operation::Operation,
};
use crate::{LogStore, StoredLog};

/// Two share a topic, and two a partition number.
const REPLICAS: [(TopicId, u32); 3] = [(TopicId(1), 0), (TopicId(1), u32::MAX), (TopicId(u64::MAX), 0)];

/// Number of times that the store is opened.
const ROUNDS: usize = 12;

/// Number of random operations in each round.
const STEPS: usize = 50;

/// Rule that a store has broken, and the operation that showed it.
#[derive(thiserror::Error)]
#[error("{0}")]
pub struct Violation(String);

impl fmt::Debug for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Runs 600 random operations on a store, and compares each result with a model. The same seed repeats them.
///
/// `open` opens the same storage each time, which is empty at first and after a success. The previous store is dropped
/// before, so `open` may simulate a power cut; without one, missing syncs go unnoticed. Damage, a full disk, concurrent
/// calls and a [`trim`](StoredLog::trim) that removes too little are not tested.
///
/// # Errors
/// The store has broken a rule of [`LogStore`] or [`StoredLog`], or has returned an error.
pub fn check<S: LogStore>(seed: u64, mut open: impl FnMut() -> io::Result<S>) -> Result<(), Violation> {
    let mut run = Run {
        random: SplitMix64(seed),
        models: Default::default(),
        doing: String::new(),
    };
    for round in 0..ROUNDS {
        run.doing = "opening the store".to_owned();
        let store = open().map_err(model::failed);
        store.and_then(|store| run.round(&store, round)).map_err(|rule| {
            Violation(format!(
                "{rule} (after {}; round {round} of seed {seed})",
                run.doing
            ))
        })?;
    }
    Ok(())
}

struct Run {
    random: SplitMix64,
    models: [Model; REPLICAS.len()],
    /// Latest operation, for the report.
    doing: String,
}

impl Run {
    fn round(&mut self, store: &dyn LogStore, round: usize) -> Checked {
        let listed = store.list().map_err(model::failed)?;
        let mut logs = Vec::new();
        for (replica, model) in REPLICAS.into_iter().zip(&mut self.models) {
            self.doing = format!("opening {replica:?}");
            let log = store.open(replica).map_err(model::failed)?;
            model.reopened(&*log, None)?;
            let is_listed = listed.contains(&replica) || model.is_empty();
            require(is_listed, "list must name every replica that has data")?;
            logs.push(Some(log));
        }
        let mut extremes = if round == 1 { 0..2 } else { 0..0 };
        for _ in 0..STEPS {
            let chosen = operation::below(&mut self.random, REPLICAS.len());
            let mut all = REPLICAS.into_iter().zip(&mut self.models).zip(&mut logs);
            let Some(((replica, model), log)) = all.nth(chosen) else {
                continue;
            };
            let operation = match extremes.next() {
                Some(0) => Operation::largest_append(model.offsets().end),
                Some(_) => Operation::largest_checkpoint(),
                None => model.random_operation(&mut self.random),
            };
            self.doing = format!("{operation} on {replica:?}");
            step(store, replica, log, model, &operation)?;
            if let Some(log) = log {
                model.check(&**log, &mut self.random)?;
            }
        }
        drop(logs);
        if round + 1 < ROUNDS {
            return Ok(());
        }
        self.doing = "deleting all replicas".to_owned();
        for replica in REPLICAS.into_iter().chain([(TopicId(2), 0)]) {
            store.delete(replica).map_err(model::failed)?;
        }
        let is_empty = store.list().map_err(model::failed)?.is_empty();
        require(is_empty, "list must not name a deleted replica")
    }
}

/// Applies an operation to a replica and to its model.
fn step(
    store: &dyn LogStore,
    replica: (TopicId, u32),
    log: &mut Option<Box<dyn StoredLog>>,
    model: &mut Model,
    operation: &Operation,
) -> Checked {
    let size = log.as_ref().map_or(0, |log| log.size());
    operation.run(store, replica, log).map_err(model::failed)?;
    log.as_ref()
        .map_or(Ok(()), |log| model.apply(operation, &**log, size))
}

#[cfg(test)]
mod tests;
