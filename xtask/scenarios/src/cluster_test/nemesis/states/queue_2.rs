//! Second release of the job queue, with a field that a migration derives from the jobs.

use std::time::SystemTime;

use rivven_state::{BoxError, Context, Encoded, State};
use serde::{Deserialize, Serialize};

use super::examples::queue::{self, Answer, Queue};

#[derive(Default, Serialize, Deserialize)]
pub(super) struct CountingQueue {
    pub(super) queue: Queue,
    /// Index of the migration, and the jobs that the queue had then or has got since.
    counted: Option<(u64, usize)>,
}

/// The commands of the first release, and the migration.
#[derive(Serialize, Deserialize)]
pub(super) enum Command {
    Put(String),
    Take,
    Finish(u64),
    Expire(u64),
    Reported(u64),
    Count,
}

impl State for CountingQueue {
    type Command = Command;
    type Answer = Answer;
    type Query = ();
    type Reply = Answer;

    const VERSION: u32 = 2;
    const USES_CONTEXT: bool = true;

    fn apply_with(&mut self, context: &Context, command: Command) -> Answer {
        let command = match command {
            Command::Put(body) => {
                self.counted.iter_mut().for_each(|(_, jobs)| *jobs += 1);
                queue::Command::Put(body)
            }
            Command::Take => queue::Command::Take,
            Command::Finish(lease) => queue::Command::Finish(lease),
            Command::Expire(lease) => queue::Command::Expire(lease),
            Command::Reported(id) => queue::Command::Reported(id),
            Command::Count => {
                if let Answer::Counts(ready, others) = self.queue.query(()) {
                    self.counted = Some((context.index(), ready + others));
                }
                return Answer::Nothing;
            }
        };
        self.queue.apply_with(context, command)
    }

    fn query(&self, (): ()) -> Answer {
        self.queue.query(())
    }

    fn next_timer(&self) -> Option<(SystemTime, Command)> {
        match self.queue.next_timer()? {
            (due, queue::Command::Expire(lease)) => Some((due, Command::Expire(lease))),
            _ => None,
        }
    }

    fn version_of(command: &Command) -> u32 {
        if matches!(command, Command::Count) { 2 } else { 1 }
    }

    fn upgrade(old: Encoded<'_>) -> Result<Self, BoxError> {
        let queue = old.decode()?;
        Ok(Self { queue, counted: None })
    }

    fn migrations() -> Vec<(u32, Command)> {
        vec![(2, Command::Count)]
    }
}
