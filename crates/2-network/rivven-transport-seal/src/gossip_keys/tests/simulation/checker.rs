//! Invariants of a simulation run.

use std::{collections::BTreeMap, time::Duration};

use rivven_types::NodeId;
use tokio::time::Instant;

use super::{TICK, world::World};
use crate::{
    datagram::{KeyRing, RingVersion},
    gossip_keys::key_ring_store::{CALL_TIMEOUT, FETCH_INTERVAL},
};

/// Maximum age of a controller's member list when it acts: two steps of one round, each after offers, which
/// take two round trips, and a confirmation.
const PICTURE_AGE: Duration = Duration::from_secs(2);

/// Maximum time for newer keys to pass one link.
///
/// A node that cannot open a datagram asks three of its peers, and a fetch may just have started: one fetch
/// in progress, one without the right peer, one that succeeds. Each takes a call timeout and the pause after
/// it.
const HOP: Duration = CALL_TIMEOUT.saturating_add(FETCH_INTERVAL).saturating_mul(3);

/// Checker of the invariants during a run.
pub(super) struct Checker {
    start: Instant,
    /// Time at which the first key was created. No node can seal before.
    founded: Option<Instant>,
    /// Last known ring of each node.
    seen: BTreeMap<NodeId, RingVersion>,
    /// Key of each epoch that any node has sealed under.
    keys: BTreeMap<u64, String>,
}

impl Checker {
    pub(super) fn new() -> Self {
        Self {
            start: Instant::now(),
            founded: None,
            seen: BTreeMap::new(),
            keys: BTreeMap::new(),
        }
    }

    /// Checks that no two keys are used for the same epoch.
    pub(super) fn sees_ring(&mut self, node: NodeId, ring: &KeyRing) -> Result<(), String> {
        self.founded.get_or_insert_with(Instant::now);
        if self.seen.insert(node, ring.version()) == Some(ring.version()) {
            return Ok(());
        }
        let epoch = ring.current().epoch();
        let text = ring.to_text();
        let line = text.lines().find(|line| line.starts_with("current ")).unwrap();
        let known = self.keys.entry(epoch).or_insert_with(|| line.into());
        if known.as_str() == line {
            return Ok(());
        }
        Err(format!(
            "{node} seals under another key of number {epoch} at {:?}",
            self.start.elapsed()
        ))
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        self.seen.remove(&node);
    }

    /// Checks that reachable nodes can open each other's datagrams. Excuses failures within a grace period
    /// after one of them has gained a reachable node, in which it can fetch the keys.
    ///
    /// There is no grace period for a node that was connected to the same nodes all the time, even
    /// indirectly: no key comes into use before it has it.
    pub(super) fn hears(
        &self,
        world: &World,
        (from, to): (NodeId, NodeId),
        understood: bool,
    ) -> Result<(), String> {
        let settled = world.settled(from).max(world.settled(to));
        let since = self.founded.map_or(settled, |founded| founded.max(settled));
        let (_, links) = world.reached_from(from);
        let excused = since.elapsed() <= PICTURE_AGE + TICK + HOP * links;
        if understood || excused {
            return Ok(());
        }
        Err(format!(
            "{to} does not understand {from} at {:?}, {:?} after either got new company",
            self.start.elapsed(),
            since.elapsed()
        ))
    }
}
