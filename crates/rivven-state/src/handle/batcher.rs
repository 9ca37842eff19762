//! [`Batcher`]: sends the commands of a handle, one batch at a time. Commands that arrive meanwhile form the next batch,
//! so many callers share one entry of the log.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use rivven_cluster::transport::random_bytes;
use rivven_types::{codes, internal::lock};
use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};

use super::{
    batch_limit::BatchLimit,
    receipt::Receipt,
    route::{Called, Route, Use},
    type_check::Half,
};
use crate::{
    error::StateError,
    machine::EncodedCommand,
    wire::{
        Answered, Batch, Commands, FetchAnswers, Key, MAX_BATCH, MAX_REPLY_BYTES, MAX_REQUEST_BYTES, Propose,
        Proposed, Submission, Submit, Submitted,
    },
};

/// Memory limit for the commands that wait in one handle. Each command counts as its own size plus `OVERHEAD` bytes.
const MAX_WAITING_BYTES: usize = 64 << 20;
const OVERHEAD: usize = 256;

/// A caller waits this long past its deadline, so that it can still learn the cause of a failure.
const GRACE: Duration = Duration::from_millis(20);

/// Index and encoded answer of a command.
type Applied = Result<Receipt<Bytes>, StateError>;

fn applied(Answered { index, answer }: Answered) -> Applied {
    answer.map(|answer| Receipt { index, answer })
}

/// Encoded command that a caller has passed to the handle, with its idempotency key if it has one.
pub(super) struct Proposal {
    pub(super) command: EncodedCommand,
    pub(super) key: Option<Key>,
    pub(super) frees_space: bool,
}

impl Proposal {
    /// Size of the command and its key in a request, in bytes.
    fn len(&self) -> usize {
        self.command.bytes.len() + self.key.map_or(0, |key| key.len())
    }

    /// Whether this proposal and `other` can be sent in the same request.
    fn goes_with(&self, other: &Self) -> bool {
        self.command.version == other.command.version && self.key.is_some() == other.key.is_some()
    }
}

struct Waiting {
    /// Sequence number of the command within its handle.
    number: u64,
    proposal: Proposal,
    deadline: Instant,
    answer: oneshot::Sender<Applied>,
}

impl Waiting {
    fn answer(self, answer: Applied) {
        // The caller may have stopped waiting, so a failed send is ignored.
        let _ = self.answer.send(answer);
    }
}

#[derive(Default)]
struct Line {
    waiting: VecDeque<Waiting>,
    bytes: usize,
    /// Sequence number of the last command that was added to `waiting`.
    last: u64,
    /// Whether the task that sends batches is running.
    is_sending: bool,
    /// Number of the last batch.
    batches: u64,
    /// Highest command index that the handle has seen.
    seen: u64,
    limit: BatchLimit,
    /// Last failure of the batch that is being sent.
    last_failure: Option<StateError>,
}

impl Line {
    /// Removes the next batch from the queue `waiting`. The batch has as many commands as can be sent in one request.
    fn take(&mut self) -> Vec<Waiting> {
        let mut taken = Vec::<Waiting>::new();
        let mut bytes = 0;
        while let Some(next) = self.waiting.front()
            && taken.len() < self.limit.get()
            && taken.first().is_none_or(|first| {
                first.proposal.goes_with(&next.proposal) && bytes + next.proposal.len() <= MAX_REQUEST_BYTES
            })
            && let Some(next) = self.waiting.pop_front()
        {
            self.bytes -= next.proposal.len() + OVERHEAD;
            if !next.answer.is_closed() {
                bytes += next.proposal.len();
                taken.push(next);
            }
        }
        taken
    }
}

fn latest_deadline(commands: &[Waiting]) -> Instant {
    let deadlines = commands.iter().map(|command| command.deadline);
    deadlines.max().unwrap_or_else(Instant::now)
}

pub(super) struct Batcher {
    pub(super) route: Arc<Route>,
    id: [u8; 16],
    line: Mutex<Line>,
}

/// Drop guard of the task that sends batches. If that task is aborted, the guard fails the waiting commands, and lets
/// the next command start a new task.
struct Sending {
    /// Batcher to clean up if the task is aborted. Set to `None` when the task ends normally.
    batcher: Option<Arc<Batcher>>,
}

impl Drop for Sending {
    fn drop(&mut self) {
        if let Some(batcher) = self.batcher.take() {
            let mut line = lock(&batcher.line);
            for waiting in std::mem::take(&mut line.waiting) {
                waiting.answer(Err(batcher.stopped()));
            }
            line.bytes = 0;
            line.is_sending = false;
        }
    }
}

