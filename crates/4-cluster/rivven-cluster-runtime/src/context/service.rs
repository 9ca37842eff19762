//! [`Service`]: the boundary between a node and the protocols that run on it.

use std::{
    any::Any,
    fmt,
    future::ready,
    io::{self, Write},
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use rivven_transport::{Lifecycle, Router, TaskGroup};

use crate::{
    FindingKind,
    status::services::{ServiceFinding, ServiceReport, ServiceSurvey},
};

/// Future that the asynchronous methods of a [`Service`] return. Create it with `Box::pin(async move { .. })`.
pub type ServiceFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Protocol that runs on a node, and takes part in the node's status, backups and shutdown.
///
/// The node calls each method on a separate thread, within the service's [budget](Self::budget). If a method panics or
/// exceeds its budget, the node continues without the result, and reports the problem `service-failed`.
///
/// The node owns its services, so a service should hold a `WeakCluster`, not a `Cluster`.
pub trait Service: Send + Sync + 'static {
    /// Name of the service in the status and in backups. The node calls this method once.
    ///
    /// The name must be the same on all nodes, and consist of 1 to 32 of the characters `a-z`, `0-9` and `-`. Names
    /// that begin with `rivven-` belong to this project.
    fn name(&self) -> &str;

    /// Time and size limits for the other methods of the service. The node calls this method once.
    fn budget(&self) -> ServiceBudget {
        ServiceBudget::default()
    }

    /// Gives the service its node. Register the service's methods and spawn its tasks here. Called once, on the thread that
    /// adds the service, so it must not block.
    ///
    /// A service from `ClusterBuilder::service` starts before the node takes part in the cluster.
    ///
    /// # Errors
    /// A message with cause and remedy. The service is then not added, and a node that is starting does not start.
    fn start_on(self: Arc<Self>, _node: &ServiceNode) -> Result<(), String> {
        Ok(())
    }

    /// Kinds of the findings that the service declares as constants. Default: none. The node calls this method once.
    ///
    /// With them, this node also explains a finding of which another node sends only the code and the message.
    fn finding_kinds(&self) -> &'static [FindingKind] {
        &[]
    }

    /// Whether the cluster's Raft log refers to the service's data. Such a service starts first, hands over last, and a
    /// backup fails without its parts.
    #[doc(hidden)]
    fn is_required(&self) -> bool {
        false
    }

    /// Whether the service stores records, which a backup of the node lacks.
    #[doc(hidden)]
    fn stores_records(&self) -> bool {
        false
    }

    /// Whether the service saves the records and copies the directory, as the settings of `backup` ask.
    #[doc(hidden)]
    fn schedules_backups(&self) -> bool {
        false
    }

    /// Returns the status rows, findings and readiness of the service on this node. Called about once a second, and for
    /// each health report.
    fn report(&self) -> ServiceReport;

    /// Returns the problems that can be detected only by looking at the reports of all members. Called on the node that
    /// answers a request for the cluster's health.
    fn judge(&self, _survey: &ServiceSurvey) -> Vec<ServiceFinding> {
        Vec::new()
    }

    /// Returns the service's data for a backup, split into at most 64 parts. The node calls this method after it has
    /// read the key-value store for the same backup.
    ///
    /// Unless `is_stale` is set, the parts must contain everything that the service has acknowledged. If this method
    /// returns an error, the backup is written without the parts, and is marked as lacking them.
    fn backup(&self, _is_stale: bool) -> ServiceFuture<'_, Result<Vec<BackupPart>, String>> {
        Box::pin(ready(Ok(Vec::new())))
    }

    /// Hands this node's work over to other nodes during a shutdown. Returns warnings for the shutdown report.
    ///
    /// Running work has ended, and clients are refused. Reads, writes, tasks and calls between nodes still work. If other
    /// nodes have called a method of the program meanwhile, this node then refuses them too, and calls `hand_over` once more.
    fn hand_over(&self) -> ServiceFuture<'_, Vec<String>> {
        Box::pin(ready(Vec::new()))
    }

    /// Whether the service can work again after [`Self::hand_over`]. Default: `false`.
    ///
    /// If so, a drain calls `hand_over` too, and repeats it every second while it returns warnings. Until then the node is
    /// not safe to stop. [`Lifecycle::resumed`] tells the service that the drain has ended without a stop.
    fn can_resume(&self) -> bool {
        false
    }

    /// Releases the service's files and threads. Called after a shutdown or `kill` has ended the tasks of the node.
    fn close(&self) -> ServiceFuture<'_, ()> {
        Box::pin(ready(()))
    }
}

/// Node on which a [`Service`] runs. `WeakCluster::from(node)` gives access to the rest of it, such as keys and calls.
#[derive(Debug)]
pub struct ServiceNode {
    pub(super) router: Router,
    pub(super) tasks: TaskGroup,
    /// The `WeakCluster`, whose type belongs to a later layer.
    pub(super) cluster: Box<dyn Any + Send + Sync>,
}

impl ServiceNode {
    /// Handlers for the calls of other nodes and of clients.
    #[must_use]
    pub fn router(&self) -> Router {
        self.router.clone()
    }

    /// New group for tasks that end with the node.
    #[must_use]
    pub fn tasks(&self) -> TaskGroup {
        self.tasks.child()
    }

    /// Phases of the node, in which the service's own work can take part.
    #[must_use]
    pub fn lifecycle(&self) -> Lifecycle {
        self.router.lifecycle()
    }
}

impl AsRef<dyn Any> for ServiceNode {
    fn as_ref(&self) -> &dyn Any {
        &*self.cluster
    }
}

/// Time and disk space that a node grants to a [`Service`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServiceBudget {
    /// Time limit that applies to `hand_over` and to `close`, each separately. Default 5 s; at most 60 s.
    pub stop_time: Duration,
    /// Time limit for calling `backup` and writing the parts that it returns. Default 60 s; at most one hour.
    ///
    /// The node's backup as a whole has a time limit too. If half of that limit is less than `backup_time`, the service
    /// gets only that half.
    pub backup_time: Duration,
    /// Size limit for all parts of one backup. Default 1 GiB. The parts are also limited to a third of the free disk
    /// space.
    pub backup_bytes: u64,
    /// Declares that no method of the service blocks its thread. Default `false`.
    ///
    /// The node then starts no threads for the service. It calls `report` for each status request, so the status is
    /// never stale.
    ///
    /// If this flag is set and a method blocks anyway, it blocks the node's status or shutdown.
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
    /// The function that writes the part, or the reason why there is none.
    pub(super) write: Result<WritePart, String>,
}

impl BackupPart {
    /// Part whose content is written by the function `write`, which may block.
    ///
    /// `name` has 1 to 64 of the characters `a-z`, `0-9`, `_` and `-`. A restore leaves the content in the file
    /// `services/SERVICE/restored/NAME` of the data directory.
    pub fn new(
        name: impl Into<String>,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
    ) -> Self {
        Self {
            name: name.into(),
            write: Ok(Box::new(write)),
        }
    }

    /// Part that cannot be saved, for the reason `cause`. For a service of your program, that is the same as an error of
    /// [`Service::backup`].
    pub fn failed(name: impl Into<String>, cause: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            write: Err(cause.into()),
        }
    }
}

impl fmt::Debug for BackupPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("BackupPart").field(&self.name).finish()
    }
}
