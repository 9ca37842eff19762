//! [`Pace`]: limits the rate at which a node sends images (full copies of a state) to other nodes.

use std::{num::NonZeroU64, sync::Mutex, time::Duration};

use rivven_cluster::raft::MIN_SNAPSHOT_RATE;
use rivven_transport_rpc::internal::lock;
use tokio::time::{Instant, sleep_until};

/// Rate limit that is shared by all images (full copies of a state) that a node sends.
pub(crate) struct Pace {
    rate: Option<NonZeroU64>,
    next: Mutex<Instant>,
}

impl Pace {
    pub(crate) fn new(rate: Option<NonZeroU64>) -> Self {
        let rate = rate.map(|rate| rate.max(MIN_SNAPSHOT_RATE));
        Self {
            rate,
            next: Mutex::new(Instant::now()),
        }
    }

    pub(super) async fn admit(&self, bytes: usize) {
        let Some(rate) = self.rate else { return };
        let due = {
            let mut next = lock(&self.next);
            let due = (*next).max(Instant::now());
            *next = due + Duration::from_secs_f64(bytes as f64 / rate.get() as f64);
            due
        };
        sleep_until(due).await;
    }
}