impl Batcher {
    pub(super) fn new(route: Arc<Route>) -> Result<Self, StateError> {
        let id = random_bytes().map_err(|error| StateError::new(error.code(), &route.name, error))?;
        Ok(Self {
            route,
            id,
            line: Mutex::default(),
        })
    }

    pub(super) async fn propose(self: &Arc<Self>, proposal: Proposal, deadline: Instant) -> Applied {
        let (answer, mut answered) = oneshot::channel();
        let (number, was_sending) = {
            let mut line = lock(&self.line);
            if line.bytes >= MAX_WAITING_BYTES {
                let cause = format!(
                    "the fixed limit of {} MiB of commands waits in this handle; back off and repeat",
                    MAX_WAITING_BYTES >> 20
                );
                return Err(StateError::new(codes::OVERLOADED, &self.route.name, cause));
            }
            let number = line.last + 1;
            line.last = number;
            line.bytes += proposal.len() + OVERHEAD;
            line.waiting.push_back(Waiting {
                number,
                proposal,
                deadline,
                answer,
            });
            let was_sending = line.is_sending;
            line.is_sending = true;
            (number, was_sending)
        };
        if !was_sending {
            let batcher = Arc::clone(self);
            let sending = Sending {
                batcher: Some(Arc::clone(self)),
            };
            self.route
                .tasks()
                .spawn(async move { batcher.send_all(sending).await });
        }
        if let Ok(answered) = timeout_at(deadline + GRACE, &mut answered).await {
            return answered.unwrap_or_else(|_| Err(self.stopped().or_acted(true)));
        }
        // The deadline has passed. Close the answer channel, which tells the sending task to drop this command if it is
        // still queued. Hold the lock meanwhile, so that the task cannot take the command from the queue in between.
        let line = lock(&self.line);
        answered.close();
        let is_sent = line.waiting.front().is_none_or(|first| first.number > number);
        let late = || {
            StateError::unavailable(
                &self.route.name,
                "the command was not applied within its time limit",
            )
        };
        answered.try_recv().unwrap_or_else(|_| {
            Err(line
                .last_failure
                .clone()
                .unwrap_or_else(late)
                .not_done()
                .or_acted(is_sent))
        })
    }

    async fn send_all(&self, mut sending: Sending) {
        loop {
            let commands = {
                let mut line = lock(&self.line);
                let commands = line.take();
                if commands.is_empty() {
                    line.is_sending = false;
                    sending.batcher = None;
                    return;
                }
                commands
            };
            self.complete(commands).await;
            // Yield, so that the callers that were just answered can queue their next commands in time for the next
            // batch.
            tokio::task::yield_now().await;
        }
    }

    /// Sends `commands`, and answers their callers.
    async fn complete(&self, mut commands: Vec<Waiting>) {
        while !commands.is_empty() {
            let results = self.send(&commands).await.unwrap_or_else(|error| {
                let refused = |_| Answered::refused(error.clone());
                commands.iter().map(refused).collect()
            });
            // A state that has reached its size quota refuses a whole request unless every command in it frees space.
            // Commands that free space may thus be refused only because of the other commands in their batch. Resend
            // them in a batch of their own.
            let is_mixed = commands.iter().any(|command| !command.proposal.frees_space);
            let goes_again = |(command, result): &(Waiting, Answered)| {
                let is_refused =
                    |error: &StateError| error.is(codes::STATE_SIZE_QUOTA) && !error.may_have_acted();
                is_mixed && command.proposal.frees_space && result.answer.as_ref().is_err_and(is_refused)
            };
            let deadline = latest_deadline(&commands);
            let (again, ended): (Vec<_>, Vec<_>) = commands.into_iter().zip(results).partition(goes_again);
            self.deliver(ended, deadline).await;
            commands = again.into_iter().map(|(command, _)| command).collect();
        }
    }

    /// Passes each command's result to its caller. If a command's answer did not fit into the node's reply, first
    /// fetches that answer from the node.
    async fn deliver(&self, mut open: Vec<(Waiting, Answered)>, deadline: Instant) {
        let count = open.iter().filter(|(_, result)| result.index > 0).count();
        let mut largest_answer = 0;
        loop {
            let is_lacking = |result: &Answered| {
                result
                    .answer
                    .as_ref()
                    .is_err_and(|error| error.is(codes::ANSWER_LOST))
            };
            for (command, result) in open.extract_if(.., |(_, result)| !is_lacking(result)) {
                largest_answer = largest_answer.max(result.answer.as_ref().map_or(0, Bytes::len));
                command.answer(applied(result));
            }
            if !self.fetch(&mut open, deadline).await {
                break;
            }
        }
        for (command, result) in open {
            // The usual reason for a lost answer is its size. Assume the maximum size, so that the next batch is small.
            largest_answer = MAX_REPLY_BYTES;
            command.answer(applied(result));
        }
        lock(&self.line).limit.record(count, largest_answer);
    }

