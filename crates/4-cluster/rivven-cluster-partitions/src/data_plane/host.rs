//! [`PlaneHost`]: the data plane of one node from its start to its stop.

use std::{
    fmt,
    panic::AssertUnwindSafe,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::FutureExt as _;
use rivven_cluster_runtime::StartError;
use rivven_partition::{PartitionMap, Position, Start};
use rivven_transport::{LocalIdentity, TaskGroup};
use tokio::{
    sync::{Mutex, watch},
    time::{sleep, timeout},
};

use super::{
    erased::AnyPlane,
    holdings::{Extent, position_of},
    inventory::{self, CleanStop, Inventory, digest},
    label::Store,
    meter::Meter,
    restart::Restart,
    sealed,
};
use crate::duty::PartitionKey;

/// Minimum interval between writes of the inventory.
const SAVE_INTERVAL: Duration = Duration::from_millis(200);

/// Interval at which the extents of the replicas are written to the data directory, if they have changed.
pub(super) const EXTENT_INTERVAL: Duration = Duration::from_secs(5);

/// Time limit for releasing the partitions that no other node has taken over, and for the calls of `follow` to return.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Progress of a shutdown, between the node and the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Serving,
    Releasing,
    Released,
}

/// Data plane of a node, with its inventory.
pub struct PlaneHost {
    pub(super) plane: Arc<dyn AnyPlane>,
    pub(super) tasks: TaskGroup,
    pub(super) inventory: watch::Sender<Inventory>,
    pub(super) phase: watch::Sender<Phase>,
    /// Report about the previous end of this node, for its registration.
    pub restart: Arc<Restart>,
    pub(super) meter: Arc<Mutex<Meter>>,
    pub(super) me: Start,
    path: PathBuf,
}

impl PlaneHost {
    /// Asks the plane, if there is one, for its data, and compares it with the last stop. The caller has locked the
    /// data directory `dir`.
    ///
    /// # Errors
    /// The storage of the plane belongs to another node.
    pub async fn open(
        plane: Option<Arc<dyn AnyPlane>>,
        dir: &Path,
        local: &LocalIdentity,
        tasks: &TaskGroup,
    ) -> Result<Option<Arc<Self>>, StartError> {
        let Some(plane) = plane else { return Ok(None) };
        let me = Start {
            node: local.node,
            instance: local.instance,
            boot_epoch: local.boot_epoch,
        };
        let path = dir.join(inventory::FILE);
        let mut inventory: Inventory = sealed::read(&path).unwrap_or_default();
        let positions = plane.positions().await;
        let has_data = positions.as_ref().is_some_and(|positions| !positions.is_empty());
        let store = (plane.storage_dir()).map(|dir| Store::open(dir, (local.cluster, me), has_data));
        if let Some(message) = store.as_ref().and_then(Store::of_other_node) {
            return Err(StartError::ForeignStore { message });
        }
        let found = digest(positions.as_deref());
        let clean_stop = inventory.clean_stop.take();
        // A clean stop says nothing about a storage of which neither the positions nor the id can be compared.
        let is_comparable = positions.is_some() || store.is_some();
        let clean_stop = clean_stop.filter(|stop| is_comparable && stop.is_continued_by(me, found));
        let intact_since = clean_stop.map_or(me.boot_epoch, |stop| stop.intact_since);
        Ok(Some(Arc::new(Self {
            plane,
            tasks: tasks.clone(),
            inventory: watch::Sender::new(inventory),
            phase: watch::Sender::new(Phase::Serving),
            restart: Arc::new(Restart::new((me, intact_since), positions, store, (dir, tasks))),
            meter: Arc::default(),
            me,
            path,
        })))
    }

    /// Keeps the extents in the data directory up to date. No duty waits for that. Never returns.
    pub(super) async fn track(&self, map: impl Fn() -> PartitionMap) {
        loop {
            sleep(EXTENT_INTERVAL).await;
            if let Err(error) = self.note_extents(&map(), None).await {
                tracing::debug!(
                    node_id = self.me.node,
                    error,
                    "the extents of the replicas were not written"
                );
            }
        }
    }

    /// Writes the inventory whenever it changes. No duty waits for that. Never returns.
    pub(super) async fn save(&self) {
        let mut changes = self.inventory.subscribe();
        // The sender is part of `self`.
        while changes.changed().await.is_ok() {
            if let Err(error) = self.write(None).await {
                tracing::debug!(
                    node_id = self.me.node,
                    error,
                    "the list of replicas was not written"
                );
                changes.mark_changed();
            }
            sleep(SAVE_INTERVAL).await;
        }
    }

