//! Runtime of a command.

use std::time::Duration;

use super::failure::Failure;

/// Time that tasks have to end after the command.
const GRACE: Duration = Duration::from_secs(2);

/// Time after which an idle thread for blocking work ends. Such threads take turns, so after a burst as many stay as
/// there are calls within this time.
const THREAD_KEEP_ALIVE: Duration = Duration::from_secs(1);

/// Runs `task` on a runtime of its own, and cancels the tasks that remain.
pub(crate) fn block_on<T>(task: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .thread_name("rivven-node")
        .thread_keep_alive(THREAD_KEEP_ALIVE)
        .build()?;
    let result = runtime.block_on(task);
    runtime.shutdown_timeout(GRACE);
    result
}
