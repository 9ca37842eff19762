//! Writes that apply once by themselves.
//!
//! The writes of a process share the sessions of a [`SessionPool`]. A client that writes rarely holds no session
//! between its writes, because a cluster has room for far more clients than sessions. Each of its writes has a session of
//! its own, which costs no round trip, but two more entries of the log.

mod update;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_cluster_metadata::{
    machine::{ClusterState, OpResponse},
    op::Op,
};
use rivven_raft_client::session::SessionPool;
use rivven_types::internal::lock;
use tokio::time::{Instant, timeout};

use super::{Kv, backend::Backend};
use crate::WriteError;

pub(crate) use self::update::{Change, WriteOptions};

/// A client shares a session among its writes once two of them begin within this time.
const FREQUENT: Duration = Duration::from_secs(1);

/// Time that a shutdown waits for the sessions to close. Otherwise they expire.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(250);

/// Writers of one node or client, by the name of the caller for which they act. The process itself has the empty name.
#[derive(Debug, Default)]
pub(super) struct Writers(Mutex<BTreeMap<String, Arc<Writer>>>);

/// State that the writes of one caller share.
#[derive(Debug)]
struct Writer {
    backend: Arc<Backend>,
    sessions: SessionPool,
    last_write: Mutex<Option<Instant>>,
    queues: update::Queues,
}

impl Writers {
    /// Closes the sessions of the process itself.
    pub(super) async fn close(&self) {
        let own = lock(&self.0).get("").cloned();
        if let Some(writer) = own
            && let Ok(submitter) = writer.backend.submitter(CLOSE_TIMEOUT)
        {
            let _ = timeout(CLOSE_TIMEOUT, writer.sessions.close(&submitter)).await;
        }
    }

    fn of(&self, backend: &Arc<Backend>) -> Arc<Writer> {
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
            queues: update::Queues::default(),
        });
        writers.insert(caller.to_owned(), Arc::clone(&writer));
        writer
    }
}

impl Writer {
    /// Records the start of a write. Returns whether the write is too rare to share a session.
    fn begin_write(&self) -> bool {
        let previous = lock(&self.last_write).replace(Instant::now());
        previous.is_none_or(|began| began.elapsed() >= FREQUENT)
    }
}

impl Kv {
    /// Handle whose writes are repeated until their outcome is known or their time is up, and are applied once.
    #[doc(hidden)]
    #[must_use]
    pub const fn applying_once(mut self) -> Self {
        self.applies_once = true;
        self.id = None;
        self
    }

    pub(super) async fn propose_once(&self, op: Op) -> Result<OpResponse, WriteError> {
        let writer = self.guards.writers.of(&self.backend);
        let command = op.into();
        let response = match &*self.backend {
            Backend::Client(remote) if writer.begin_write() => {
                remote.client.propose_exactly_once(command, self.timeout).await
            }
            Backend::Client(_) | Backend::Node(_) => {
                let submitter = self.submitter()?;
                writer.sessions.propose::<ClusterState>(&submitter, command).await
            }
        };
        response?.only().map_err(|other| WriteError::unexpected(&other))
    }
}
