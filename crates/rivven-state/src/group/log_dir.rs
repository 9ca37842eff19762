//! [`LogDir`]: the directory with the Raft log of one group.

use std::{fmt::Display, path::PathBuf, sync::Arc};

use futures_util::FutureExt as _;
use rivven_cluster::{
    NodeId, disk,
    monitoring::unix_ms,
    raft::{
        NodeDir,
        internal::create_log,
        recovery::{OfflineError, recover},
    },
};
use rivven_cluster_metadata::states::StateRecord;

use crate::local::{Local, remove_tree};

/// Name of the file that holds the cluster's founding id. That id identifies the bootstrap with which the cluster's
/// history began.
///
/// When a log is created, this file is written last. A directory without the file therefore has no complete log.
pub(crate) const FOUNDING_FILE: &str = "founding";

/// Name of the directory that records the boot epoch of each state's Raft log. It lies beside the directory `states`.
///
/// The boot epoch counts how often a log has been opened. If a log has a lower boot epoch than this directory records,
/// the log is an outdated copy.
const STARTS_DIR: &str = "state-starts";

/// Permission from a leader to join the leader's group with an empty log.
#[derive(Clone, Copy)]
pub(super) struct Admitted {
    pub(super) term: u64,
    pub(super) leader: NodeId,
}

/// Directory with the Raft log of one group.
///
/// [`Self::open`] tells these cases apart:
///
/// | Found | Meaning | Result |
/// |---|---|---|
/// | no [`FOUNDING_FILE`], or no log | the log was never created completely | `None` |
/// | a lower boot epoch than [`STARTS_DIR`] records | an outdated copy, which lacks votes and entries | error |
/// | the instance id of another data directory | the log of another node | error |
/// | a founding id from before a recovery | the cluster was recovered from this node | the log, with only this member |
/// | anything else | a normal restart | the log |
#[derive(Clone)]
pub(super) struct LogDir {
    local: Arc<Local>,
    id: u64,
    generation: u64,
}

impl LogDir {
    pub(super) fn new(local: &Arc<Local>, record: &StateRecord) -> Self {
        Self {
            local: Arc::clone(local),
            id: record.id,
            generation: record.generation,
        }
    }

    /// Opens the log. Returns `None` if there is no log.
    ///
    /// After a disaster recovery in which this node was the surviving member, also rewrites the group's membership so
    /// that this node is its only member.
    pub(super) async fn open(&self) -> Result<Option<NodeDir>, String> {
        let this = self.clone();
        self.local.blocking(move || this.open_now()).await
    }

    /// Replaces the log by an empty one. `admitted` is the leader's permission to join, or `None` if this node founds
    /// the group.
    pub(super) async fn create(&self, admitted: Option<Admitted>) -> Result<NodeDir, String> {
        let this = self.clone();
        self.local.blocking(move || this.create_now(admitted)).await
    }

    fn open_now(&self) -> Result<Option<NodeDir>, String> {
        let marker = self.path().join(FOUNDING_FILE);
        if !disk::exists(&marker).map_err(|error| self.failed(error))? {
            return Ok(None);
        }
        self.refuse_old_copy()?;
        let found = disk::read(&marker, 64).map_err(|error| self.failed(error))?;
        let dir = self.lock()?;
        if !dir.has_log() {
            return Ok(None);
        }
        let lineage = self.lineage();
        let mut abandoned_foundings = lineage.iter().skip(1);
        if abandoned_foundings.any(|abandoned| abandoned.as_bytes() == found) {
            // `recover` writes the log on the calling thread, so its future is ready at the first poll.
            match recover(&dir, unix_ms())
                .now_or_never()
                .ok_or("its recovery did not end")?
            {
                Ok(_) | Err(OfflineError::NotNeeded { .. }) => self.mark()?,
                Err(error) => return Err(self.failed(error)),
            }
        }
        Ok(Some(dir))
    }

