//! Supervisor of a node's core: restarts it after a full disk, a damaged log or a useless snapshot, and stops the node
//! after any other failure.

#[cfg(test)]
mod tests;

use std::{io, sync::Arc, time::Duration};

use openraft::{ServerState, async_runtime::watch::WatchReceiver};
use rivven_raft_client::{StartError, error::Down};
use rivven_raft_store::{LogMonitor, StoreError};
use rivven_types::codes;
use tokio::time::sleep;

use crate::{
    core::{
        Core, CoreSlot,
        adapter::Fault,
        factory::{CoreFactory, Disk, of_store},
    },
    state::applied::Shared,
    status::StatusSource,
};

/// Interval at which a node with a full disk checks for free space.
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Free space that a node with a full disk waits for. Enough to write the log for a while, so that the node does
/// not stop and start with every file that is deleted.
pub(crate) const MIN_FREE_BYTES: u64 = 8 << 20;

/// Number of received snapshots in a row that may fail to restore before the node stops.
const MAX_NOT_RESTORED: u32 = 3;

/// Number of damages of the log that a running node outlives. A disk that has more needs to be replaced.
const MAX_DAMAGES: u32 = 3;

/// Decision after the end of a core.
#[derive(Debug, PartialEq, Eq)]
enum Next {
    /// Stop the node.
    Stop(String),
    /// Start another core once the disk has space.
    AwaitDiskSpace(String),
    /// Start another core at once.
    Restart(String),
}

/// Keeps a core running until the node is stopped or fails.
pub(crate) async fn supervise(
    factory: CoreFactory,
    slot: Arc<CoreSlot>,
    source: Arc<StatusSource>,
    mut core: Core,
) {
    let node_id = factory.node_id;
    let mut not_restored = 0;
    let mut damages = 0;
    loop {
        factory.spawn_core_tasks(&core, &source);
        publish_leader(&core, &source, &factory.shared).await;
        if source.stop_reason().is_some() {
            slot.set(None);
            return core.end().await;
        }
        let log = core.log.as_ref().and_then(LogMonitor::failure);
        let fault = core.fault.get();
        not_restored = match fault {
            Some(Fault::NotRestored(_)) => not_restored + 1,
            Some(Fault::Full(_)) | None => 0,
        };
        let damage = log
            .clone()
            .filter(|error| error.is_damage() && damages < MAX_DAMAGES);
        damages += u32::from(damage.is_some());
        let next = match &damage {
            Some(damage) => Next::Restart(damage.to_string()),
            None => decide(log.as_deref(), fault, not_restored, || core.final_error()),
        };
        // Callers are told before the cleanup, which may take a while.
        slot.set(None);
        match &next {
            Next::Stop(cause) => stop(node_id, &source, cause.clone()),
            Next::AwaitDiskSpace(cause) => {
                tracing::error!(
                    node_id,
                    cause,
                    "the consensus core has ended; it resumes once the disk has space"
                );
                source.suspend(Down::DiskFull(cause.clone()));
            }
            Next::Restart(cause) => {
                tracing::error!(
                    node_id,
                    cause,
                    "the consensus core has ended; another one replaces it"
                );
                source.suspend(Down::Restarting(cause.clone()));
            }
        }
        core.end().await;
        let started = match next {
            Next::Stop(_) => return,
            Next::AwaitDiskSpace(_) => restart(&factory, true, None).await,
            Next::Restart(_) => restart(&factory, false, damage).await,
        };
        match started {
            Ok(new) => core = new,
            Err(error) => return stop(node_id, &source, error.to_string()),
        }
        slot.set(Some(core.raft.clone()));
        source.set_refilling(core.raft.refill().is_active());
        source.resume(core.raft.metrics());
        tracing::info!(node_id, "the node takes part again");
    }
}

fn stop(node_id: rivven_types::NodeId, source: &StatusSource, cause: String) {
    tracing::error!(
        node_id,
        cause,
        "the Raft node has stopped; repair the cause and restart it"
    );
    source.stop(cause);
}

/// Decides what to do after the end of a core, by the errors of its log, its state machine and the core itself.
fn decide(
    log: Option<&StoreError>,
    fault: Option<&Fault>,
    not_restored: u32,
    final_error: impl FnOnce() -> String,
) -> Next {
    match (log, fault) {
        (Some(error), _) if error.code() == codes::DISK_FULL => Next::AwaitDiskSpace(error.to_string()),
        (Some(error), _) => Next::Stop(error.to_string()),
        (None, Some(Fault::Full(cause))) => Next::AwaitDiskSpace(cause.clone()),
        (None, Some(Fault::NotRestored(cause))) if not_restored < MAX_NOT_RESTORED => {
            Next::Restart(cause.clone())
        }
        (None, Some(Fault::NotRestored(cause))) => Next::Stop(format!(
            "{cause}; {not_restored} snapshots in a row could not be restored, upgrade this node or rebuild \
             it with `rivven-node member replace`"
        )),
        (None, None) => Next::Stop(final_error()),
    }
}

/// Publishes changes of the leader until the core ends or the node is stopped.
async fn publish_leader(core: &Core, source: &StatusSource, shared: &Shared) {
    // The core changes its other metrics with every entry.
    let mut servers = core.raft.server_metrics();
    let mut seen = (0, ServerState::Learner, None);
    loop {
        let (now, node_id) = {
            let server = servers.borrow_and_update();
            let leadership = (server.vote.leader_id.term, server.state, server.current_leader);
            (leadership, server.id)
        };
        if now != seen {
            let (term, state, leader) = now;
            source.set_leadership(term, state, leader);
            if let Some(leader) = leader {
                shared.sender_check().set_leader(leader);
            }
            if (term, leader) != (seen.0, seen.2) && !shared.is_attached() {
                tracing::info!(node_id, term, leader, "leadership");
            }
            seen = now;
        }
        tokio::select! {
            biased;
            () = source.until_stopped() => return,
            changed = servers.changed() => {
                if changed.is_err() {
                    return;
                }
            }
        }
    }
}

/// Starts a new core, after waiting for free disk space if necessary, and with a salvaged log after a `damage`.
async fn restart(
    factory: &CoreFactory,
    mut wait: bool,
    damage: Option<Arc<StoreError>>,
) -> Result<Core, StartError> {
    loop {
        if wait {
            await_disk_space(factory).await.map_err(super::factory::storage)?;
        }
        let started = match damage.clone() {
            Some(cause) => {
                factory
                    .start_salvaged(of_store(StoreError::Poisoned { cause }))
                    .await
            }
            None => factory.start().await,
        };
        match started {
            Err(error) if error.code() == codes::DISK_FULL => wait = true,
            started => return started,
        }
    }
}

async fn await_disk_space(factory: &CoreFactory) -> io::Result<()> {
    let Disk::Dir { log, .. } = &factory.disk else {
        return Ok(());
    };
    loop {
        sleep(DISK_CHECK_INTERVAL).await;
        let log = log.clone();
        let found = factory
            .scope
            .group()
            .blocking(move || log.has_room(MIN_FREE_BYTES));
        match found.await.map_err(io::Error::other)? {
            Ok(true) => return Ok(()),
            Err(error) if !rivven_disk::is_out_of_descriptors(&error) => return Err(error),
            Ok(false) | Err(_) => {}
        }
    }
}
