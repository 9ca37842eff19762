//! Signs that the process of a node's leader runs.

use std::sync::{Mutex, MutexGuard};

use rivven_types::{NodeId, internal::lock};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// Leader whose process may have ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExitedLeader {
    pub(super) node: NodeId,
    pub(super) term: u64,
}

/// Signs that the leader's process runs.
#[derive(Debug)]
pub(crate) struct LeaderSigns(Mutex<Signs>);

#[derive(Debug)]
struct Signs {
    /// Arrival of the last heartbeat or append; the start of this node before the first.
    heard: Instant,
    has_heard: bool,
    /// Leader that has answered although its host refuses. Further refusals say nothing about it.
    behind_firewall: Option<ExitedLeader>,
}

impl Default for LeaderSigns {
    fn default() -> Self {
        Self(Mutex::new(Signs {
            heard: Instant::now(),
            has_heard: false,
            behind_firewall: None,
        }))
    }
}

impl LeaderSigns {
    /// Records the arrival of a heartbeat or append.
    pub(crate) fn hear(&self) {
        let mut signs = self.lock();
        signs.heard = Instant::now();
        signs.has_heard = true;
    }

    /// Whether a heartbeat or append has arrived since the start of this node.
    pub(super) fn has_heard(&self) -> bool {
        self.lock().has_heard
    }

    /// Arrival of the last heartbeat or append.
    pub(crate) fn heard(&self) -> Instant {
        self.lock().heard
    }

    pub(super) fn is_behind_firewall(&self, leader: ExitedLeader) -> bool {
        self.lock().behind_firewall == Some(leader)
    }

    pub(super) fn set_behind_firewall(&self, leader: ExitedLeader) {
        self.lock().behind_firewall = Some(leader);
    }

    fn lock(&self) -> MutexGuard<'_, Signs> {
        lock(&self.0)
    }
}
