//! [`Host`]: a simulated machine, and the program that runs on it.

use std::{fmt, marker::PhantomData, path::PathBuf, sync::Arc, time::Duration};

use rivven_cluster::{Cluster, ClusterConfig, Profile};
use rivven_raft::TaskGroup;
use rivven_types::NodeId;
use tokio::task::JoinHandle;

use crate::{Damage, machine::Machine};

/// Node that a program starts: its configuration, its disk and its tasks.
#[derive(Clone, Debug)]
pub struct Node {
    pub(crate) config: ClusterConfig,
    pub(crate) dir: PathBuf,
    pub(crate) tasks: TaskGroup,
}

impl Node {
    /// Configuration for [`Cluster::start`]. Change what the program needs, but no address and no directory.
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

/// Simulated machine with a program of type `T`.
pub struct Host<T>(Machine, PhantomData<fn() -> T>);

impl<T> fmt::Debug for Host<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Host").field(&self.0.id()).finish()
    }
}

impl<T> Clone for Host<T> {
    fn clone(&self) -> Self {
        Self::new(self.0.clone())
    }
}

impl<T> Host<T> {
    pub(crate) const fn new(machine: Machine) -> Self {
        Self(machine, PhantomData)
    }

    /// Id of the machine's node.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.0.id()
    }

    /// Node that runs here; `None` while the machine is off.
    #[must_use]
    pub fn cluster(&self) -> Option<Cluster> {
        self.0.cluster()
    }

    /// Cuts the power: the program ends at once, and the disk keeps a random part of the unsynced writes.
    pub async fn kill(&self) {
        self.0.kill().await;
    }

    /// Starts the machine and its program, unless it is on.
    pub async fn boot(&self) {
        self.0.boot().await;
    }

    /// Suspends the node, while time goes on.
    pub fn pause(&self) {
        self.0.pause();
    }

    /// Reverts [`Self::pause`].
    pub fn resume(&self) {
        self.0.resume();
    }

    /// Makes every write of the Raft log wait until [`Self::heal_disk`]. Calls of `rivven_disk` take no simulated time,
    /// so other files are not affected.
    pub fn hang_disk(&self) {
        self.0.log().hang();
    }

    /// Makes every sync of the Raft log take this long, until [`Self::heal_disk`].
    pub fn slow_disk(&self, sync: Duration) {
        self.0.slow_disk(sync, Duration::ZERO);
    }

    /// Reverts [`Self::hang_disk`] and [`Self::slow_disk`].
    pub fn heal_disk(&self) {
        self.0.heal_disk();
    }

    /// Turns the machine off until [`Self::boot`], and damages a random file of the node. Files of the program stay
    /// intact.
    ///
    /// The node's unsynced writes reach the disk first, as after a kill. After [`Self::kill`] they are lost, and damage
    /// to the newest log entries then cannot be told from an interrupted write.
    pub async fn damage(&self, damage: Damage) {
        self.0.damage(damage).await;
    }

    /// Sets the profile in [`Node::config`] from the next boot on.
    pub fn set_profile(&self, profile: Profile) {
        self.0.set_profile(Some(profile));
    }
}

impl<T: Send + Sync + 'static> Host<T> {
    /// Program that runs here; `None` while the machine is off or the program starts.
    #[must_use]
    pub fn program(&self) -> Option<Arc<T>> {
        self.0.program()?.downcast().ok()
    }
}
