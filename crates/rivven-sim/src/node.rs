//! [`Node`]: what a program gets from its simulated machine.

use std::path::PathBuf;

use rivven_cluster::ClusterConfig;
use rivven_raft::wiring::TaskGroup;
use rivven_types::NodeId;
use tokio::task::JoinHandle;

/// Node that a program starts: its configuration, its disk and its tasks.
#[derive(Clone, Debug)]
pub struct Node {
    pub(crate) config: ClusterConfig,
    pub(crate) dir: PathBuf,
    pub(crate) tasks: TaskGroup,
}

impl Node {
    /// Configuration for [`Cluster::start`](rivven_cluster::Cluster::start). Change what the program needs, but no
    /// address and no directory.
    #[must_use]
    pub fn config(&self) -> ClusterConfig {
        self.config.clone()
    }

    /// Id of the node.
    #[must_use]
    pub const fn id(&self) -> NodeId {
        self.config.node_id
    }

    /// Directory for files of the program, on the simulated disk of this machine: `rivven_disk` reads and writes them.
    /// It survives the program, except for unsynced writes.
    ///
    /// Writes through this path fail while the node is paused, and for ever once it has lost its power, so ask again
    /// after each boot. The scenario itself may always write.
    ///
    /// `std::fs` finds a real temporary directory here, whose files `rivven_disk` does not see. No power cut can be
    /// simulated for them, so a power cut of a machine that has such files fails the run.
    #[must_use]
    pub fn dir(&self) -> PathBuf {
        self.dir.clone()
    }

    /// Starts a task of the program, which is suspended and killed together with its node; the result is then `None`.
    /// A task of `tokio::spawn` goes on instead.
    pub fn spawn<F>(&self, task: F) -> JoinHandle<Option<F::Output>>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.tasks.spawn(task)
    }
}
