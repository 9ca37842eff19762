//! [`Follow`]: follows a range of keys, and starts again with a snapshot whenever its watch fails.

use std::{mem, time::Duration};

use rivven_kv::{KeyRange, KvEntry, KvEvent};
use rivven_raft_client::{KvUpdate, KvWatchError, WatchFrom};
use rivven_types::{Explain as _, Explanation, Retry, codes, internal::Backoff};
use tokio::time::{Instant, sleep_until};

use crate::{Kv, KvWatch};

/// Pause after the first failure. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(20);

/// Longest pause between two attempts.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Next state of the range.
pub(super) enum Step {
    /// All keys, which replace the earlier ones. Includes every write that was acknowledged before the attempt began.
    Snapshot {
        revision: u64,
        entries: Vec<(String, KvEntry)>,
    },
    /// Changes of whole revisions.
    Changes(Vec<KvEvent>),
}

/// Watch of a range that outlasts compactions, restores and lost nodes.
#[derive(Debug)]
pub(super) struct Follow {
    kv: Kv,
    range: KeyRange,
    watch: Option<KvWatch>,
    /// Parts of the snapshot that have arrived.
    parts: Vec<(String, KvEntry)>,
    has_begun: bool,
    backoff: Backoff,
    paused_until: Option<Instant>,
}

impl Follow {
    pub(super) const fn new(kv: Kv, range: KeyRange) -> Self {
        Self {
            kv,
            range,
            watch: None,
            parts: Vec::new(),
            has_begun: false,
            backoff: Backoff::new(FIRST_PAUSE, LONGEST_PAUSE),
            paused_until: None,
        }
    }

    /// Waits for the next step. After an error, that is a snapshot. A dropped future loses nothing.
    pub(super) async fn next(&mut self) -> Result<Step, Explanation> {
        if let Some(until) = self.paused_until {
            sleep_until(until).await;
            self.paused_until = None;
        }
        let error = match self.step().await {
            Ok(step) => {
                self.backoff.reset();
                return Ok(step);
            }
            Err(error) => error,
        };
        self.watch = None;
        self.parts = Vec::new();
        self.paused_until = Some(Instant::now() + self.backoff.advance());
        // A node that has served reads is "not ready" only after it has stopped.
        if self.kv.is_shutting_down() || (self.has_begun && error.code() == codes::NOT_READY) {
            return Err(KvWatchError::Stopped.explain());
        }
        Err(error)
    }

    async fn step(&mut self) -> Result<Step, Explanation> {
        let watch = match &mut self.watch {
            Some(watch) => watch,
            None => {
                self.kv.catch_up().await.map_err(|error| error.explain())?;
                let watch = self.kv.watch(self.range.clone(), WatchFrom::Current);
                self.watch.insert(watch.map_err(|error| error.explain())?)
            }
        };
        self.has_begun = true;
        loop {
            match watch.next().await.map_err(|error| error.explain())? {
                KvUpdate::Snapshot {
                    revision,
                    entries,
                    last,
                } => {
                    self.parts.extend(entries);
                    if last {
                        let entries = mem::take(&mut self.parts);
                        return Ok(Step::Snapshot { revision, entries });
                    }
                }
                KvUpdate::Changes { events } => return Ok(Step::Changes(events)),
                _ => {}
            }
        }
    }
}

/// Whether the watch fell behind the history, which a snapshot mends.
pub(super) fn is_compacted(error: &Explanation) -> bool {
    error.code() == codes::COMPACTED
}

/// Whether further attempts are of no use.
pub(super) fn is_final(error: &Explanation) -> bool {
    error.code() == codes::STOPPED || (error.class.retry() == Retry::Never && !is_compacted(error))
}
