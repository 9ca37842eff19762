//! [`Cache`]: caches sizes and plans, to bound the calls and the memory that requests for sizes cause.

use std::sync::Arc;

use rivven_partition::{PlanSizes, Usage};
use tokio::{
    sync::{Mutex, watch},
    time::Instant,
};

#[derive(Debug, Default)]
pub(crate) struct Cache {
    pub(crate) room: Mutex<Option<Room>>,
    pub(crate) offer: watch::Sender<Option<Offer>>,
    /// Lock that is held while a rebalance plan is computed for the health report, so that only one such computation
    /// runs at a time.
    pub(crate) offering: Arc<Mutex<()>>,
    /// Held while any plan is computed, because each plan keeps the sizes of all partitions in memory.
    pub(crate) planning: Arc<Mutex<()>>,
}

/// Cached size and capacity of each node, used to place new partitions.
#[derive(Debug)]
pub(crate) struct Room {
    pub(crate) at: Instant,
    pub(crate) usage: Usage,
}

/// Last plan that was computed for the health report.
#[derive(Clone, Debug)]
pub(crate) struct Offer {
    pub(crate) at: Instant,
    /// Version (generation) of the replica placement from which the plan was computed.
    pub(crate) generation: u64,
    pub(crate) sizes: Option<PlanSizes>,
}