    /// Ends the duties, and lets the plane release the partitions that it still leads. Returns a warning if it has not.
    pub async fn release(&self) -> Option<String> {
        self.phase
            .send_modify(|phase| *phase = Phase::Releasing.max(*phase));
        let mut phase = self.phase.subscribe();
        let released = timeout(RELEASE_TIMEOUT, phase.wait_for(|phase| *phase == Phase::Released));
        let is_late = released.await.is_err();
        is_late.then(|| {
            format!("the data plane has not returned from `release` or `follow` within {RELEASE_TIMEOUT:?}")
        })
    }

    /// Lets the plane flush after its last call, and records a clean stop if `is_intact`. Returns a warning if that
    /// fails.
    pub async fn stop(&self, map: &PartitionMap, is_intact: bool) -> Option<String> {
        let stop = async {
            self.plane.flush().await;
            let positions = self.plane.positions().await;
            let ends = is_intact.then(|| positions.as_deref().unwrap_or_default());
            self.note_extents(map, ends).await?;
            let clean_stop = CleanStop {
                start: self.me,
                intact_since: self.restart.intact_since(),
                digest: digest(positions.as_deref()),
            };
            self.write(is_intact.then_some(clean_stop)).await
        };
        let limit = self.plane.time_limit();
        let cause = match timeout(limit, AssertUnwindSafe(stop).catch_unwind()).await {
            Ok(Ok(Ok(()))) => return None,
            Ok(Ok(Err(error))) => error,
            Ok(Err(_)) => "the data plane panicked while it stopped".to_owned(),
            Err(_) => format!("the data plane has not stopped within {limit:?}"),
        };
        Some(format!("{cause}; the next start counts as one after a crash"))
    }

    /// Writes the extents of the replicas. At a clean stop, `ends` has the positions for those without an extent.
    async fn note_extents(
        &self,
        map: &PartitionMap,
        ends: Option<&[(PartitionKey, Position)]>,
    ) -> Result<(), String> {
        let stored = |key| {
            let end = position_of(ends?, key);
            (end != Position::EMPTY).then_some(Extent::new(Position::EMPTY, end))
        };
        let keys: Vec<_> = self.inventory.borrow().keys().collect();
        let extents = keys
            .into_iter()
            .filter_map(|key| Some((key, self.plane.extent(key).or_else(|| stored(key))?)));
        self.restart.note(map, extents.collect(), ends.is_some()).await
    }

    async fn write(&self, clean_stop: Option<CleanStop>) -> Result<(), String> {
        let mut inventory = self.inventory.borrow().clone();
        let path = self.path.clone();
        inventory.clean_stop = clean_stop;
        let written = self
            .tasks
            .blocking(move || sealed::write(&path, &inventory))
            .await;
        written
            .unwrap_or_else(|error| Err(error.into()))
            .map_err(|error| format!("{} was not written: {error}", self.path.display()))
    }
}

impl fmt::Debug for PlaneHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PlaneHost")
            .field("path", &self.path)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::BoxFuture;
    use rivven_partition::{ReplicaLoad, StorageLimits};
    use rivven_types::{BootEpoch, ClusterId, InstanceId};

    use super::*;
    use crate::data_plane::Call;

    /// Plane without positions, which may name its storage.
    struct Plane(Option<PathBuf>);

    impl AnyPlane for Plane {
        fn call<'a>(&'a self, _: &'a Call) -> BoxFuture<'a, bool> {
            async { true }.boxed()
        }

        fn positions(&self) -> BoxFuture<'_, Option<Vec<(PartitionKey, Position)>>> {
            async { None }.boxed()
        }

        fn storage_dir(&self) -> Option<PathBuf> {
            self.0.clone()
        }

        fn extent(&self, _: PartitionKey) -> Option<Extent> {
            None
        }

        fn replica_load(&self, _: PartitionKey) -> Option<ReplicaLoad> {
            None
        }

        fn storage_limits(&self) -> StorageLimits {
            StorageLimits::default()
        }

        fn flush(&self) -> BoxFuture<'_, ()> {
            async {}.boxed()
        }

        fn time_limit(&self) -> Duration {
            Duration::from_secs(60)
        }
    }

    #[tokio::test]
    async fn a_clean_stop_does_not_vouch_for_a_storage_that_the_plane_tells_nothing_about() {
        for (names_storage, intact_since) in [(true, 1), (false, 2)] {
            let dir = tempfile::tempdir().unwrap();
            let tasks = TaskGroup::current();
            let start = async |boot_epoch| {
                let local = LocalIdentity {
                    cluster: ClusterId::from_bytes([9; 16]),
                    node: 1,
                    instance: InstanceId::from_bytes([1; 16]),
                    boot_epoch: BootEpoch(boot_epoch),
                };
                let plane = Arc::new(Plane(names_storage.then(|| dir.path().join("storage"))));
                let host = PlaneHost::open(Some(plane), dir.path(), &local, &tasks).await;
                host.unwrap().unwrap()
            };
            assert_eq!(start(1).await.stop(&PartitionMap::default(), true).await, None);
            assert_eq!(start(2).await.restart.intact_since(), BootEpoch(intact_since));
        }
    }
}
