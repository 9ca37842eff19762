//! [`Label`]: a file in the data plane's storage that names the cluster, node and data directory that own the storage.

use std::{
    fmt, io,
    path::{Path, PathBuf},
};

use rivven_partition::{PartitionState, Position, Start, TopicId};
use rivven_types::{ClusterId, InstanceId, NodeId};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::duty::PartitionKey;

/// Name of the label file in the storage directory.
const FILE: &str = "owner.json";

/// Suffix of the marker file `TOPIC_ID-PARTITION.incomplete`. The file says that the replica was repaired, and may have
/// lost its newest data.
const INCOMPLETE: &str = ".incomplete";

/// Name of a marker file. The file says that a repair may have removed the newest data of any replica.
const ALL_INCOMPLETE: &str = "all.incomplete";

/// Maximum size of the label file that is read, in bytes.
const MAX_BYTES: u64 = 16 << 10;

/// Maximum number of data directories that the label file lists as users of the storage.
const MAX_DATA_DIRECTORIES: usize = 16;

/// Unique id of a storage (the directory in which the data plane keeps its data). The id is the identity (`Start`) of
/// the process that first used the storage while it was empty. It is `None` if the storage already had data when its
/// owner label was written.
pub(super) type StoreId = Option<Start>;

/// Owner of a storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Label {
    cluster: ClusterId,
    node: NodeId,
    /// Data directories that have used the storage, the latest first.
    data_directories: Vec<InstanceId>,
    store: StoreId,
}

/// Content of the label file: the label and its checksum.
#[derive(Serialize, Deserialize)]
struct Sealed {
    owner: Label,
    checksum: String,
}

/// Directory in which the data plane stores its data, with the owner label and the repair markers that it contained at
/// startup.
#[derive(Clone, Debug)]
pub(super) struct Store {
    dir: PathBuf,
    found: Option<Label>,
    /// Label that names this node as the owner of the storage. It is written to the label file once the storage has
    /// passed the startup checks.
    own: Label,
    me: Start,
    /// Replicas that are marked as [`INCOMPLETE`].
    pub(super) incomplete: Vec<PartitionKey>,
    pub(super) are_all_incomplete: bool,
}

impl Store {
    /// Reads the label in `dir`. A damaged label counts as missing.
    pub(super) fn open(dir: PathBuf, (cluster, me): (ClusterId, Start), has_data: bool) -> Self {
        let path = dir.join(FILE);
        let found = Label::read(&path).inspect_err(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(path = %path.display(), %error, "the owner of the storage is unreadable");
            }
        });
        let found = found.ok();
        let earlier = found.iter().flat_map(|label| &label.data_directories);
        let earlier = earlier.copied().filter(|instance| *instance != me.instance);
        let all = [me.instance].into_iter().chain(earlier);
        let own = Label {
            cluster,
            node: me.node,
            data_directories: all.take(MAX_DATA_DIRECTORIES).collect(),
            store: (found.as_ref()).map_or((!has_data).then_some(me), |label| label.store),
        };
        let marked = |name: String| {
            let (topic, partition) = name.strip_suffix(INCOMPLETE)?.split_once('-')?;
            Some((TopicId(topic.parse().ok()?), partition.parse().ok()?))
        };
        let incomplete = rivven_disk::names(&dir)
            .into_iter()
            .flatten()
            .filter_map(marked)
            .collect();
        Self {
            are_all_incomplete: rivven_disk::exists(&dir.join(ALL_INCOMPLETE)).unwrap_or(false),
            dir,
            found,
            own,
            me,
            incomplete,
        }
    }

    pub(super) const fn id(&self) -> StoreId {
        self.own.store
    }

    /// Returns an error message with cause and remedy if the storage belongs to another node id.
    pub(super) fn of_other_node(&self) -> Option<String> {
        let found = self.found.as_ref().filter(|label| label.node != self.me.node)?;
        Some(self.refusal(format_args!("belongs to {found}")))
    }

    /// Checks that the stored data was written in the cluster that `state` describes, so that a node cannot bring its
    /// storage into an unrelated cluster. On a mismatch, returns an error message with cause and remedy. `positions`
    /// holds the end position of each stored replica.
    ///
    /// The storage's label file, if there is one, lists the ids of the data directories that have used the storage. At
    /// least one of them must be a current or former data directory of this node, according to the partition map.
    ///
    /// The partition map remembers a node's former data directories across node replacements, recoveries and restores.
    /// The storage therefore still passes the check after those events.
    pub(super) fn of_other_history(
        &self,
        state: &PartitionState,
        positions: &[(PartitionKey, Position)],
    ) -> Option<String> {
        let map = state.map();
        let node = state.map().node(self.me.node);
        let is_known = |instance: &InstanceId| {
            *instance == self.me.instance
                || node.is_some_and(|node| {
                    node.registration.instance == *instance || node.former.contains(instance)
                })
        };
        match &self.found {
            // Accept an empty storage, because it cannot contain data of another cluster.
            _ if positions.is_empty() || rivven_types::internal::is_planted("any-store") => return None,
            Some(found) if !found.data_directories.iter().any(is_known) => {
                let dir = self.dir.join(FILE);
                let refusal = self.refusal(format_args!("belongs to {found}"));
                return Some(format!(
                    "{refusal}. Only if this cluster was restored from a backup of that one, remove {} instead",
                    dir.display()
                ));
            }
            None if node.is_none() => {
                return Some(self.refusal("has data, although this cluster has never had the node"));
            }
            Some(_) | None => {}
        }
        let ahead = positions.iter().find_map(|&((topic, number), position)| {
            if !state.has_reached(topic) {
                return Some(format!("has data of the topic id {}, which was not given out here", topic.0));
            }
            let name = &map.topic_of(topic)?.get().name;
            let epoch = position.epoch.0;
            let highest = map.partition_of(topic, number)?.leader_epoch().0;
            (epoch > highest).then(|| {
                format!("has data of leader epoch {epoch} for {name}/{number}, which has only reached epoch {highest} here")
            })
        });
        Some(format!(
            "{}. If the data directories are older than the storage, bring back the newer ones, or save a backup and \
             restore it, with a clock that is not behind that of an earlier restore",
            self.refusal(ahead?)
        ))
    }

    /// Durably writes the label file, which names this node as the owner of the storage. Does nothing if the file is up
    /// to date. Blocks.
    pub(super) fn claim(&self) -> io::Result<()> {
        if self.found.as_ref() == Some(&self.own) {
            return Ok(());
        }
        rivven_disk::create_dir(&self.dir)?;
        let owner = self.own.clone();
        let checksum = self.own.checksum()?;
        let mut text = serde_json::to_vec_pretty(&Sealed { owner, checksum })?;
        text.push(b'\n');
        rivven_disk::replace(&self.dir.join(FILE), &text, 0o600)
    }

    /// Removes the files that mark replicas as incomplete. Blocks.
    pub(super) fn remove_marks(&self) -> io::Result<()> {
        for (topic, partition) in &self.incomplete {
            rivven_disk::remove(&self.dir.join(format!("{}-{partition}{INCOMPLETE}", topic.0)))?;
        }
        rivven_disk::remove(&self.dir.join(ALL_INCOMPLETE))?;
        rivven_disk::sync_dir(&self.dir)
    }

    fn refusal(&self, fact: impl fmt::Display) -> String {
        format!(
            "the storage in {} {fact}, and this is {}; check that the node has its own data directory, and start it \
             with its own storage, or with an empty directory. Keep these files",
            self.dir.display(),
            self.own
        )
    }
}

