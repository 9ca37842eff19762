//! [`StateHost`]: what a node asks of `rivven-state`, which it knows only through this trait.

use std::{
    fmt,
    sync::{Arc, OnceLock, Weak},
};

use futures_util::future::BoxFuture;
use rivven_raft::internal::Attachment;
use tokio::sync::Semaphore;

use crate::StateStatus;

/// Replicas of the states that the program of this node runs.
pub trait StateHost: fmt::Debug + Send + Sync {
    /// Status of each replica.
    fn statuses(&self) -> Vec<StateStatus>;

    /// Image of the state `name`, with every acknowledged command unless it may be stale.
    fn image<'a>(&'a self, name: &'a str, is_stale: bool) -> BoxFuture<'a, Result<Attachment, String>>;

    /// Moves the leaderships to other nodes, and makes the replicas durable. Returns warnings.
    fn hand_over(&self) -> BoxFuture<'_, Vec<String>>;

    /// Closes all files, after the tasks of the node were aborted.
    fn close(&self) -> BoxFuture<'_, ()>;
}

/// States of this node, as its other parts see them.
#[derive(Debug)]
pub struct States {
    /// Weak, since the host owns the context.
    pub(super) host: OnceLock<Weak<dyn StateHost>>,
    /// Permit for the disk space of one backup.
    pub(super) backup: Arc<Semaphore>,
}

impl Default for States {
    fn default() -> Self {
        Self {
            host: OnceLock::new(),
            backup: Arc::new(Semaphore::new(1)),
        }
    }
}
