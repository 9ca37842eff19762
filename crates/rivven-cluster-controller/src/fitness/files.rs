//! Notices files of the data directory that are deleted while the node runs. Writes to an open file still succeed then.

use std::{path::Path, time::Duration};

use rivven_cluster_runtime::{ProblemKind, context::Context};
use rivven_transport::TaskGroup;

/// Files that hold what the node has promised to others.
const FILES: [&str; 3] = ["identity.json", "log.redb", "log.journal"];

/// Interval of the checks.
const INTERVAL: Duration = Duration::from_secs(2);

/// Notes [`ProblemKind::FilesMissing`] while a file that has existed is absent at two checks in a row: a log that is
/// opened again lacks its journal for a moment. `is_open` tells whether Raft has its log open. Never returns.
pub(super) async fn watch(context: &Context, tasks: &TaskGroup, is_open: impl Fn() -> bool) {
    let dir = &context.config.data_dir;
    let (mut seen, mut absent): (Vec<&str>, Vec<&str>) = Default::default();
    loop {
        let listed = dir.clone();
        let found = tasks.blocking(move || existing(&listed)).await;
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
            let (dir, files, remedy) = (
                dir.display(),
                missing.join(", "),
                ProblemKind::FilesMissing.remedy(),
            );
            format!("{dir} no longer has {files}, so the next start lacks what the node writes now; {remedy}")
        });
        context.problems.note(ProblemKind::FilesMissing, message);
        context.pause(INTERVAL).await;
    }
}

/// Those of [`FILES`] that exist, or may: a failing disk is reported by the log. Blocks.
fn existing(dir: &Path) -> Vec<&'static str> {
    let exists = |file: &&str| rivven_disk::exists(&dir.join(file)).unwrap_or(true);
    FILES.into_iter().filter(exists).collect()
}