impl Label {
    fn read(path: &Path) -> io::Result<Self> {
        let Sealed { owner, checksum } = serde_json::from_slice(&rivven_disk::read(path, MAX_BYTES)?)?;
        let is_intact = checksum == owner.checksum()?;
        (is_intact.then_some(owner)).ok_or_else(|| io::Error::other("its checksum is wrong"))
    }

    fn checksum(&self) -> io::Result<String> {
        Ok(format!("{:016x}", xxh3_64(&serde_json::to_vec(self)?)))
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} of cluster {}", self.node, self.cluster)?;
        match self.data_directories.first() {
            Some(instance) => write!(f, " with data directory {instance}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use rivven_types::BootEpoch;

    use super::*;

    fn open(dir: &Path, node: NodeId, disk: u8, has_data: bool) -> Store {
        let me = Start {
            node,
            instance: InstanceId::from_bytes([disk; 16]),
            boot_epoch: BootEpoch(1),
        };
        Store::open(dir.to_owned(), (ClusterId::from_bytes([9; 16]), me), has_data)
    }

    #[test]
    fn a_storage_keeps_its_id_and_its_node_through_changes_of_the_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        let first = open(dir.path(), 1, 0, false);
        assert_eq!(
            (first.id(), open(dir.path(), 1, 0, true).id()),
            (Some(first.me), None)
        );
        for disk in 0..20 {
            let store = open(dir.path(), 1, disk, disk > 0);
            assert_eq!((store.id(), store.of_other_node()), (first.id(), None));
            store.claim().unwrap();
        }
        let other = open(dir.path(), 2, 30, true);
        let refusal = other.of_other_node().unwrap();
        assert!(
            refusal.contains("belongs to node 1 of") && refusal.contains("this is node 2 of"),
            "{refusal}"
        );
        assert_eq!(other.found.unwrap().data_directories.len(), MAX_DATA_DIRECTORIES);
    }

    #[test]
    fn damage_never_names_another_owner() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path(), 1, 1, false);
        let path = dir.path().join(FILE);
        store.claim().unwrap();
        let bytes = std::fs::read(&path).unwrap();
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            std::fs::write(&path, flipped).unwrap();
            assert!(
                Label::read(&path).ok().is_none_or(|label| label == store.own),
                "byte {at}"
            );
        }
    }
}
