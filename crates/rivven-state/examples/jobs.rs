//! A job queue with visibility timeouts, retries and dead letters: `cargo run -p rivven-state --example jobs`.
#![allow(clippy::print_stdout, reason = "example")]
use rivven_state::{BoxError, Context, prelude::*};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, collections::VecDeque, time::Duration, time::SystemTime};

pub(crate) const VISIBILITY: Duration = Duration::from_secs(2);
pub(crate) const TRIES: u64 = 3;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Job {
    pub(crate) body: String,
    pub(crate) tries: u64,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Queue {
    ready: VecDeque<Job>,
    taken: BTreeMap<u64, (SystemTime, Job)>, // By lease, the index of the `Take`: the first expires first.
    dead: BTreeMap<u64, Job>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Command {
    Put(String),
    Take,
    Finish(u64),
    Expire(u64),
    Reported(u64),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    Nothing, // An enum can grow: a later release adds variants at the end, and changes none.
    Job(Job),
    Counts(usize, usize), // Jobs that are ready, and all others.
}

impl State for Queue {
    type Command = Command;
    type Answer = Answer;
    type Query = ();
    type Reply = Answer;
    const USES_CONTEXT: bool = true;
    const SERVES_JSON: bool = true;

    fn apply_with(&mut self, context: &Context, command: Command) -> Answer {
        let mut found = None;
        match command {
            Command::Put(body) => self.ready.push_back(Job { body, tries: 1 }),
            Command::Take => {
                found = self.ready.pop_front();
                let lease = |job| (context.index(), (context.time() + VISIBILITY, job));
                self.taken.extend(found.clone().map(lease));
            }
            Command::Finish(lease) => found = self.taken.remove(&lease).map(|(_, job)| job),
            Command::Expire(lease) => match self.taken.remove(&lease).map(|(_, job)| (job.tries + 1, job)) {
                Some((tries @ ..=TRIES, job)) => self.ready.push_back(Job { tries, ..job }),
                last_try => self.dead.extend(last_try.map(|(_, job)| (lease, job))),
            },
            Command::Reported(id) => drop(self.dead.remove(&id)),
        }
        found.map_or(Answer::Nothing, Answer::Job)
    }

    fn query(&self, (): ()) -> Answer {
        Answer::Counts(self.ready.len(), self.taken.len() + self.dead.len())
    }

    fn next_timer(&self) -> Option<(SystemTime, Command)> {
        let (lease, (due, _)) = self.taken.first_key_value()?;
        Some((*due, Command::Expire(*lease)))
    }
}

pub(crate) fn dead_letters(queue: &Queue, most: usize) -> Result<Vec<(u64, Job)>, BoxError> {
    Ok((queue.dead.iter().take(most).map(|(id, job)| (*id, job.clone()))).collect())
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let config = rivven_cluster::ClusterConfig::dev_cluster("target/jobs", 1)?.remove(0);
    let builder = rivven_cluster::Cluster::builder(config).state("jobs", Queue::default());
    let builder = builder.effects("jobs", dead_letters, async |job, run| {
        println!("dead letter: {job:?}");
        Ok(Command::Reported(run.id))
    });
    let node = builder.start().await?;
    let queue = node.state::<Queue>("jobs")?.with_timeout(Duration::from_secs(60));
    queue.propose(Command::Put("mail".into())).await?;
    queue.propose(Command::Put("poison".into())).await?;
    let may_act = |counts: &Answer| !matches!(counts, Answer::Counts(0, 1..));
    while let Answer::Counts(1.., _) = queue.watch(()).until(may_act).await?.answer {
        let lease = queue.propose(Command::Take).await?;
        if matches!(lease.answer, Answer::Job(job) if job.body != "poison") {
            queue.propose(Command::Finish(lease.index)).await?;
        }
    }
    Ok(())
}
