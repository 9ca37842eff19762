//! [`Service`]: the boundary between a node and the protocols that run on it.

use std::{
    fmt,
    future::ready,
    io::{self, Write},
    pin::Pin,
    time::Duration,
};

use crate::status::services::{ServiceFinding, ServiceReport, ServiceSurvey};

/// Result of a method of a [`Service`]: `Box::pin(async move { .. })`.
pub type ServiceFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Protocol that runs on a node, and takes part in its status, its backups and its shutdown.
///
/// The node calls each method on a thread of its own, within the service's [budget](Self::budget). If a method panics or
/// takes longer, the node goes on without its result, and reports the problem `service-failed`.
///
/// The node owns its services, so a service should hold a `WeakCluster`, not a `Cluster`.
pub trait Service: Send + Sync + 'static {
    /// Name in the status and in backups, equal on all nodes: 1 to 32 of the characters `a-z`, `0-9` and `-`. Names that
    /// begin with `rivven-` belong to this project. Called once.
    fn name(&self) -> &str;

    /// Limits for the other methods. Called once.
    fn budget(&self) -> ServiceBudget {
        ServiceBudget::default()
    }

    /// Rows, findings and readiness of the service on this node. Called about once a second, and for each health report.
    fn report(&self) -> ServiceReport;

    /// Findings that need the reports of all members. Called on the node that is asked for the health of the cluster.
    fn judge(&self, _survey: &ServiceSurvey) -> Vec<ServiceFinding> {
        Vec::new()
    }

    /// Up to 64 parts for a backup, which has already taken the keys. Unless `is_stale`, they must have all that the
    /// service has acknowledged. After an error, the backup is written without them, and says so.
    fn backup(&self, _is_stale: bool) -> ServiceFuture<'_, Result<Vec<BackupPart>, String>> {
        Box::pin(ready(Ok(Vec::new())))
    }

    /// Passes the work of this node on, during a shutdown. Calls and tasks still work. Returns warnings for the report of
    /// the shutdown.
    fn hand_over(&self) -> ServiceFuture<'_, Vec<String>> {
        Box::pin(ready(Vec::new()))
    }

    /// Releases files and threads, after a shutdown or `kill` has ended the tasks of the node.
    fn close(&self) -> ServiceFuture<'_, ()> {
        Box::pin(ready(()))
    }
}

/// Time and disk space that a node grants to a [`Service`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServiceBudget {
    /// Time limit for `hand_over`, and again for `close`. Default 5 s; at most 60 s.
    pub stop_time: Duration,
    /// Time limit for `backup` and the writing of its parts. Default 60 s; at most an hour, and half of the time limit of
    /// the backup.
    pub backup_time: Duration,
    /// Size of all parts of one backup. Default 1 GiB. They never take more than a third of the free space.
    pub backup_bytes: u64,
    /// Promise that no method blocks its thread. The node then needs no threads for them, and calls `report` for each
    /// status, which is then never old. Default `false`.
    ///
    /// A method that blocks in spite of this promise blocks the status or the shutdown.
    pub never_blocks: bool,
}

impl Default for ServiceBudget {
    fn default() -> Self {
        Self {
            stop_time: Duration::from_secs(5),
            backup_time: Duration::from_secs(60),
            backup_bytes: 1 << 30,
            never_blocks: false,
        }
    }
}

/// Function that writes a part of a backup.
type WritePart = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;

/// Data of a [`Service`] in a backup.
pub struct BackupPart {
    pub(super) name: String,
    pub(super) write: WritePart,
}

impl BackupPart {
    /// Part whose content `write` writes, on a thread that may block. `name` has 1 to 64 of the characters `a-z`, `0-9`,
    /// `_` and `-`. A restore leaves the content in the file `services/SERVICE/restored/NAME` of the data directory.
    pub fn new(
        name: impl Into<String>,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
    ) -> Self {
        Self {
            name: name.into(),
            write: Box::new(write),
        }
    }
}

impl fmt::Debug for BackupPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("BackupPart").field(&self.name).finish()
    }
}
