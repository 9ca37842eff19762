//! [`Cache`]: bounds the calls and the memory that callers cause who need sizes.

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
    /// Held while the next offer is made.
    pub(crate) offering: Arc<Mutex<()>>,
    /// Held during any plan, which has the sizes of all partitions in memory.
    pub(crate) planning: Arc<Mutex<()>>,
}

/// Last answers for new partitions.
#[derive(Debug)]
pub(crate) struct Room {
    pub(crate) at: Instant,
    pub(crate) usage: Usage,
}

/// Last plan for the health.
#[derive(Clone, Debug)]
pub(crate) struct Offer {
    pub(crate) at: Instant,
    /// Placement generation that it is based on.
    pub(crate) generation: u64,
    pub(crate) sizes: Option<PlanSizes>,
}
