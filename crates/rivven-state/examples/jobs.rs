//! A job queue with visibility timeouts, retries and dead letters: `cargo run -p rivven-state --example jobs`.
#![allow(clippy::print_stdout, reason = "example")]

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, SystemTime};

use rivven_cluster::{Cluster, ClusterConfig};
use rivven_state::{BoxError, Context, prelude::*};
use serde::{Deserialize, Serialize};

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
    /// By lease, which is the index of the `Take`. So the first one expires first.
    taken: BTreeMap<u64, (SystemTime, Job)>,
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

impl State for Queue {
    type Command = Command;
    type Answer = Option<Job>;
    type Query = ();
    type Reply = (usize, usize); // Jobs that are ready, and all others.
    const USES_CONTEXT: bool = true;
    const SERVES_JSON: bool = true;

    fn apply_with(&mut self, context: &Context, command: Command) -> Option<Job> {
        match command {
            Command::Put(body) => self.ready.push_back(Job { body, tries: 0 }),
            Command::Take => {
                let mut job = self.ready.pop_front()?;
                job.tries += 1;
                let due = context.time() + VISIBILITY;
                self.taken.insert(context.index(), (due, job.clone()));
                return Some(job);
            }
            Command::Finish(lease) => return self.taken.remove(&lease).map(|(_, job)| job),
            Command::Expire(lease) => match self.taken.remove(&lease)? {
                (_, job) if job.tries < TRIES => self.ready.push_back(job),
                (_, job) => drop(self.dead.insert(lease, job)),
            },
            Command::Reported(id) => drop(self.dead.remove(&id)),
        }
        None
    }

    fn query(&self, (): ()) -> (usize, usize) {
        (self.ready.len(), self.taken.len() + self.dead.len())
    }

    fn next_timer(&self) -> Option<(SystemTime, Command)> {
        let (lease, (due, _)) = self.taken.first_key_value()?;
        Some((*due, Command::Expire(*lease)))
    }
}

pub(crate) fn dead_letters(queue: &Queue, most: usize) -> Result<Vec<(u64, Job)>, BoxError> {
    let oldest = queue.dead.iter().take(most);
    Ok(oldest.map(|(id, job)| (*id, job.clone())).collect())
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let config = ClusterConfig::dev_cluster("target/jobs", 1)?.remove(0);
    let builder = Cluster::builder(config).state("jobs", Queue::default());
    let builder = builder.effects("jobs", dead_letters, async |job, run| {
        println!("dead letter: {job:?}");
        Ok(Command::Reported(run.id))
    });
    let node = builder.start().await?;
    let queue = node.state::<Queue>("jobs")?.with_timeout(Duration::from_secs(60));
    queue.propose(Command::Put("mail".into())).await?;
    queue.propose(Command::Put("poison".into())).await?;
    let has_work_or_is_empty = |(ready, others): &(usize, usize)| *ready > 0 || *others == 0;
    while queue.watch(()).until(has_work_or_is_empty).await?.answer != (0, 0) {
        let lease = queue.propose(Command::Take).await?;
        if lease.answer.is_some_and(|job| job.body != "poison") {
            queue.propose(Command::Finish(lease.index)).await?;
        }
    }
    Ok(())
}
