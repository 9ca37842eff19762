//! [`Batcher`]: sends the commands of a handle, one batch at a time. Commands that arrive meanwhile form the next batch,
//! so many callers share one entry of the log.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use rivven_cluster::transport::random_bytes;
use rivven_transport_rpc::internal::lock;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};

use super::{batch_limit::BatchLimit, route::Route};
use crate::{
    error::StateError,
    wire::{Batch, FetchAnswers, MAX_REQUEST_BYTES, Propose, Proposed},
};

/// Maximum memory in bytes of the commands that wait in one handle, and the part that each takes besides its content.
const MAX_WAITING_BYTES: usize = 64 << 20;
const OVERHEAD: usize = 256;

/// Time that a caller waits beyond its deadline for the cause of a failure.
const GRACE: Duration = Duration::from_millis(20);

/// Index and encoded answer of a command.
type Answered = Result<(u64, Bytes), StateError>;

struct Waiting {
    /// Rises with each command of the handle.
    number: u64,
    version: u32,
    bytes: Bytes,
    deadline: Instant,
    answer: oneshot::Sender<Answered>,
}

#[derive(Default)]
struct Line {
    waiting: VecDeque<Waiting>,
    bytes: usize,
    /// Number of the last command that has arrived.
    last: u64,
    /// Whether a task sends batches.
    is_sending: bool,
    /// Number of the last batch.
    batches: u64,
    /// Highest index that the handle has seen.
    seen: u64,
    limit: BatchLimit,
    /// Last failure of the batch that is being sent.
    trouble: Option<StateError>,
}

impl Line {
    /// Takes commands of one version.
    fn take(&mut self) -> Vec<Waiting> {
        let mut taken = Vec::<Waiting>::new();
        let mut bytes = 0;
        while let Some(next) = self.waiting.front()
            && taken.len() < self.limit.get()
            && taken.first().is_none_or(|first| {
                first.version == next.version && bytes + next.bytes.len() <= MAX_REQUEST_BYTES
            })
            && let Some(next) = self.waiting.pop_front()
        {
            self.bytes -= next.bytes.len() + OVERHEAD;
            if !next.answer.is_closed() {
                bytes += next.bytes.len();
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
    pub(super) route: Route,
    id: [u8; 16],
    line: Mutex<Line>,
}

/// Lets the next command start a task, however the present one ends.
struct Sending(Option<Arc<Batcher>>);

impl Drop for Sending {
    fn drop(&mut self) {
        if let Some(batcher) = self.0.take() {
            let mut line = lock(&batcher.line);
            for waiting in std::mem::take(&mut line.waiting) {
                let _ = waiting.answer.send(Err(batcher.stopped()));
            }
            (line.bytes, line.is_sending) = (0, false);
        }
    }
}

impl Batcher {
    pub(super) fn new(route: Route) -> Result<Self, StateError> {
        let id = random_bytes().map_err(|error| StateError::new(error.code(), &route.name, error))?;
        Ok(Self {
            route,
            id,
            line: Mutex::default(),
        })
    }

    pub(super) async fn propose(self: &Arc<Self>, version: u32, bytes: Bytes, deadline: Instant) -> Answered {
        let (answer, mut answered) = oneshot::channel();
        let (number, is_first) = {
            let mut line = lock(&self.line);
            if line.bytes >= MAX_WAITING_BYTES {
                let cause = format!(
                    "the fixed limit of {} MiB of commands waits in this handle; back off and repeat",
                    MAX_WAITING_BYTES >> 20
                );
                return Err(StateError::new("overloaded", &self.route.name, cause));
            }
            let number = line.last + 1;
            (line.last, line.bytes) = (number, line.bytes + bytes.len() + OVERHEAD);
            line.waiting.push_back(Waiting {
                number,
                version,
                bytes,
                deadline,
                answer,
            });
            (number, !std::mem::replace(&mut line.is_sending, true))
        };
        if is_first {
            let batcher = Arc::clone(self);
            let sending = Sending(Some(Arc::clone(self)));
            self.route
                .tasks()
                .spawn(async move { batcher.send_all(sending).await });
        }
        if let Ok(answered) = timeout_at(deadline + GRACE, &mut answered).await {
            return answered.unwrap_or_else(|_| Err(self.stopped().or_acted(true)));
        }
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
                .trouble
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
                    (line.is_sending, sending.0) = (false, None);
                    return;
                }
                commands
            };
            match self.send(&commands).await {
                Ok((first, answers)) => self.deliver(commands, first, answers).await,
                Err(error) => {
                    for command in commands {
                        let _ = command.answer.send(Err(error.clone()));
                    }
                }
            }
            // Lets the callers that were just answered add their next commands.
            tokio::task::yield_now().await;
        }
    }