    fn create_now(&self, admitted: Option<Admitted>) -> Result<NodeDir, String> {
        self.clear().map_err(|error| self.failed(error))?;
        let dir = self.lock()?;
        if let Some(Admitted { term, leader }) = admitted {
            let created = create_log(&dir, term, leader)
                .now_or_never()
                .ok_or("its creation did not end")?;
            created.map_err(|error| self.failed(error))?;
        }
        self.mark()?;
        Ok(dir)
    }

    /// Removes the log of this group. The logs of earlier groups are kept, because after a restore they may have
    /// commands that the backup lacks.
    fn clear(&self) -> std::io::Result<()> {
        disk::create_dir(&self.path())?;
        // Remove the marker file first. After a crash, a partly removed log then cannot be mistaken for a complete one.
        disk::remove(&self.path().join(FOUNDING_FILE))?;
        disk::sync_dir(&self.path())?;
        remove_tree(&self.path())?;
        disk::sync_dir(&self.local.dir)
    }

    /// Fails if the log is an outdated copy, that is, if its boot epoch (the number of times that it was opened) is
    /// lower than the one recorded in `STARTS_DIR`. If that record cannot be read, the log is accepted.
    fn refuse_old_copy(&self) -> Result<(), String> {
        let record =
            String::from_utf8(disk::read(&self.starts_file(), 128).unwrap_or_default()).unwrap_or_default();
        let last = record.strip_prefix(&format!("{}{} ", self.prefix(), self.generation));
        let found = NodeDir::open_existing(self.path())
            .map_err(|error| error.to_string())?
            .boot_epoch()
            .0;
        match last
            .and_then(|last| last.parse::<u64>().ok())
            .filter(|last| *last > found)
        {
            Some(last) => Err(self.failed(format!("it is an old copy, from before its start {last}"))),
            None => Ok(()),
        }
    }

    fn starts_file(&self) -> PathBuf {
        self.local
            .node
            .context
            .config
            .data_dir
            .join(STARTS_DIR)
            .join(&self.local.name)
    }

    /// Opens the log directory, which raises its boot epoch. Records the new boot epoch in `STARTS_DIR`, so that an
    /// outdated copy of the log can be detected later.
    fn lock(&self) -> Result<NodeDir, String> {
        let own = &self.local.node.context.local;
        let dir = NodeDir::open(self.path(), own.cluster, own.node, own.instance.to_bytes());
        let dir = dir.map_err(|error| error.to_string())?;
        if dir.instance() != own.instance {
            return Err(self.failed("it belongs to another data directory"));
        }
        let file = self.starts_file();
        let start = format!("{}{} {}", self.prefix(), self.generation, dir.boot_epoch().0);
        let written = file
            .parent()
            .map_or(Ok(()), disk::create_dir)
            .and_then(|()| disk::replace(&file, start.as_bytes(), 0o600));
        written
            .map(|()| dir)
            .map_err(|error| format!("{}: {error}", file.display()))
    }

    /// Writes the id of the cluster's current history to `FOUNDING_FILE`. The presence of this file also marks the log
    /// as completely created.
    fn mark(&self) -> Result<(), String> {
        let founding = self.lineage().into_iter().next().unwrap_or_default();
        let written = disk::replace(&self.path().join(FOUNDING_FILE), founding.as_bytes(), 0o600);
        written.map_err(|error| self.failed(error))
    }

    /// Returns the cluster's founding ids. Each id identifies one history of the cluster. The current history comes
    /// first, followed by the earlier histories that recoveries have abandoned.
    fn lineage(&self) -> Vec<String> {
        let founding = self.local.node.context.founders.accepted();
        founding
            .iter()
            .flat_map(|founding| founding.lineage())
            .map(|id| id.to_string())
            .collect()
    }

    fn prefix(&self) -> String {
        format!("log-{:016x}-", self.id)
    }

    fn path(&self) -> PathBuf {
        self.local
            .dir
            .join(format!("{}{}", self.prefix(), self.generation))
    }

    fn failed(&self, error: impl Display) -> String {
        format!("{}: {error}", self.path().display())
    }
}
