//! Detects files of the data directory that are deleted or replaced while the node runs. Writes do not reveal this,
//! because writes to a file that is already open still succeed.

use std::{path::Path, sync::Arc, time::Duration};

use rivven_cluster_runtime::{ProblemKind, context::Context};
use rivven_disk::File;
use rivven_transport::TaskGroup;

/// Files that hold the node's identity, votes and log entries. Other nodes rely on this node keeping that data.
const FILES: [&str; 3] = ["identity.json", "log.redb", "log.journal"];

/// Name of the lock file of the data directory. The node never replaces this file, so a different file at its path
/// means that the whole directory was replaced.
const LOCK: &str = "lock";

/// Interval at which the node checks that its files still exist.
const INTERVAL: Duration = Duration::from_secs(2);

/// Raises [`ProblemKind::FilesMissing`] if two checks in a row miss a file that existed earlier. Never returns.
///
/// One check is not enough, because the journal file is absent for a moment while the Raft log is reopened. `is_open`
/// tells whether Raft has its log open.
pub(super) async fn watch(context: &Context, tasks: &TaskGroup, is_open: impl Fn() -> bool) {
    let dir = &context.config.data_dir;
    let path = dir.join(LOCK);
    let lock = Arc::new(
        tasks
            .blocking(move || File::open(&path).ok())
            .await
            .unwrap_or_default(),
    );
    // `seen` lists the files that any check so far has found. `absent` lists those files in `seen` that the last check
    // did not find.
    let mut seen: Vec<&str> = Vec::new();
    let mut absent: Vec<&str> = Vec::new();
    loop {
        let data_dir = dir.clone();
        let log_dir = context.log_dir().to_owned();
        let lock = Arc::clone(&lock);
        let found = tasks
            .blocking(move || existing(&data_dir, &log_dir, Option::as_ref(&lock)))
            .await;
        let found = found.unwrap_or_else(|_| seen.clone());
        let before = std::mem::take(&mut absent);
        absent.extend(seen.iter().filter(|file| is_open() && !found.contains(file)));
        seen = FILES
            .into_iter()
            .filter(|file| seen.contains(file) || found.contains(file))
            .collect();
        let missing: Vec<&str> = absent
            .iter()
            .copied()
            .filter(|file| before.contains(file))
            .collect();
        let message = (!missing.is_empty()).then(|| {
            let dir = dir.display();
            let files = missing.join(", ");
            let remedy = ProblemKind::FilesMissing.remedy();
            format!("{dir} no longer has {files} as the node wrote them, so the next start lacks what the node writes now; {remedy}")
        });
        context.problems.note(ProblemKind::FilesMissing, message);
        context.pause(INTERVAL).await;
    }
}

/// Returns the names in [`FILES`] whose files exist. A file that cannot be checked counts as existing, because the Raft
/// log already reports a failing disk. Blocks.
fn existing(dir: &Path, log_dir: &Path, lock: Option<&File>) -> Vec<&'static str> {
    if lock.is_some_and(|lock| lock.is_replaced_at(&dir.join(LOCK))) {
        return Vec::new();
    }
    let exists = |file: &&str| {
        let dir = if file.starts_with("log.") { log_dir } else { dir };
        rivven_disk::exists(&dir.join(file)).unwrap_or(true)
    };
    FILES.into_iter().filter(exists).collect()
}
