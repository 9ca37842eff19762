//! [`OtherSide`]: peers that a recovery has separated from this node.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rivven_types::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::View;

/// Silence after which an abandoned peer counts as stopped: three comparisons of the foundings.
const STOPPED_AFTER: Duration = Duration::from_secs(30);

/// Peers on the other side of a recovery. Part of a node's health report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sides {
    /// Running peers with a history that the recovery of this node's cluster gave up.
    pub abandoned: BTreeSet<NodeId>,
    /// Peers of a recovered cluster that gave up the history of this node.
    pub recovered: BTreeSet<NodeId>,
}

/// Peers on the other side of a recovery; each has a certificate of this cluster.
#[derive(Debug, Default)]
pub(super) struct OtherSide {
    /// Abandoned peers, with their last contact.
    abandoned: BTreeMap<NodeId, Instant>,
    /// Kept through any silence: the history of this node stays abandoned.
    recovered: BTreeSet<NodeId>,
}

impl OtherSide {
    /// Records a comparison of this node's view with that of `peer`.
    pub(super) fn note(&mut self, peer: NodeId, views: (&View, &View), now: Instant) {
        self.abandoned.remove(&peer);
        self.recovered.remove(&peer);
        let (View::Accepted(mine), View::Accepted(theirs)) = views else {
            return;
        };
        if mine.succeeds(theirs) {
            self.abandoned.insert(peer, now);
        } else if theirs.succeeds(mine) {
            self.recovered.insert(peer);
        }
    }

    /// Removes and returns the abandoned peers that have stopped.
    pub(super) fn take_stopped(&mut self, now: Instant) -> Vec<NodeId> {
        let silent = self
            .abandoned
            .iter()
            .filter(|(_, heard)| now - **heard >= STOPPED_AFTER);
        let stopped: Vec<NodeId> = silent.map(|(peer, _)| *peer).collect();
        self.abandoned.retain(|peer, _| !stopped.contains(peer));
        stopped
    }

    pub(super) fn sides(&self) -> Sides {
        Sides {
            abandoned: self.abandoned.keys().copied().collect(),
            recovered: self.recovered.clone(),
        }
    }
}
