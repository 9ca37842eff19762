//! [`Size`]: the size of a replica, for the setting `state-size`.

use std::{sync::Arc, time::Duration};

use rivven_transport_rpc::internal::lock;
use tokio::time::Instant;

use super::data::Replica;
use crate::error::{SIZE_QUOTA, StateError};

const SETTING: &str = "state-size";

/// Shortest time between two measurements, which is also at least so many times the duration of one.
const INTERVAL: Duration = Duration::from_millis(200);
const REST_FACTOR: u32 = 10;

/// Last measurement of the size of an image.
///
/// A measurement reads the whole state, so a command never waits for one. It uses the last, and begins the next if that
/// is due. Without the setting nothing is measured.
#[derive(Default)]
pub(super) struct Size {
    bytes: u64,
    /// Index of the data that was measured.
    index: Option<u64>,
    is_measuring: bool,
    next_at: Option<Instant>,
}

impl Replica {
    /// Refuses a command of a client that may add to a state which has reached its quota.
    pub(super) fn check_size(self: &Arc<Self>) -> Result<(), StateError> {
        let local = &self.local;
        let quota = local
            .node
            .published
            .read(|state| state.map().settings().quantity(SETTING));
        let Some(quota) = quota.filter(|quota| *quota < u64::MAX) else {
            return Ok(());
        };
        let index = local.progress.borrow().index;
        let mut size = lock(&self.size);
        let is_due = size.index != Some(index) && size.next_at.is_none_or(|at| at <= Instant::now());
        if is_due && !size.is_measuring {
            size.is_measuring = true;
            local.node.tasks.spawn(Arc::clone(self).measure_size(index));
        }
        if size.bytes < quota {
            return Ok(());
        }
        let cause = format!(
            "it has {} bytes, and `{SETTING}` allows clients {quota}; send commands that delete, or run `rivven-node \
             settings set {SETTING} SIZE`",
            size.bytes
        );
        Err(StateError::new(SIZE_QUOTA, &local.name, cause))
    }

    async fn measure_size(self: Arc<Self>, index: u64) {
        let began = Instant::now();
        let measured = match self.read(|open| open.machine.size()).await {
            Some(Ok(measure)) => self.local.blocking(measure).await.ok(),
            Some(Err(_)) | None => None,
        };
        let mut size = lock(&self.size);
        size.is_measuring = false;
        size.next_at = Some(Instant::now() + INTERVAL.max(began.elapsed() * REST_FACTOR));
        // The comparison of the replicas reports an image that cannot be written.
        if let Some(bytes) = measured {
            size.bytes = bytes;
            size.index = Some(index);
        }
    }
}
