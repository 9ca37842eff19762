//! [`Host`]: a simulated machine, and the program that runs on it.

use std::{fmt, marker::PhantomData, path::PathBuf, sync::Arc, time::Duration};

use rivven_cluster::{Cluster, ClusterConfig, Profile};
use rivven_disk::SimulatedVolume;
use rivven_types::NodeId;

use crate::{Chance, Damage, Image, Volume, machine::Machine};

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

    /// Shuts the node down in order, and turns the machine off with all its writes on the disk.
    pub async fn stop(&self) {
        self.0.stop().await;
    }

    /// Copies a volume as it is now, unsynced writes included, like a snapshot of a virtual machine.
    #[must_use]
    pub fn copy(&self, volume: Volume) -> Image {
        self.0.copy(volume)
    }

    /// Cuts the power if the machine is on, and replaces a volume by an image of the same kind of volume, from any
    /// machine. Call it from the scenario's own task.
    ///
    /// Until the next [`World::settle`](crate::World::settle), nodes may stop by themselves, and the leaders that this
    /// node knows are not checked. A start that returns an error still fails the run, so keep an expected refusal in
    /// the value of your program.
    pub async fn replace(&self, volume: Volume, image: &Image) {
        self.0.replace(volume, image).await;
    }

    /// Like [`Self::replace`], but the program runs on. The files that it has open stay usable, without a name.
    pub fn overwrite(&self, volume: Volume, image: &Image) {
        self.0.overwrite(volume, image);
    }

    /// Damages a random file of a volume, whether the program runs or not. Checks pause as after [`Self::replace`].
    pub fn damage_volume(&self, volume: Volume, damage: Damage, chance: &mut Chance) {
        self.0.damage_volume(volume, damage, chance);
    }

    /// Stops the node, and runs `command` on a real directory with the files of a volume, which then
    /// [replace](Self::replace) it. For tools that use `std::fs`, such as [`rivven_cluster::offline`].
    pub async fn offline<F: Future>(&self, volume: Volume, command: impl FnOnce(PathBuf) -> F) -> F::Output {
        self.0.offline(volume, command).await
    }

    /// Configuration that the next boot gets as [`Node::config`](crate::Node::config).
    #[must_use]
    pub fn config(&self) -> ClusterConfig {
        self.0.config()
    }

    /// Steps the wall clock of the machine, [`unix_ms`](rivven_cluster::monitoring::unix_ms), to this many milliseconds ahead of the
    /// true time, or behind it.
    pub fn set_clock_offset_ms(&self, offset: i64) {
        self.0.set_clock_offset_ms(offset);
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

    /// Space and file descriptors that the node and the program share, to limit or exhaust them.
    /// [`World::settle`](crate::World::settle) returns what was exhausted, and keeps the size.
    #[must_use]
    pub fn resources(&self) -> &SimulatedVolume {
        self.0.volume()
    }

    /// Sets the memory limit that the node finds from the next boot on. The node sizes its state and its budget by it;
    /// allocations are not counted.
    pub fn set_memory(&self, bytes: u64) {
        self.0.set_memory(bytes);
    }

    /// Sets the profile in [`Node::config`](crate::Node::config) from the next boot on.
    pub fn set_profile(&self, profile: Profile) {
        self.0.set_profile(Some(profile));
    }
}

impl<T: Send + Sync + 'static> Host<T> {
    /// Program that runs here; `None` while the machine is off or the program starts.
    #[must_use]
    pub fn program(&self) -> Option<Arc<T>> {
        self.0.program()?.0.downcast().ok()
    }
}
