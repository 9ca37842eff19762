//! [`Writer`]: writes to keys and partitions as a client, until they acknowledge.

use std::{fmt::Display, time::Duration};

use futures_util::{
    FutureExt as _,
    future::{BoxFuture, join_all},
};
use rivven_cluster::{Client, Cluster, keys::MAX_VALUE_BYTES, topics::Topic};
use tokio::time::{Instant, sleep, timeout};

use super::judge::{Late, Target};
use crate::{
    Trace, World,
    keys::{LARGE_KEY, PROGRESS_KEY},
};

/// Size of a value of the bulk writer.
pub(super) const BULK_BYTES: u32 = 64 << 10;

/// Pause before a failed write is repeated.
const RETRY: Duration = Duration::from_millis(100);

type WritePartition = dyn Fn(Client, Topic, u32) -> BoxFuture<'static, Result<(), String>> + Send + Sync;

/// Client whose links to all nodes are intact.
pub(super) struct Writer {
    trace: Trace,
    client: Client,
    write_partition: Box<WritePartition>,
}

impl Writer {
    pub(super) fn new<E, F, Fut>(world: &World, client: Client, write: F) -> Self
    where
        E: Display,
        F: Fn(Client, Topic, u32) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), E>> + Send + 'static,
    {
        let write_partition = move |client, topic, partition| {
            let written = write(client, topic, partition);
            async { written.await.map_err(|error| error.to_string()) }.boxed()
        };
        Self {
            trace: world.trace().clone(),
            client,
            write_partition: Box::new(write_partition),
        }
    }

    /// Writes to all targets at once, and returns those that have not acknowledged within `limit`.
    pub(super) async fn late(&self, targets: &[Target], limit: Duration) -> Vec<Late> {
        let begun = Instant::now();
        let writes = targets.iter().map(|target| self.repeat(target, limit));
        let late: Vec<_> = join_all(writes).await.into_iter().flatten().collect();
        let done = targets.len() - late.len();
        let all = targets.len();
        let took = begun.elapsed();
        self.trace.event(format_args!(
            "{done} of {all} writes are acknowledged after {took:?}"
        ));
        late
    }

    /// Writes one value of the load through `node`. Returns whether it was acknowledged.
    pub(super) async fn bulk(&self, node: &Cluster) -> bool {
        let written = node.kv().put(LARGE_KEY, vec![b'x'; BULK_BYTES as usize]).await;
        written.inspect(|_| self.trace.count("bulk-writes")).is_ok()
    }

    async fn repeat(&self, target: &Target, limit: Duration) -> Option<Late> {
        let mut error = "no answer".to_owned();
        let attempts = async {
            while let Err(latest) = self.write(target).await {
                error = latest;
                sleep(RETRY).await;
            }
            self.trace.count("acknowledged");
        };
        let is_late = timeout(limit, attempts).await.is_err();
        is_late.then(|| Late {
            target: target.clone(),
            error,
        })
    }

    async fn write(&self, target: &Target) -> Result<(), String> {
        let (key, len) = match target {
            Target::Key => (PROGRESS_KEY, 1),
            Target::LargeValue => (LARGE_KEY, MAX_VALUE_BYTES),
            Target::Partition(topic, partition) => {
                return (self.write_partition)(self.client.clone(), topic.clone(), *partition).await;
            }
        };
        let written = self.client.kv().put(key, vec![b'x'; len]).await;
        written.map(drop).map_err(|error| error.to_string())
    }
}
