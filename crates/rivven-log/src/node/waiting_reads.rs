//! Limit of the reads of one caller that wait at this node.
//!
//! Callers keep to a lower limit by themselves, except those of earlier releases. Their reads would take all their slots
//! for calls to this node, which their replication and their writes need too.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::{Arc, Mutex},
};

use rivven_cluster::{NodeId, transport::PeerIdentity};
use rivven_types::InstanceId;

use super::state::lock;

/// Maximum number of reads of one caller that wait as long as they ask for.
const MAX_LONG_WAITS: usize = 160;

/// Longest wait of further reads. It is not zero, because those callers repeat a read at once.
const SHORT_WAIT_MS: u32 = 100;

/// Number of long waits by caller.
#[derive(Default)]
pub(super) struct WaitingReads(Mutex<BTreeMap<(NodeId, InstanceId), usize>>);

/// Counts a long wait until it is dropped.
pub(super) struct LongWait(Arc<WaitingReads>, (NodeId, InstanceId));

impl WaitingReads {
    /// Counts a long wait of `caller`, or shortens it.
    pub(super) fn admit(self: &Arc<Self>, caller: &PeerIdentity, wait_ms: &mut u32) -> Option<LongWait> {
        if *wait_ms <= SHORT_WAIT_MS {
            return None;
        }
        let mut counts = lock(&self.0);
        let key = (caller.node, caller.instance);
        let count = counts.entry(key).or_default();
        if *count >= MAX_LONG_WAITS {
            *wait_ms = SHORT_WAIT_MS;
            return None;
        }
        *count += 1;
        Some(LongWait(Arc::clone(self), key))
    }
}

impl Drop for LongWait {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = lock(&self.0.0).entry(self.1) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}
