//! [`SingletonRun`] and [`JobResult`]: what the job of a singleton gets, and what it returns.

use rivven_cluster_client::{BoxError, CompareTarget, Comparison, KvCompare, LockLost, Requester, kv::Held};
use tokio::sync::watch;

/// Output of a singleton's job: `()`, `Result<()>`, or that of an endless loop.
#[diagnostic::on_unimplemented(
    message = "the job of a singleton returns `()` or `rivven_cluster::Result<()>`, not `{Self}`",
    note = "pass an error on with `?`, and end with `Ok(())`"
)]
pub trait JobResult {
    /// Converts the output into a result.
    ///
    /// # Errors
    /// The error of the job.
    fn into_result(self) -> Result<(), BoxError>;
}

impl JobResult for () {
    fn into_result(self) -> Result<(), BoxError> {
        Ok(())
    }
}

// Only one type of error is accepted, so that the compiler infers it in a closure.
impl JobResult for Result<(), BoxError> {
    fn into_result(self) -> Self {
        self
    }
}

/// Names the type `!`, which Rust 1.96 accepts only as that of a function's result.
#[doc(hidden)]
pub trait Returns {
    type Output;
}

impl<T> Returns for fn() -> T {
    type Output = T;
}

impl JobResult for <fn() -> ! as Returns>::Output {
    fn into_result(self) -> Result<(), BoxError> {
        self
    }
}

/// Run of a singleton's job on this node, passed to the job. Clones refer to the same run.
#[derive(Clone, Debug)]
pub struct SingletonRun {
    /// Key of the singleton. The revision of its last change is the token.
    pub(crate) key: String,
    pub(crate) token: u64,
    pub(crate) held: Held,
    pub(crate) cancel: watch::Receiver<bool>,
    pub(crate) requester: Requester,
}

impl SingletonRun {
    /// Fencing token: higher than that of every earlier run, on whichever node. Send it with each request to a
    /// protected resource, which must refuse lower ones than it has seen.
    #[must_use]
    pub const fn token(&self) -> u64 {
        self.token
    }

    /// Whether no other run can have begun. Needs no message. After a failure it always fails.
    ///
    /// As with a [`LockGuard`](rivven_cluster_client::LockGuard::check), only the token protects what happens after the
    /// check, and while the whole machine is suspended.
    ///
    /// # Errors
    /// Another run may have begun. The job is about to be dropped.
    pub fn check(&self) -> Result<(), LockLost> {
        self.held.check()
    }

    /// Condition that is true until this run has ended or was replaced. Pass it to `only_if` of a key, or put it into a
    /// transaction, so that a late write of this run has no effect.
    #[must_use]
    pub fn is_held(&self) -> KvCompare {
        let unchanged = CompareTarget::ModRevision(Comparison::Equal, self.token);
        KvCompare::new(self.key.clone(), unchanged)
    }

    /// Waits until the job has to end: the node shuts down or is drained, [`Singleton::stop`](crate::Singleton::stop) was called, or
    /// [`Self::check`] fails.
    ///
    /// Except in the last case, the job has the node's [finish time](rivven_transport::Lifecycle::finish_time) to end its
    /// work, during which checks succeed.
    ///
    /// Cancel safety: a dropped future has no effect.
    pub async fn cancelled(&self) {
        let mut cancel = self.cancel.clone();
        tokio::select! {
            // An error means that the run is over.
            _ = cancel.wait_for(|cancel| *cancel) => {}
            () = self.held.lost() => {}
        }
    }
}

rivven_cluster_client::handles!(SingletonRun);

impl From<&SingletonRun> for Requester {
    fn from(run: &SingletonRun) -> Self {
        run.requester.clone()
    }
}
