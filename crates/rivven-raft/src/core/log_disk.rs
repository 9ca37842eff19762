//! Storage of a node's log: a file, or a simulated disk.

use std::{io, sync::Arc};

use rivven_raft_store::{
    LogOptions, NodeDir, RedbLogStore, SimulatedDisk, StoreError, is_refillable, salvage,
};
use rivven_transport_rpc::TaskGroup;

use crate::types::{TypeConfig, codec::LogCodec};

/// Location and writer of a durable log.
#[derive(Clone)]
pub(crate) struct LogDisk {
    pub(crate) dir: Arc<NodeDir>,
    pub(crate) options: LogOptions,
    pub(crate) simulated: Option<SimulatedDisk>,
}

impl LogDisk {
    /// Opens the log. The data directory refuses to create a second log, because a node that forgot its vote could
    /// elect a second leader: see [`Self::salvage`].
    pub(crate) fn open_log(
        &self,
        group: &TaskGroup,
    ) -> Result<RedbLogStore<TypeConfig, LogCodec>, StoreError> {
        let options = self.options.clone();
        let Some(disk) = &self.simulated else {
            return self.dir.open_log(options);
        };
        let (log, owner) = self.dir.open_simulated_log(disk, options)?;
        drop(group.spawn(owner));
        Ok(log)
    }

    /// Salvages the damaged log for a refill. Returns `false`, and changes nothing, if the node is the only voter or
    /// has lost the copy of its vote too. Blocks.
    pub(crate) fn salvage(&self) -> Result<bool, StoreError> {
        let mut path = self.dir.log_path();
        if let Some(disk) = &self.simulated {
            path = disk.path().join(path.file_name().unwrap_or_default());
        }
        if self.simulated.as_ref().is_some_and(SimulatedDisk::is_off) || !is_refillable(&path) {
            return Ok(false);
        }
        let options = LogOptions {
            owner: Some(self.dir.owner()),
            ..LogOptions::default()
        };
        salvage::<TypeConfig, LogCodec>(path, &options).map(|()| true)
    }

    /// Returns whether `bytes` can be written, and at least as much as opening the log takes. Blocks.
    pub(crate) fn has_room(&self, bytes: u64) -> io::Result<bool> {
        match &self.simulated {
            // On a simulated volume with a size, the log shares its space with the data directory.
            Some(disk) if rivven_disk::space(disk.path()).is_err() => Ok(disk.has_room()),
            Some(_) | None => self.dir.has_room(bytes.max(self.dir.journal_bytes())),
        }
    }
}
