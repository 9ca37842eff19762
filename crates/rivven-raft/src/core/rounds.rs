//! [`Rounds`]: gathers the proposals of all connections, and passes them to the core together.
//!
//! The core begins to sync and to replicate as soon as it has an entry, and such a round costs all nodes much more
//! than a further entry does. So proposals that arrive during a busy round share the next one.

use std::{pin::pin, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use openraft::{
    Raft,
    base::BoxStream,
    errors::{ClientWriteError, Fatal},
    raft::WriteResult,
};
use rivven_raft_proto::{command::LogCommand, wire::ProposeResponse};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until},
};

use super::adapter::StateMachineAdapter;
use crate::{runtime::scope::NodeScope, types::TypeConfig};

/// Longest time from the start of a round to that of the next. Slow disks and long links get several rounds at once.
const MAX_HOLD: Duration = Duration::from_millis(5);

/// Number of unanswered messages from which further ones wait. Two callers do not delay each other.
const BUSY: usize = 2;

/// Most messages that wait for their round, and most that one round takes.
const MAX_MESSAGES: usize = 4_096;

/// Queue of the proposals for one core. Clones share it.
#[derive(Clone)]
pub(crate) struct Rounds(mpsc::Sender<Message>);

/// Commands that must be adjacent in the log, and their caller.
struct Message {
    commands: Vec<LogCommand>,
    answer: oneshot::Sender<Written>,
}

/// Outcome of the commands of one message.
#[derive(Default)]
pub(crate) struct Written {
    /// Response to each command. Ends early if the core has ended, which may have written the others too.
    pub(crate) responses: Vec<ProposeResponse>,
    /// Index of the last applied entry.
    pub(crate) last: Option<u64>,
}

impl Rounds {
    /// Starts the task that calls `raft`. It ends with the last clone.
    pub(crate) fn start(raft: Raft<TypeConfig, StateMachineAdapter>, scope: &NodeScope) -> Self {
        let (queue, waiting) = mpsc::channel(MAX_MESSAGES);
        let own = scope.clone();
        drop(
            scope
                .group()
                .spawn(async move { own.run(run(raft, waiting)).await }),
        );
        Self(queue)
    }

    /// Appends `commands`, and waits until they are applied. `None` if the core has ended.
    ///
    /// Cancel safety: if the future is dropped, the commands may still be appended.
    pub(crate) async fn write(&self, commands: Vec<LogCommand>) -> Option<Written> {
        if commands.is_empty() {
            return Some(Written::default());
        }
        let (answer, answered) = oneshot::channel();
        self.0.send(Message { commands, answer }).await.ok()?;
        answered.await.ok()
    }
}

async fn run(raft: Raft<TypeConfig, StateMachineAdapter>, mut waiting: mpsc::Receiver<Message>) {
    let mut rounds = FuturesUnordered::new();
    let mut unanswered = 0;
    let mut next = Vec::new();
    let mut began = Instant::now();
    loop {
        if next.is_empty() {
            tokio::select! {
                biased;
                Some(count) = rounds.next() => unanswered -= count,
                count = waiting.recv_many(&mut next, MAX_MESSAGES) => if count == 0 {
                    return;
                },
            }
            continue;
        }
        // Further messages do not wake this task meanwhile.
        let mut held = pin!(sleep_until(began + MAX_HOLD));
        while unanswered >= BUSY {
            tokio::select! {
                biased;
                Some(count) = rounds.next() => unanswered -= count,
                () = &mut held => break,
            }
        }
        while next.len() < MAX_MESSAGES
            && let Ok(message) = waiting.try_recv()
        {
            next.push(message);
        }
        let mut commands = Vec::with_capacity(next.len());
        let mut callers = Vec::with_capacity(next.len());
        for message in next.drain(..).filter(|message| !message.answer.is_closed()) {
            callers.push((message.commands.len(), message.answer));
            commands.extend(message.commands);
        }
        began = Instant::now();
        if !callers.is_empty()
            && let Ok(results) = raft.client_write_many(commands).await
        {
            unanswered += callers.len();
            rounds.push(answer(results, callers));
        }
    }
}

/// Gives each caller the results of its number of commands. Returns the number of callers.
async fn answer(
    mut results: BoxStream<'static, Result<WriteResult<TypeConfig>, Fatal<TypeConfig>>>,
    callers: Vec<(usize, oneshot::Sender<Written>)>,
) -> usize {
    let all = callers.len();
    for (count, caller) in callers {
        let mut responses = Vec::with_capacity(count);
        let mut last = None;
        while responses.len() < count {
            responses.push(match results.next().await {
                Some(Ok(Ok(done))) => {
                    last = Some(done.log_id.index);
                    let reply = done.response.0;
                    ProposeResponse::Done { reply }
                }
                Some(Ok(Err(ClientWriteError::ForwardToLeader(forward)))) => ProposeResponse::NotLeader {
                    leader: forward.leader_id,
                },
                Some(Ok(Err(error))) => ProposeResponse::Unknown {
                    cause: error.to_string(),
                },
                Some(Err(_)) | None => {
                    drop(caller.send(Written { responses, last }));
                    return all;
                }
            });
        }
        drop(caller.send(Written { responses, last }));
    }
    all
}
