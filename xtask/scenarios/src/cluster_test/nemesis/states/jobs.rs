//! Producer and workers of the job queue, and the history of each job.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use rivven_cluster::Client;
use rivven_state::{Receipt, Replicated, prelude::*};
use tokio::time::{Instant, sleep, timeout};

use super::examples::queue::{Answer, Command, Job, Queue, TRIES, VISIBILITY};
use crate::cluster_test::{
    context::{Context, STEP_LIMIT},
    nemesis::history::{JobStep, Operation, Record},
};

/// Start of a line in the log of a node, which the body of a dead job follows.
pub(super) const DEAD_LETTER: &str = "dead letter: ";

/// Number of workers over QUIC. One more uses TCP.
const WORKERS: usize = 2;

/// Pause of the producer between jobs, and before a command is repeated.
const PAUSE: Duration = Duration::from_millis(200);

/// Time limit of one attempt.
const LIMIT: Duration = Duration::from_secs(3);

/// Part of the visibility timeout that the nodes may miss, because they measure their clocks over disturbed links.
const CLOCK_ERROR: Duration = Duration::from_secs(1);

/// Histories by the number of the job, which is its body.
#[derive(Debug)]
pub(in crate::cluster_test::nemesis) struct Jobs {
    began: Instant,
    /// Number of the first job and of the first idempotency key. Lower ones belong to earlier workloads.
    first: u64,
    next_key: AtomicU64,
    histories: Mutex<BTreeMap<u64, Vec<Record>>>,
}

impl Jobs {
    pub(in crate::cluster_test::nemesis) fn new(first: u64) -> Self {
        Self {
            began: Instant::now(),
            first,
            next_key: AtomicU64::new(first),
            histories: Mutex::default(),
        }
    }

    /// Puts jobs until `stopped`, counting them in `puts`, and works until the queue is empty.
    pub(in crate::cluster_test::nemesis) async fn run(
        &self,
        client: &Client,
        over_tcp: &Client,
        stopped: &AtomicBool,
        puts: &AtomicU64,
    ) -> Result<()> {
        let queue = client.state::<Queue>("jobs")?.with_timeout(LIMIT);
        let queue_over_tcp = over_tcp.state::<Queue>("jobs")?.with_timeout(LIMIT);
        let workers = [&queue; WORKERS].into_iter().chain([&queue_over_tcp]);
        let produce = async {
            while !stopped.load(Relaxed) {
                let job = self.first + puts.load(Relaxed);
                let called = self.began.elapsed();
                self.apply(&queue, Command::Put(job.to_string())).await?;
                self.record(job, called, Some(self.began.elapsed()), JobStep::Put);
                puts.fetch_add(1, Relaxed);
                sleep(PAUSE).await;
            }
            let mut counts = queue.watch(());
            let emptied = timeout(
                STEP_LIMIT,
                counts.until(|counts| matches!(counts, Answer::Counts(0, 0))),
            )
            .await;
            emptied.context("the queue does not become empty")??;
            Ok(())
        };
        tokio::select! {
            produced = produce => produced,
            worked = try_join_all(workers.map(|queue| self.work(queue))) => worked.map(drop),
        }
    }

    /// Histories of all jobs, with the dead letters in the logs of the nodes. The queue must be empty.
    pub(in crate::cluster_test::nemesis) fn finish(
        &self,
        context: &mut Context<'_>,
    ) -> Result<Vec<Vec<Record>>> {
        let reported = self.began.elapsed();
        let mut dead = 0;
        for node in context.harness.ids() {
            let log = context.harness.node(node)?.log_text()?;
            for job in log.lines().filter_map(|line| line.strip_prefix(DEAD_LETTER)) {
                let job = job.parse()?;
                if job >= self.first {
                    self.record(job, Duration::ZERO, Some(reported), JobStep::Report);
                    dead += 1;
                }
            }
        }
        let end = reported + Duration::from_millis(1);
        let jobs = Vec::from_iter(self.histories().keys().copied());
        for job in &jobs {
            self.record(*job, end, Some(end), JobStep::End);
        }
        context.floor("jobs", jobs.len(), usize::try_from(end.as_secs())?)?;
        context.floor("dead letters", dead, 1)?;
        Ok(self.histories().values().cloned().collect())
    }

    /// Never finishes every tenth job, and drops every seventh at its first try.
    async fn work(&self, queue: &Replicated<Queue>) -> Result<()> {
        let mut counts = queue.watch(());
        loop {
            if counts
                .until(|counts| matches!(counts, Answer::Counts(1.., _)))
                .await
                .is_err()
            {
                sleep(PAUSE).await;
                continue;
            }
            let called = self.began.elapsed();
            let Some(Receipt {
                index: lease,
                answer: Answer::Job(Job { body, tries }),
                ..
            }) = self.apply(queue, Command::Take).await?
            else {
                continue;
            };
            let job: u64 = body.parse()?;
            ensure!(tries <= TRIES, "job {job} has had {tries} tries");
            let answered = self.began.elapsed();
            let take = JobStep::Take {
                tries,
                answered_ms: u64::try_from(answered.as_millis())?,
                hidden_until_ms: u64::try_from((called + VISIBILITY - CLOCK_ERROR).as_millis())?,
            };
            self.record(job, called, Some(answered), take);
            if job.is_multiple_of(10) || (job.is_multiple_of(7) && tries == 1) {
                continue;
            }
            self.finish_job(queue, job, tries, lease).await?;
        }
    }

    async fn finish_job(&self, queue: &Replicated<Queue>, job: u64, tries: u64, lease: u64) -> Result<()> {
        // The run may end before the answer arrives, so the step is first recorded with an unknown outcome.
        let called = self.began.elapsed();
        self.record(job, called, None, JobStep::Finish { tries });
        let Some(receipt) = self.apply(queue, Command::Finish(lease)).await? else {
            return Ok(());
        };
        let is_this = |record: &Record| matches!(record.operation, Operation::Job(JobStep::Finish { tries: of }) if of == tries);
        self.histories()
            .entry(job)
            .or_default()
            .retain(|record| !is_this(record));
        if matches!(receipt.answer, Answer::Job(_)) {
            self.record(job, called, Some(self.began.elapsed()), JobStep::Finish { tries });
        }
        Ok(())
    }

    /// Repeats `command` with one key until it is applied. `None` if its answer is lost.
    async fn apply(&self, queue: &Replicated<Queue>, command: Command) -> Result<Option<Receipt<Answer>>> {
        let key = self.next_key.fetch_add(1, Relaxed).to_string();
        loop {
            match queue.propose_once(&key, command.clone()).await {
                Ok(receipt) => return Ok(Some(receipt)),
                Err(error) if error.code() == "answer-lost" => return Ok(None),
                Err(error) if error.code() == "command-key-reused" => return Err(error.into()),
                Err(_) => sleep(PAUSE).await,
            }
        }
    }

    fn record(&self, job: u64, called: Duration, answered: Option<Duration>, step: JobStep) {
        let micros = |time: Duration| i64::try_from(time.as_micros()).unwrap_or(i64::MAX);
        self.histories().entry(job).or_default().push(Record {
            called_us: micros(called),
            answered_us: answered.map(micros),
            operation: Operation::Job(step),
        });
    }

    fn histories(&self) -> MutexGuard<'_, BTreeMap<u64, Vec<Record>>> {
        self.histories.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
