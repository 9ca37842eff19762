//! [`Redirect`]: sends the callers of a stopping node to another node.
//!
//! A stop ends the tasks that apply commands. A call that still waits for them gets no answer, and its caller needs half
//! a second to notice that. So the node ends all calls of other processes first. Its own program may use the states
//! until the end.

use std::time::Duration;

use rivven_cluster::transport::{Lifecycle, Rejection};
use rivven_types::{Explanation, codes};
use tokio::time::timeout;

/// Time that the commands in progress get to finish. Without a quorum they never do.
const COMMANDS_TIMEOUT: Duration = Duration::from_secs(1);

/// Treatment of a call that is in progress when the node begins to redirect its callers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AtStop {
    /// The call may change the state. The node finishes it, so that the caller learns the outcome.
    Finish,
    /// The call only reads, and may wait for long. The node rejects it at once.
    Reject,
}

/// Calls that other processes make to the states of this node.
#[derive(Debug, Default)]
pub(super) struct Redirect {
    commands: Lifecycle,
}

impl Redirect {
    /// Rejects all further calls, and waits for the commands in progress.
    pub(super) async fn begin(&self) {
        self.commands.stop();
        let finished = self.commands.finished(self.commands.mark());
        drop(timeout(COMMANDS_TIMEOUT, finished).await);
    }

    pub(super) fn has_begun(&self) -> bool {
        !self.commands.takes_work()
    }

    /// Runs `call`, unless the node stops.
    pub(super) async fn guard<T>(
        &self,
        at_stop: AtStop,
        call: impl Future<Output = T>,
    ) -> Result<T, Rejection> {
        match at_stop {
            AtStop::Finish => {
                let _running = self.commands.begin("command").ok_or_else(rejection)?;
                Ok(call.await)
            }
            AtStop::Reject => {
                tokio::select! {
                    biased;
                    () = self.commands.winding_down() => Err(rejection()),
                    answer = call => Ok(answer),
                }
            }
        }
    }
}

/// Rejection after which the clients of all releases ask for another node, and repeat the call there.
pub(super) fn rejection() -> Rejection {
    let error = Explanation::new(codes::SHUTTING_DOWN, "this node is stopping");
    error.with_remedy("call another node").into()
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stop_finishes_commands_and_rejects_reads_and_later_calls() {
        let redirect = Redirect::default();
        let began = Instant::now();
        let command_time = COMMANDS_TIMEOUT / 2;
        let (command, read, waited) = tokio::join!(
            biased;
            redirect.guard(AtStop::Finish, sleep(command_time)),
            redirect.guard(AtStop::Reject, pending::<()>()),
            async {
                redirect.begin().await;
                began.elapsed()
            }
        );
        assert!(command.is_ok() && read.is_err());
        assert_eq!(waited, command_time);
        for at_stop in [AtStop::Finish, AtStop::Reject] {
            assert!(redirect.guard(at_stop, ready(())).await.is_err());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_command_without_a_quorum_does_not_block_the_stop() {
        let redirect = Redirect::default();
        let began = Instant::now();
        tokio::select! {
            biased;
            _ = redirect.guard(AtStop::Finish, pending::<()>()) => {}
            () = redirect.begin() => {}
        }
        assert_eq!(began.elapsed(), COMMANDS_TIMEOUT);
    }
}
