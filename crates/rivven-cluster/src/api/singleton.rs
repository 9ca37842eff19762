//! [`Cluster::singleton`].

use std::sync::Arc;

use futures_util::FutureExt as _;
use rivven_cluster_client::{LockError, Requester};
use rivven_cluster_singleton::{self as singleton, JobResult, Singleton, SingletonRun};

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
    /// | The job returns | Another node starts it at once, or this one after a second |
    /// | The job returns an error, or panics | The same, but this node's pause doubles up to 30 s. After three failures in a row it reports `singleton-failing` |
    ///
    /// `job` is cloned for each run, and returns `()` or [`Result<()>`](crate::Result).
    ///
    /// A job that is done for good has to remember that, for example in [`Self::kv`]. A job that holds a clone of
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
    /// cluster.singleton("billing", async move |run| {
    ///     loop {
    ///         run.check()?;
    ///         println!("send invoices, with token {}", run.token());
    /// #       sent.send(run.token()).await?;
    ///         tokio::select! {
    ///             () = run.cancelled() => return Ok(()),
    ///             () = tokio::time::sleep(Duration::from_secs(60)) => {}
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
        J: FnOnce(SingletonRun) -> F + Clone + Send + Sync + 'static,
        F: Future<Output: JobResult> + Send + 'static,
    {
        let job = Arc::new(job);
        // The job is cloned and called within its task, which contains a panic.
        let job = Box::new(move |run: SingletonRun| {
            let job = Arc::clone(&job);
            async move { J::clone(&job)(run).await.into_result() }.boxed()
        });
        let host = singleton::JobHost {
            raft: Arc::clone(&self.0.raft),
            context: Arc::clone(&self.0.context),
            published: Arc::clone(&self.0.published),
            requester: Requester::from(self),
            is_dataless: self.0.plane().is_none(),
            tasks: self.0.tasks.clone(),
        };
        singleton::offer(host, name.into(), job)
    }
}
