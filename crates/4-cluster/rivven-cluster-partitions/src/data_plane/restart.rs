//! [`Restart`]: compares the data that a start has found with what the cluster expects, and tells the cluster the
//! result before the node registers.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use rivven_cluster_runtime::{ProblemKind, catalogue::Problems, raft_handle::RaftHandle};
use rivven_partition::{PartitionMap, Position, ReplicaCommand, Start};
use rivven_raft::Consistency;
use rivven_transport::TaskGroup;
use rivven_types::{BootEpoch, NodeId};
use tokio::sync::{Mutex, SetOnce};

use super::{
    holdings::{self, Extent, Found, Holdings},
    inventory,
    label::Store,
    sealed,
};
use crate::duty::{PartitionKey, batches};

/// Timeout for reading the map, and for committing one command.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Data that this start has found.
#[derive(Debug)]
pub struct Restart {
    me: Start,
    /// First start after the last crash, by the data directory: this one, unless it follows a clean stop.
    intact_since: BootEpoch,
    /// Result of `DataPlane::stored`, ascending.
    pub(super) positions: Option<Vec<(PartitionKey, Position)>>,
    /// Storage, if the data plane names one.
    store: Option<Store>,
    /// Whether the data directory has none of the files that a data plane leaves in it.
    is_without_traces: bool,
    /// Content of the file at `path`. Locked while it is written.
    holdings: Mutex<Holdings>,
    path: PathBuf,
    tasks: TaskGroup,
    finding: SetOnce<Finding>,
}

/// Result of the comparison with the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Finding {
    /// The cluster knows the state of the data, which is intact since this start.
    Recorded(BootEpoch),
    /// The storage belongs to another history. The node does not register.
    ForeignStore,
}

impl Restart {
    /// Reads the holdings in the data directory `dir`.
    pub(super) fn new(
        (me, intact_since): (Start, BootEpoch),
        positions: Option<Vec<(PartitionKey, Position)>>,
        store: Option<Store>,
        (dir, tasks): (&Path, &TaskGroup),
    ) -> Self {
        let path = dir.join(holdings::FILE);
        Self {
            me,
            intact_since,
            positions,
            store,
            is_without_traces: is_without_traces(dir),
            holdings: Mutex::new(sealed::read(&path).unwrap_or_default()),
            path,
            tasks: tasks.clone(),
            finding: SetOnce::new(),
        }
    }

    /// Checks the storage, and records the last crash and the data that is missing. Must precede the registration,
    /// which lets the controller elect this process. Returns whether the node may register.
    pub(crate) async fn record(&self, raft: &RaftHandle, problems: &Problems) -> bool {
        if !self.finding.initialized() {
            match self.compare(raft, problems).await {
                Ok(finding) => drop(self.finding.set(finding)),
                Err(error) => {
                    tracing::info!(node_id = self.me.node, error, "not registered yet; trying again");
                }
            }
        }
        self.is_recorded()
    }

    /// First start after the last crash.
    pub(super) fn intact_since(&self) -> BootEpoch {
        match self.finding.get() {
            Some(Finding::Recorded(since)) => *since,
            Some(Finding::ForeignStore) | None => self.intact_since,
        }
    }

    /// Whether the storage is this node's, and the cluster knows its state.
    pub(super) fn is_recorded(&self) -> bool {
        matches!(self.finding.get(), Some(Finding::Recorded(_)))
    }

    /// Waits until [`Self::is_recorded`], which may be never.
    pub(super) async fn recorded(&self) {
        if *self.finding.wait().await == Finding::ForeignStore {
            std::future::pending().await
        }
    }

