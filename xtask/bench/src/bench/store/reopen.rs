//! Measurement of opening a long log, and of the memory that writing it needs.

use std::{fs, time::Duration};

use anyhow::Result;
use rivven_raft_store::openraft::storage::RaftLogStorage as _;
use tokio::time::{Instant, sleep};
use xtask_support::usage;

use super::{
    Bench,
    log::{Store, append, entries, options},
};

/// Number of entries per append.
const BATCH: usize = 1024;

impl Bench {
    /// Log with a million entries: memory usage, and duration of opening it.
    pub(super) async fn reopen(&mut self) -> Result<()> {
        let total: u64 = if self.quick { 100_000 } else { 1_000_000 };
        let case = format!("{total} entries");
        if !case.contains(&self.case) {
            return Ok(());
        }
        println!("\na log of {total} entries; an open verifies every page");
        let path = self.path();
        let mut store = Store::open(&path, options())?;
        let resident = || usage::resident_bytes().unwrap_or_default();
        let before = resident();
        let mut tenth = 0;
        let mut whole = 0;
        for start in (0..total).step_by(BATCH) {
            append(&mut store, entries(start..total.min(start + BATCH as u64))).await?;
            whole = resident().saturating_sub(before);
            if start <= total / 10 {
                tenth = whole;
            }
        }
        let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
        let at_tenth = [("at a tenth of them", mib(tenth))];
        self.report
            .add(case.as_str(), "memory", (mib(whole), "MiB"), &at_tenth);
        // Copy of the open files, as after a kill of the process. No checkpoint may change them meanwhile.
        sleep(Duration::from_secs(1)).await;
        let killed = self.path();
        for file in ["redb", "journal"] {
            fs::copy(path.with_extension(file), killed.with_extension(file))?;
        }
        drop(store);
        for (metric, path) in [("reopen", &path), ("reopen killed", &killed)] {
            let begin = Instant::now();
            let mut store = Store::open(path, options())?;
            let took = begin.elapsed().as_secs_f64();
            let last = store.get_log_state().await?.last_log_id.map(|id| id.index);
            anyhow::ensure!(
                last == Some(total - 1),
                "entries are missing: the last is {last:?}"
            );
            self.report.add(case.as_str(), metric, (took, "s"), &[]);
        }
        Ok(())
    }
}
