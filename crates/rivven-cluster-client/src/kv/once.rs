//! Writes that apply once by themselves.
//!
//! The writes of a process share the sessions of a [`SessionPool`]. A client that writes rarely holds no session
//! between its writes, because a cluster has room for far more clients than sessions. Each of its writes has a session of
//! its own, which costs no round trip, but two more entries of the log.

pub(super) mod queue;
mod update;
pub(super) mod writers;

use rivven_cluster_metadata::{
    machine::{ClusterState, OpResponse},
    op::Op,
};

use super::{Kv, backend::Backend};
use crate::WriteError;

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
        let writer = self.guards.shared.writers.of(&self.backend);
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
