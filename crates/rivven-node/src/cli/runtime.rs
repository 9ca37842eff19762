//! Runtime of a command.

use std::{io, time::Duration};

use futures_util::future::LocalBoxFuture;

use super::failure::Failure;

/// Time that tasks have to end after the command.
const GRACE: Duration = Duration::from_secs(2);

/// Time after which an idle thread for blocking work ends. Such threads take turns, so after a burst as many stay as
/// there are calls within this time.
const THREAD_KEEP_ALIVE: Duration = Duration::from_secs(1);

/// Runs `task` on a runtime of its own, and cancels the tasks that remain.
pub(crate) fn block_on<T>(task: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let mut result = None;
    run(Box::pin(async { result = Some(task.await) }))?;
    result.unwrap_or_else(|| unreachable!("the task has ended"))
}

/// Takes the futures of all commands as one type, so that the program has one copy of the runtime's code.
fn run(task: LocalBoxFuture<'_, ()>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .thread_name("rivven-node")
        .thread_keep_alive(THREAD_KEEP_ALIVE)
        .build()?;
    runtime.block_on(task);
    runtime.shutdown_timeout(GRACE);
    Ok(())
}