    /// Writes the `extents` of the replicas to the data directory, if they have changed. `is_final` says that the node
    /// stops cleanly.
    pub(super) async fn note(
        &self,
        map: &PartitionMap,
        extents: Vec<(PartitionKey, Extent)>,
        is_final: bool,
    ) -> Result<(), String> {
        if !self.is_recorded() {
            return Ok(());
        }
        let mut stored = self.holdings.lock().await;
        let mut holdings = stored.clone();
        // An older map could lack replicas that this node holds.
        if map.node(self.me.node).map(|node| node.registration.start()) == Some(self.me) {
            holdings.settle(|key| in_sync_under(map, key, self.me));
        }
        holdings.note(extents.into_iter(), is_final);
        if holdings != *stored {
            *stored = self.write(holdings).await?;
        }
        Ok(())
    }

    async fn compare(&self, raft: &RaftHandle, problems: &Problems) -> Result<Finding, String> {
        // The local map may be outdated.
        let read = raft.read(Consistency::Linearizable, TIMEOUT, |state| {
            state.partitions.clone()
        });
        let state = read.await.map_err(|error| error.to_string())?.value;
        let map = state.map().clone();
        let positions = self.positions.as_deref().unwrap_or_default();
        let refusal = (self.store.as_ref()).and_then(|store| store.of_other_history(&state, positions));
        if refusal.is_some() {
            problems.note(ProblemKind::ForeignStore, refusal);
            return Ok(Finding::ForeignStore);
        }
        let registered = map.node(self.me.node).map(|node| node.registration.start());
        let registered = registered.filter(|start| start.instance == self.me.instance);
        let registered = registered.map(|start| start.boot_epoch);
        let mut stored = self.holdings.lock().await;
        let (holdings, boot_epoch) = self.judge(stored.clone(), &map, registered);
        if registered.is_some_and(|registered| registered < boot_epoch) {
            for command in self.commands(
                &map,
                Start {
                    boot_epoch,
                    ..self.me
                },
                &holdings,
            ) {
                let proposed = raft.propose_replicas(command, TIMEOUT).await;
                proposed.map_err(|error| error.to_string())?;
            }
        }
        self.claim_store().await?;
        *stored = self.write(holdings).await?;
        if let Some(store) = self
            .store
            .clone()
            .filter(|store| store.are_all_incomplete || !store.incomplete.is_empty())
        {
            // A mark that stays only makes the next start as careful as this one.
            drop(self.tasks.blocking(move || store.remove_marks()).await);
        }
        if let count @ 1.. = stored.lacking().count() {
            tracing::warn!(
                node_id = self.me.node,
                replicas = count,
                "the storage is missing or older than it was; its replicas lead only once they are filled again"
            );
        }
        Ok(Finding::Recorded(boot_epoch))
    }

    /// Holdings of this start, and the first start after the last crash. `registered` is the start of this data
    /// directory that the cluster knows.
    fn judge(
        &self,
        mut holdings: Holdings,
        map: &PartitionMap,
        registered: Option<BootEpoch>,
    ) -> (Holdings, BootEpoch) {
        let incomplete = match &self.store {
            Some(store) if store.are_all_incomplete => held(map, self.me.node).collect(),
            Some(store) => store.incomplete.clone(),
            None => Vec::new(),
        };
        let found = Found {
            boot_epoch: self.me.boot_epoch,
            store: self.store.as_ref().and_then(Store::id),
            positions: self.positions.as_deref(),
            incomplete: &incomplete,
            has_changed: registered.is_some_and(|registered| {
                registered < self.intact_since && !self.is_first_plane(map, registered)
            }),
        };
        let is_tracked = self.store.is_some() || (self.positions.is_some() && holdings.has_extents());
        let is_tracked = is_tracked && !rivven_types::internal::is_planted("missing-as-empty");
        holdings.settle(|key| in_sync_under(map, key, self.me));
        let held = held(map, self.me.node).filter(|_| is_tracked && registered.is_some());
        let has_changed = holdings.start(found, held);
        if self.store.is_none() && registered.is_some() {
            let is_held = |key| in_sync_under(map, key, self.me).is_some();
            holdings.note_filled(self.positions.as_deref().unwrap_or_default(), is_held);
        }
        (
            holdings,
            if has_changed {
                self.me.boot_epoch
            } else {
                self.intact_since
            },
        )
    }

