//! Limits how many reads of one caller may wait for new records at this node.
//!
//! A caller can have only a limited number of calls to this node in flight. Waiting reads could use up that limit, and
//! so block the caller's replication and writes. Callers of this release avoid that by limiting their own waiting reads
//! more strictly. Callers of earlier releases do not.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::{Arc, Mutex},
};

use rivven_cluster::{NodeId, transport::PeerIdentity};
use rivven_types::{InstanceId, internal::lock};

/// Maximum number of reads per caller that may wait for as long as they request. Further reads wait only briefly.
const MAX_LONG_WAITS: usize = 160;

/// Maximum wait of a read whose caller already has `MAX_LONG_WAITS` reads waiting. The wait is not zero, because the
/// caller sends the next read as soon as it gets an empty answer.
const SHORT_WAIT_MS: u32 = 100;

/// Number of long-waiting reads of each caller.
#[derive(Default)]
pub(super) struct WaitingReads(Mutex<BTreeMap<(NodeId, InstanceId), usize>>);

/// Guard that counts one long-waiting read against its caller's limit, until the guard is dropped.
pub(super) struct LongWait {
    reads: Arc<WaitingReads>,
    caller: (NodeId, InstanceId),
}

impl WaitingReads {
    /// Admits a read that asks to wait up to `wait_ms` for new records. A long wait counts against the limit of
    /// `caller`. If the caller has already reached that limit, shortens `wait_ms` instead.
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
        Some(LongWait {
            reads: Arc::clone(self),
            caller: key,
        })
    }
}

impl Drop for LongWait {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = lock(&self.reads.0).entry(self.caller) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}
