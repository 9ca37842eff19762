//! [`OtherSide`]: peers that a recovery has separated from this node.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rivven_types::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{View, accept::names};

/// Silence after which a peer counts as stopped: three comparisons of the foundings.
pub(crate) const STOPPED_AFTER: Duration = Duration::from_secs(30);

/// Peers on the other side of a recovery. Part of a node's health report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sides {
    /// Running peers with a history that the recovery of this node's cluster gave up.
    pub abandoned: BTreeSet<NodeId>,
    /// Running peers of a recovered cluster that gave up the history of this node.
    pub recovered: BTreeSet<NodeId>,
    /// Such recovered peers that have stopped since.
    pub stopped_recovered: BTreeSet<NodeId>,
}

impl Sides {
    /// Reason why this node serves no programs, and the remedy, as the rest of a sentence about the node.
    pub fn abandonment(&self) -> Option<String> {
        let noun = match self.recovered.len() {
            0 => return None,
            1 => "node",
            _ => "nodes",
        };
        let recovered = format!("{noun} {}", names(&self.recovered));
        Some(format!(
            "has the old history of a cluster that was recovered on {recovered}; use {recovered}, and start the old \
             nodes after `rivven-node reset --data-dir DIR`, which keeps their records. To keep the old history instead, \
             stop {recovered} and wait {} s",
            STOPPED_AFTER.as_secs()
        ))
    }
}

/// Peers on the other side of a recovery; each has a certificate of this cluster.
#[derive(Debug, Default)]
pub(super) struct OtherSide {
    /// Abandoned peers, with their last contact.
    abandoned: BTreeMap<NodeId, Instant>,
    /// Recovered peers, with their last contact. Stopping them undoes a recovery.
    recovered: BTreeMap<NodeId, Instant>,
    /// Recovered peers that have stopped, until their next contact.
    stopped_recovered: BTreeSet<NodeId>,
}

impl OtherSide {
    /// Records a comparison of this node's view with that of `peer`.
    pub(super) fn note(&mut self, peer: NodeId, views: (&View, &View), now: Instant) {
        self.abandoned.remove(&peer);
        self.recovered.remove(&peer);
        self.stopped_recovered.remove(&peer);
        let (View::Accepted(mine), View::Accepted(theirs)) = views else {
            return;
        };
        if mine.succeeds(theirs) {
            self.abandoned.insert(peer, now);
        } else if theirs.succeeds(mine) {
            self.recovered.insert(peer, now);
        }
    }

    /// Removes and returns the peers that have stopped.
    pub(super) fn take_stopped(&mut self, now: Instant) -> Vec<NodeId> {
        let silent = self
            .abandoned
            .iter()
            .chain(&self.recovered)
            .filter(|(_, heard)| now - **heard >= STOPPED_AFTER);
        let stopped: Vec<NodeId> = silent.map(|(peer, _)| *peer).collect();
        self.abandoned.retain(|peer, _| !stopped.contains(peer));
        for peer in &stopped {
            if self.recovered.remove(peer).is_some() {
                self.stopped_recovered.insert(*peer);
            }
        }
        stopped
    }

    pub(super) fn sides(&self) -> Sides {
        Sides {
            abandoned: self.abandoned.keys().copied().collect(),
            recovered: self.recovered.keys().copied().collect(),
            stopped_recovered: self.stopped_recovered.clone(),
        }
    }
}
