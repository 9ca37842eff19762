//! [`Writers`]: the sessions and the queues of updates that the writes of one node or client share.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_raft_client::session::SessionPool;
use rivven_types::internal::lock;
use tokio::time::{Instant, timeout};

use super::queue::Queues;
use crate::kv::backend::Backend;

/// A client shares a session among its writes once two of them begin within this time.
const FREQUENT: Duration = Duration::from_secs(1);

/// Time that a shutdown waits for the sessions to close. Otherwise they expire.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(250);

/// Writers of one node or client, by the name of the caller for which they act. The process itself has the empty name.
#[derive(Debug, Default)]
pub(crate) struct Writers(Mutex<BTreeMap<String, Arc<Writer>>>);

/// State that the writes of one caller share.
#[derive(Debug)]
pub(super) struct Writer {
    backend: Arc<Backend>,
    pub(super) sessions: SessionPool,
    last_write: Mutex<Option<Instant>>,
    pub(super) queues: Queues,
}

impl Writers {
    /// Closes the sessions of the process itself.
    pub(crate) async fn close(&self) {
        let own = lock(&self.0).get("").cloned();
        if let Some(writer) = own
            && let Ok(submitter) = writer.backend.submitter(CLOSE_TIMEOUT)
        {
            let _ = timeout(CLOSE_TIMEOUT, writer.sessions.close(&submitter)).await;
        }
    }

    pub(super) fn of(&self, backend: &Arc<Backend>) -> Arc<Writer> {
        let caller = backend.caller();
        let mut writers = lock(&self.0);
        if let Some(writer) = writers.get(caller) {
            return Arc::clone(writer);
        }
        writers.retain(|_, writer| Arc::strong_count(writer) > 1 || writer.sessions.open_session().is_some());
        let writer = Arc::new(Writer {
            backend: Arc::clone(backend),
            sessions: SessionPool::default(),
            last_write: Mutex::default(),
            queues: Queues::default(),
        });
        writers.insert(caller.to_owned(), Arc::clone(&writer));
        writer
    }
}

impl Writer {
    /// Records the start of a write. Returns whether the write is too rare to share a session.
    pub(super) fn begin_write(&self) -> bool {
        let previous = lock(&self.last_write).replace(Instant::now());
        previous.is_none_or(|began| began.elapsed() >= FREQUENT)
    }
}
