//! Reads the sizes of the replicas from the data plane, and serves them to other nodes.

use std::sync::Arc;

use rivven_cluster_controller::usage::wire::{AskUsage, Row};
use rivven_cluster_metadata::published::Published;
use rivven_cluster_runtime::context::Context;
use rivven_partition::PartitionMap;
use rivven_transport::Router;
use tokio::time::{Instant, sleep};

use super::{PlaneHost, host::EXTENT_INTERVAL, meter::Reading};

impl PlaneHost {
    /// Registers the handler that reports the sizes of this node's replicas.
    ///
    /// Also starts a task that samples the sizes periodically. The handler needs earlier samples to compute the rate at
    /// which data is copied to this node. Without the task, there would be no such samples at the first request.
    pub fn serve_usage(
        self: &Arc<Self>,
        router: &Router,
        context: &Arc<Context>,
        published: &Arc<Published>,
    ) {
        let reader = Reader {
            host: Arc::clone(self),
            context: Arc::clone(context),
            published: Arc::clone(published),
        };
        router.serve(AskUsage, &reader, async |reader, question| {
            // Refresh the sizes only when the first page is requested. `after` is the key after which the page begins.
            // For the first page of all replicas, `after` is `None`. For the first page of a single topic, `after` is
            // the highest possible key of the preceding topic, so its partition number is `u32::MAX`.
            let is_first_page = question.after.is_none_or(|(_, number)| number == u32::MAX);
            if is_first_page {
                reader.refresh().await;
            }
            Ok(reader
                .host
                .meter
                .lock()
                .await
                .page(question, reader.host.plane.storage_limits()))
        });
        self.tasks.spawn(async move {
            loop {
                sleep(EXTENT_INTERVAL).await;
                reader.refresh().await;
            }
        });
    }

    fn read_sizes(&self, map: &PartitionMap) -> Vec<Reading> {
        let keys: Vec<_> = self.inventory.borrow().keys().collect();
        let read = |key @ (topic, number)| {
            let load = self.plane.replica_load(key)?;
            let partition = map.partition_of(topic, number)?;
            Some(Reading {
                row: Row {
                    key,
                    bytes: load.bytes,
                    bytes_per_second: load.bytes_per_second,
                },
                is_in_sync: partition.in_sync().any(|node| node == self.me.node),
                is_settled: partition.move_phase().is_none()
                    && partition.in_sync().count() == partition.replicas().len(),
            })
        };
        keys.into_iter().filter_map(read).collect()
    }
}

#[derive(Clone)]
struct Reader {
    host: Arc<PlaneHost>,
    context: Arc<Context>,
    published: Arc<Published>,
}

impl Reader {
    async fn refresh(&self) {
        let mut meter = Arc::clone(&self.host.meter).lock_owned().await;
        if meter.is_recent(Instant::now()) {
            return;
        }
        let map = self.published.read(|state| state.map().clone());
        let host = Arc::clone(&self.host);
        let now = Instant::now();
        self.context
            .scan(&self.published, move || meter.record(now, host.read_sizes(&map)))
            .await;
    }
}
