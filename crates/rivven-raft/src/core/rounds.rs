//! [`Rounds`]: gathers the proposals of all connections, and passes them to the Raft core in batches.
//!
//! The core starts a *round* of syncing and replicating as soon as it has an entry. An extra round costs all nodes much
//! more than an extra entry in a round. So proposals that arrive while the core is busy are held back, and share the
//! next round.

use std::{pin::pin, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use openraft::{Raft, errors::ClientWriteError, raft::WriteOption};
use rivven_raft_client::{command::LogCommand, wire::ProposeResponse};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until},
};

use super::adapter::StateMachineAdapter;
use crate::{
    runtime::scope::NodeScope,
    types::{TypeConfig, WriteResults},
};

/// Longest time for which proposals are held back to form a batch, measured from the start of the previous batch.
///
/// After this time, the batch is sent even if the previous one has not completed. With a slow disk or a long link,
/// several batches are therefore in flight at once.
const MAX_HOLD: Duration = Duration::from_millis(5);

/// The Raft core counts as busy while at least this many calls of `Rounds::write` wait for their result. While the core
/// is busy, new proposals are held back and batched.
///
/// The threshold is 2 because, with a threshold of 1, even two concurrent callers would delay each other.
const BUSY: usize = 2;

/// Limit of the messages in the queue, and also of the messages in one batch.
const MAX_MESSAGES: usize = 4_096;

/// Queue of the proposals for one core. Clones share it.
#[derive(Clone)]
pub(crate) struct Rounds(mpsc::Sender<Message>);

/// Commands of one caller, which must be adjacent in the log, and the channel for their result.
struct Message {
    commands: Vec<LogCommand>,
    answer: oneshot::Sender<Written>,
}

/// Outcome of the commands of one message.
#[derive(Default)]
pub(crate) struct Written {
    /// Response to each command. If the Raft core has stopped, the list is shorter than the commands. The commands
    /// without a response may still have been written.
    pub(crate) responses: Vec<ProposeResponse>,
    /// Index of the last applied entry.
    pub(crate) last: Option<u64>,
}

impl Rounds {
    /// Starts the task that passes proposals to `raft`. The task ends when the last clone of the returned queue is
    /// dropped.
    pub(crate) fn start(raft: Raft<TypeConfig, StateMachineAdapter>, scope: &NodeScope) -> Self {
        let (queue, waiting) = mpsc::channel(MAX_MESSAGES);
        let own = scope.clone();
        drop(
            scope
                .group()
                .spawn_essential("raft-proposals", async move { own.run(run(raft, waiting)).await }),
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
        // Wait without polling the queue, so that further messages do not wake this task.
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
            && let Ok(results) = raft.client_write_many(commands, WriteOption::default()).await
        {
            unanswered += callers.len();
            rounds.push(answer(results, callers));
        }
    }
}

/// Distributes `results` to `callers` in order. Each caller gets as many results as it has sent commands. Returns the
/// number of callers.
async fn answer(mut results: WriteResults, callers: Vec<(usize, oneshot::Sender<Written>)>) -> usize {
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
