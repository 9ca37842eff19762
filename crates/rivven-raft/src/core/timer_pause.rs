//! Pauses the timer of a core that is blocked, for example by a disk that hangs.
//!
//! The timer writes to a queue of 65,536 notifications, about five times per heartbeat interval. The core is its only
//! reader, but also writes to it after it has saved a vote. With a full queue it would wait for itself forever.

use std::{pin::pin, time::Duration};

use tokio::time::{sleep, timeout};

use crate::core::CoreHandle;

/// Interval of the checks, and time limit for the core to answer one. In twice this time, a timer with a period of 1 ms
/// fills less than a third of the queue.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Pauses the core's timer whenever the core does not answer, until it does. Ends with the core.
pub(crate) async fn pause_while_blocked(core: CoreHandle) {
    loop {
        sleep(CHECK_INTERVAL).await;
        let mut answer = pin!(core.call(|raft| async move { raft.with_raft_state(|_| ()).await }));
        let answer = match timeout(CHECK_INTERVAL, &mut answer).await {
            Ok(answer) => answer,
            Err(_blocked) => {
                core.raft.runtime_config().tick(false);
                let late = answer.await;
                core.raft.runtime_config().tick(true);
                late
            }
        };
        if answer.is_err() {
            return;
        }
    }
}