    /// Fetches from the node the missing answers of the commands in `open`. Returns `false` if no answer was fetched,
    /// for example because the node no longer has the answers.
    async fn fetch(&self, open: &mut [(Waiting, Answered)], deadline: Instant) -> bool {
        let mut indexes = Vec::from_iter(open.iter().map(|(_, result)| result.index));
        indexes.sort_unstable();
        indexes.dedup();
        // A request fetches one range of consecutive indexes, but the indexes of a batch may have gaps. A gap arises
        // when a command repeats an idempotency key, and so gets the index of its first attempt. Send one request for
        // each range.
        for run in indexes.chunk_by(|one, next| one + 1 == *next) {
            let first = run.first().copied().unwrap_or_default();
            let request = self.route.request(first..first + run.len().min(MAX_BATCH) as u64);
            let Ok(Ok(answers)) = self.route.attempt::<FetchAnswers>(&request, deadline).await else {
                continue;
            };
            let mut has_any = false;
            for (_, result) in open.iter_mut() {
                let at = result
                    .index
                    .checked_sub(first)
                    .and_then(|at| usize::try_from(at).ok());
                if let Some(Ok(answer)) = at.and_then(|at| answers.get(at)) {
                    result.answer = Ok(answer.clone());
                    has_any = true;
                }
            }
            if has_any {
                return true;
            }
        }
        false
    }

    async fn send(&self, commands: &[Waiting]) -> Result<Vec<Answered>, StateError> {
        let deadline = latest_deadline(commands);
        let proposals = || commands.iter().map(|command| &command.proposal);
        let version = proposals().next().map_or(0, |first| first.command.version);
        let keyed = proposals().map(|proposal| Some((proposal.key?, proposal.command.bytes.clone())));
        lock(&self.line).last_failure = None;
        match keyed.collect() {
            Some(commands) => {
                self.send_keyed(Commands::Keyed { version, commands }, deadline)
                    .await
            }
            None => {
                let commands = proposals().map(|proposal| proposal.command.bytes.clone());
                self.send_batch(version, commands.collect(), deadline).await
            }
        }
    }

    async fn send_keyed(&self, commands: Commands, deadline: Instant) -> Result<Vec<Answered>, StateError> {
        let request = self.route.request(Submission {
            caller: None,
            commands,
        });
        let failed = |error: &StateError| lock(&self.line).last_failure = Some(error.clone());
        let call = self
            .route
            .call::<Submit, _>(&request, Use::Typed(Half::Commands), deadline, failed);
        let Called {
            response,
            may_have_acted,
        } = call.await?;
        let Submitted::Done(mut results) = response else {
            return Err(StateError::unavailable(
                &self.route.name,
                "the node has refused the keys",
            ));
        };
        // Although this attempt was refused, an earlier attempt may still be applied. The outcome is then unknown.
        for result in &mut results {
            if let Err(error) = &mut result.answer {
                *error = error.clone().or_acted(may_have_acted && result.index == 0);
            }
        }
        Ok(results)
    }

    async fn send_batch(
        &self,
        version: u32,
        commands: Vec<Bytes>,
        deadline: Instant,
    ) -> Result<Vec<Answered>, StateError> {
        let mut request = self.route.request(Batch {
            proposer: self.id,
            number: 0,
            since: 0,
            version,
            commands,
        });
        loop {
            {
                let mut line = lock(&self.line);
                line.batches += 1;
                request.body.number = line.batches;
                request.body.since = line.seen;
            }
            let failed = |error: &StateError| lock(&self.line).last_failure = Some(error.clone());
            let call = self
                .route
                .call::<Propose, _>(&request, Use::Typed(Half::Commands), deadline, failed);
            let Called {
                response,
                may_have_acted,
            } = call.await?;
            match response {
                Proposed::Applied { first, answers } => {
                    lock(&self.line).seen = first;
                    let results = (first..).zip(answers);
                    return Ok(results
                        .map(|(index, answer)| Answered { index, answer })
                        .collect());
                }
                // Send the commands again as a new batch, unless an earlier attempt may have been applied or the
                // deadline has passed.
                Proposed::Expired(last) => {
                    lock(&self.line).seen = last;
                    if may_have_acted || Instant::now() >= deadline {
                        let cause = "too many other handles have sent commands since the first attempt";
                        return Err(StateError::unavailable(&self.route.name, cause).or_acted(may_have_acted));
                    }
                }
            }
        }
    }

    fn stopped(&self) -> StateError {
        StateError::new(codes::NOT_RUNNING, &self.route.name, "this node has stopped")
    }
}