    /// Whether the node has run without a data plane until this start, as before records are turned on.
    ///
    /// Such a node has acknowledged no data, so its empty storage lacks nothing. A data plane writes the holdings before
    /// its node registers. If they are gone, the inventory or the cluster still shows that the process `registered` had one.
    fn is_first_plane(&self, map: &PartitionMap, registered: BootEpoch) -> bool {
        let last = Start {
            boot_epoch: registered,
            ..self.me
        };
        self.is_without_traces && !map.keeps_minimum(last)
    }

    /// Commands that record a crash before `start`.
    fn commands(&self, map: &PartitionMap, start: Start, holdings: &Holdings) -> Vec<ReplicaCommand> {
        let crashed = |positions| ReplicaCommand::Crashed { start, positions };
        let flat = |((topic, partition), position)| (topic, partition, position);
        let lacking: Vec<_> = holdings.lacking().map(flat).collect();
        let lacks = batches(&lacking).map(|positions| ReplicaCommand::Lacks { start, positions });
        let Some(positions) = &self.positions else {
            return [crashed(None)].into_iter().chain(lacks).collect();
        };
        let held = positions
            .iter()
            .filter(|(key, _)| in_sync_under(map, *key, start).is_some());
        let held: Vec<_> = held.copied().map(flat).collect();
        (held.is_empty().then(Vec::new).into_iter())
            .chain(batches(&held))
            .map(|positions| crashed(Some(positions)))
            .chain(lacks)
            .collect()
    }

    async fn claim_store(&self) -> Result<(), String> {
        let Some(store) = self.store.clone() else {
            return Ok(());
        };
        let claim = move || match store.claim() {
            // Only a node that serves can apply retention, and so make room for the next start.
            Err(error) if rivven_disk::is_full(&error) => Ok(()),
            claimed => claimed,
        };
        let claimed = self.tasks.blocking(claim).await.map_err(io::Error::from);
        (claimed.flatten()).map_err(|error| format!("the owner of the storage was not written: {error}"))
    }

    async fn write(&self, holdings: Holdings) -> Result<Holdings, String> {
        let path = self.path.clone();
        let write = move || sealed::write(&path, &holdings).map(|()| holdings);
        let written = self.tasks.blocking(write).await.map_err(io::Error::from);
        (written.flatten()).map_err(|error| format!("{} was not written: {error}", self.path.display()))
    }
}

/// Whether the data directory `dir` has neither holdings nor an inventory. A damaged or unreadable file counts as one.
fn is_without_traces(dir: &Path) -> bool {
    let is_absent = |name| matches!(rivven_disk::exists(&dir.join(name)), Ok(false));
    [holdings::FILE, inventory::FILE].into_iter().all(is_absent)
}

/// Partitions of which `node` holds a replica.
pub(super) fn held(map: &PartitionMap, node: NodeId) -> impl Iterator<Item = PartitionKey> {
    map.topics().flat_map(move |topic| {
        let partitions = (0..).zip(topic.partitions());
        let held = partitions.filter(move |(_, of)| of.replicas().any(|replica| replica == node));
        held.map(move |(number, _)| (topic.id, number))
    })
}

/// Start of the data directory of `me` under which its replica is recorded as in sync. `None` if it holds no replica.
fn in_sync_under(map: &PartitionMap, key: PartitionKey, me: Start) -> Option<Option<BootEpoch>> {
    let partition = map.partition_of(key.0, key.1)?;
    let own = partition
        .in_sync_starts()
        .find(|start| start.instance == me.instance);
    let is_held = partition.replicas().any(|node| node == me.node);
    is_held.then_some(own.map(|start| start.boot_epoch))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_file_of_a_data_plane_is_a_trace_even_if_it_is_damaged() {
        for name in [holdings::FILE, inventory::FILE] {
            let dir = tempfile::tempdir().unwrap();
            assert!(is_without_traces(dir.path()));
            std::fs::write(dir.path().join(name), "").unwrap();
            assert!(!is_without_traces(dir.path()), "{name}");
        }
    }
}
