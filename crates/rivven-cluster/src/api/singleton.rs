//! [`Cluster::singleton`].

use std::sync::Arc;

use futures_util::future::BoxFuture;
use rivven_cluster_client::LockError;
use rivven_cluster_singleton::{self as singleton, Singleton, SingletonRun};

use crate::Cluster;

impl Cluster {
    /// Runs `job` on exactly one of the nodes that call this method with the same `name`, which has the form of the
    /// name of a [lock](crate::Kv::lock).
    ///
    /// | Event | Effect |
    /// |---|---|
    /// | The node of the job dies or is cut off | [`SingletonRun::check`] fails there, and the job is dropped. Then another node starts it, about a second after the death with election timeouts of 150 to 300 ms |
    /// | The node shuts down, or gets the weight 0 | The job is [cancelled](SingletonRun::cancelled). Another node starts it as soon as it has returned |
    /// | The job ignores the cancellation | It is dropped after the [finish time](crate::lifecycle::Lifecycle::finish_time), at its next `.await`. If it blocks its thread, no other node starts it before it returns or its node is down |
    /// | The job returns or panics | Another node starts it at once, or this one after a second |
    ///
    /// So a job that is done for good has to remember that, for example in [`Self::kv`]. A job that holds a clone of
    /// this [`Cluster`] keeps the node running until [`Self::shutdown`].
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # use std::time::Duration;
    /// # use rivven_cluster::{Cluster, ClusterConfig};
    /// # let dir = tempfile::tempdir()?;
    /// # let cluster = Cluster::start(ClusterConfig::dev_cluster(dir.path(), 1)?.remove(0)).await?;
    /// # let (sent, mut invoices) = tokio::sync::mpsc::channel(1);
    /// cluster.singleton("billing", move |run| {
    ///     let sent = sent.clone();
    ///     async move {
    ///         while run.check().is_ok() {
    ///             println!("send invoices, with token {}", run.token());
    /// #           let _ = sent.try_send(run.token());
    ///             tokio::select! {
    ///                 () = run.cancelled() => return,
    ///                 () = tokio::time::sleep(Duration::from_secs(60)) => {}
    ///             }
    ///         }
    ///     }
    /// })?;
    /// # invoices.recv().await.ok_or("the job has not run")?;
    /// # cluster.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`LockError::InvalidName`].
    pub fn singleton<J, F>(&self, name: impl Into<String>, job: J) -> Result<Singleton, LockError>
    where
        J: Fn(SingletonRun) -> F + Send + Sync + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let job = Arc::new(job);
        // The job is called within its task, which contains a panic.
        let job = Box::new(move |run| -> BoxFuture<'static, ()> {
            let job = Arc::clone(&job);
            Box::pin(async move { job(run).await })
        });
        let host = singleton::JobHost {
            raft: Arc::clone(&self.0.raft),
            context: Arc::clone(&self.0.context),
            published: Arc::clone(&self.0.published),
            kv: self.kv(),
            tasks: self.0.tasks.clone(),
        };
        singleton::offer(host, name.into(), job)
    }
}