    /// Gives the callers of a batch, which was applied from index `first` on, their answers. Fetches those that did not
    /// fit into the reply.
    async fn deliver(&self, commands: Vec<Waiting>, first: u64, answers: Vec<Result<Bytes, StateError>>) {
        let count = commands.len();
        let deadline = latest_deadline(&commands);
        let mut open: BTreeMap<u64, Waiting> = (first..).zip(commands).collect();
        let mut received = Vec::from_iter((first..).zip(answers));
        let mut largest_answer = 0;
        while !received.is_empty() {
            let mut lacking = Vec::new();
            for (index, answer) in received {
                if answer.as_ref().is_err_and(StateError::is_answer_lost) {
                    lacking.push((index, answer));
                } else if let Some(command) = open.remove(&index) {
                    largest_answer = largest_answer.max(answer.as_ref().map_or(0, Bytes::len));
                    let _ = command.answer.send(answer.map(|bytes| (index, bytes)));
                }
            }
            // Once a fetch brings none of them, they are lost.
            received = self.fetch(&open, deadline).await;
            if received.is_empty() {
                for (index, error) in lacking {
                    if let Some(command) = open.remove(&index) {
                        let _ = command.answer.send(error.map(|bytes| (index, bytes)));
                    }
                }
            }
        }
        lock(&self.line).limit.record(count, largest_answer);
    }

    /// Answers to the `open` commands, by index. Empty if the node has none of them, as one of release 0.1.3 has not.
    async fn fetch(
        &self,
        open: &BTreeMap<u64, Waiting>,
        deadline: Instant,
    ) -> Vec<(u64, Result<Bytes, StateError>)> {
        let Some((first, last)) = open.keys().next().zip(open.keys().next_back()) else {
            return Vec::new();
        };
        let request = self.route.request(*first..last + 1);
        let Ok(Ok(answers)) = self.route.attempt::<FetchAnswers>(&request, deadline).await else {
            return Vec::new();
        };
        let mut answers = Vec::from_iter((*first..).zip(answers));
        answers.retain(|(index, _)| open.contains_key(index));
        if answers.iter().all(|(_, answer)| answer.is_err()) {
            answers.clear();
        }
        answers
    }

    async fn send(&self, commands: &[Waiting]) -> Result<(u64, Vec<Result<Bytes, StateError>>), StateError> {
        let deadline = latest_deadline(commands);
        let mut request = self.route.request(Batch {
            proposer: self.id,
            number: 0,
            since: 0,
            version: commands.first().map_or(0, |command| command.version),
            commands: commands.iter().map(|command| command.bytes.clone()).collect(),
        });
        loop {
            {
                let mut line = lock(&self.line);
                (line.batches, line.trouble) = (line.batches + 1, None);
                (request.body.number, request.body.since) = (line.batches, line.seen);
            }
            let failed = |error: &StateError| lock(&self.line).trouble = Some(error.clone());
            match self.route.call::<Propose, _>(&request, deadline, failed).await? {
                (Proposed::Applied(first, answers), _) => {
                    lock(&self.line).seen = first;
                    return Ok((first, answers));
                }
                (Proposed::Expired(last), may_have_acted) => {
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
        StateError::new("not-running", &self.route.name, "this node has stopped")
    }
}
