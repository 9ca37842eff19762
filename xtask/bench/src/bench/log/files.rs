//! Least work of three durable copies: each is a file that is appended to and synced, with no network between them.

use std::{fs::File, io::Write as _, path::Path, sync::Arc, time::Duration};

use anyhow::Result;
use rivven_transport::TaskGroup;

use super::setup::RECORD_BYTES;
use crate::bench::load::{self, LoadResults};

/// Writes and syncs `records` at a time to three new files in `dir`, side by side.
pub(super) async fn load(dir: &Path, records: usize, duration: Duration) -> Result<LoadResults> {
    let create = || tempfile::tempfile_in(dir).map(Arc::new);
    let files = [create()?, create()?, create()?];
    let bytes = Arc::new(vec![7; records * RECORD_BYTES]);
    let tasks = TaskGroup::current();
    let append = move |file: Arc<File>| {
        let bytes = Arc::clone(&bytes);
        tasks.blocking(move || (&*file).write_all(&bytes).and_then(|()| file.sync_data()))
    };
    load::run(1, duration, move || {
        let writes = futures_util::future::try_join_all(files.clone().map(&append));
        async { Ok(writes.await?.into_iter().collect::<std::io::Result<()>>()?) }
    })
    .await
}
