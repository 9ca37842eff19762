//! [`Shared`].

use std::sync::{Arc, Mutex};

use rivven_types::internal::lock;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

use super::state::WorkerState;
use crate::{error::GroupError, groups::Group, offsets::Committer, types::MemberId};

/// State of a worker, its task and its claims.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) group: Group,
    pub(super) id: String,
    pub(super) committer: Committer,
    pub(super) state: Mutex<WorkerState>,
    /// Follows [`WorkerState::version`].
    pub(super) changes: watch::Sender<u64>,
    /// Wakes the task.
    pub(super) wake: Notify,
    /// Whether this process can read keys. While it cannot, the worker lets its session end.
    pub(super) can_read: watch::Sender<bool>,
}

impl Shared {
    pub(super) fn new(group: &Group, member: &MemberId, state: WorkerState) -> Arc<Self> {
        Arc::new(Self {
            group: group.clone(),
            committer: Committer::new(&group.link.kv, group.name(), member),
            id: member.id.clone(),
            changes: watch::Sender::new(state.version()),
            state: Mutex::new(state),
            wake: Notify::new(),
            can_read: watch::Sender::new(true),
        })
    }

    /// Changes the state, and wakes the program if the change affects a claim.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut WorkerState, Instant) -> T) -> T {
        let mut state = lock(&self.state);
        let result = change(&mut state, Instant::now());
        let version = state.version();
        self.changes
            .send_if_modified(|known| std::mem::replace(known, version) != version);
        result
    }

    pub(super) fn stop(&self, failure: Option<GroupError>) {
        self.update(|state, now| state.stop(now, failure));
        self.wake.notify_one();
    }
}
