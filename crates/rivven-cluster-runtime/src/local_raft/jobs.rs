//! [`RunningJobs`]: the jobs of singletons that a node waits for before it stops.

use std::time::Duration;

use tokio::sync::watch;

/// Time that a job gets to end after its cancellation, before it is dropped.
pub const JOB_GRACE: Duration = Duration::from_secs(5);

/// Number of jobs that this node runs, or is about to run or to release.
#[derive(Debug, Default)]
pub struct RunningJobs(watch::Sender<usize>);

impl RunningJobs {
    pub fn begin(&self) -> RunningJob<'_> {
        self.0.send_modify(|count| *count += 1);
        RunningJob(self)
    }

    /// Waits until there are none.
    pub async fn ended(&self) {
        // The sender lives as long as this borrow.
        let _ = self.0.subscribe().wait_for(|count| *count == 0).await;
    }
}

#[derive(Debug)]
pub struct RunningJob<'a>(&'a RunningJobs);

impl Drop for RunningJob<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(|count| *count -= 1);
    }
}
