//! Way of commands from a caller into the log, and of their answers back.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use rivven_cluster::{
    Outcome, RaftNode,
    raft::{ProposeError, ProposeOptions},
};
use rivven_transport_rpc::internal::lock;
use tokio::time::Instant;

use super::{data::Replica, serve::remaining};
use crate::{
    error::StateError,
    local::Phase,
    machine::EncodedCommand,
    sequencer::{Entry, MAX_KEYS, Placement, Sequenced, Sequencer},
    wire::{Answered, Commands, KEY_TIME, MAX_BATCH, MAX_REPLY_BYTES, Submission, Submitted},
};

/// Permission to add an entry to the log.
struct Admitted {
    raft: RaftNode<Sequencer>,
    /// Lowest index of a command.
    lowest: u64,
}

impl Replica {
    /// Applies commands, and returns their answers.
    pub(crate) async fn submit(
        self: &Arc<Self>,
        submission: Submission,
        deadline: Instant,
    ) -> Result<Submitted, StateError> {
        self.submit_at(submission, 0, deadline).await
    }

    /// Applies a command of the program itself, with a time of at least `earliest_ms`. Its answer has no use.
    pub(super) async fn submit_own(
        self: &Arc<Self>,
        command: EncodedCommand,
        earliest_ms: u64,
        deadline: Instant,
    ) -> Result<(), StateError> {
        let submission = Submission {
            caller: None,
            commands: Commands::Single {
                version: command.version,
                command: command.bytes,
            },
        };
        self.submit_at(submission, earliest_ms, deadline).await.map(drop)
    }

    /// Has all replicas apply their migrations up to `version`.
    pub(super) async fn begin_version(&self, version: u32, deadline: Instant) -> Result<(), StateError> {
        let Admitted { raft, lowest } = self.admit(version)?;
        self.local.level.require(&self.local.name).await?;
        let entry = Entry::NewVersion {
            version,
            lowest,
            time_ms: self.now_ms().await?,
        };
        if let Sequenced::At(index) = self.sequence(&raft, entry, deadline).await? {
            self.await_index(index, deadline).await;
        }
        Ok(())
    }

    /// Answers that did not fit into the reply to their commands.
    pub(crate) fn answers(&self, indexes: Range<u64>) -> Result<Vec<Result<Bytes, StateError>>, StateError> {
        let answers = lock(&self.answers);
        if !answers.has(indexes.start) {
            return Err(self.unavailable("this replica lacks the answers"));
        }
        let mut room = MAX_REPLY_BYTES;
        let answer = |index| answers.get(&self.local.name, index, &mut room);
        Ok(indexes.take(MAX_BATCH).map(answer).collect())
    }

    /// Time for a new command, in milliseconds since 1970.
    pub(super) async fn now_ms(&self) -> Result<u64, StateError> {
        let agreed = self.local.clock.now_ms().await;
        let agreed = agreed.ok_or_else(|| self.unavailable("no majority of the voters has told its time"))?;
        Ok(agreed.max(self.local.queue.earliest_time_ms()))
    }

    async fn submit_at(
        self: &Arc<Self>,
        submission: Submission,
        earliest_ms: u64,
        deadline: Instant,
    ) -> Result<Submitted, StateError> {
        let Admitted { raft, lowest } = self.admit(submission.commands.version())?;
        let count = self.check(&submission)?;
        let entry = self.entry(submission, lowest, earliest_ms).await?;
        let placements = match self.sequence(&raft, entry, deadline).await? {
            Sequenced::At(first) => (first..).take(count).map(Placement::At).collect(),
            Sequenced::Each(placements) => placements,
            Sequenced::Expired(last) => return Ok(Submitted::Expired(last)),
        };
        self.await_answers(&placements, deadline)
            .await
            .map(Submitted::Done)
    }

    /// Checks that every replica can read commands of `version`, and that this one has room for them.
    fn admit(&self, version: u32) -> Result<Admitted, StateError> {
        let local = &self.local;
        let raft = self.current_raft()?;
        let name = &local.name;
        let list = local.node.published.states();
        let record = list.records.get(name).filter(|record| record.is_founded);
        let record = record.ok_or_else(|| self.unavailable(self.founding_cause()))?;
        if self.group.view.borrow().generation != record.generation {
            return Err(self.unavailable("this replica starts"));
        }
        if version > record.version {
            let cause = format!(
                "the command needs version {version}, and the cluster uses {} until every member has the newer program; \
                 `rivven-node status` shows their versions",
                record.version
            );
            return Err(StateError::new("state-upgrade-pending", name, cause));
        }
        let progress = local.progress.borrow().clone();
        if progress.phase != Phase::Applying {
            return Err(self.trouble(&progress));
        }
        if let Some(cause) = local.free_space.shortage(&local.node.tasks) {
            return Err(StateError::new("state-disk-full", name, cause));
        }
        Ok(Admitted {
            raft,
            lowest: record.first_index,
        })
    }

    /// Checks that the commands can be decoded, and that their caller may send them. Returns their number.
    fn check(self: &Arc<Self>, submission: &Submission) -> Result<usize, StateError> {
        let name = &self.local.name;
        let commands = submission.commands.each();
        if !(1..=MAX_BATCH).contains(&commands.len()) {
            return Err(StateError::encoding(name, "a batch", "it is empty or too long"));
        }
        let mut may_grow = false;
        for command in &commands {
            let checked = self.program.check(submission.commands.version(), command);
            let checked = checked.map_err(|failure| StateError::encoding(name, "a command", failure))?;
            may_grow |= !checked.frees_space;
        }
        if may_grow && submission.caller.is_some() {
            self.check_size()?;
        }
        Ok(commands.len())
    }

    /// Entry of the log for `submission`. Only one that needs a time or a caller has the form of feature level 8.
    async fn entry(
        &self,
        submission: Submission,
        lowest: u64,
        earliest_ms: u64,
    ) -> Result<Entry, StateError> {
        let level = &self.local.level;
        // Commands of an earlier version go on during the upgrade that brings the context.
        let is_earlier = submission.commands.version() < self.program.version;
        let has_context = self.program.uses_context && (!is_earlier || level.is_finalized().await);
        match submission.commands {
            Commands::Batch(batch) if !has_context => Ok(Entry::Commands(batch, lowest)),
            Commands::Batch(_) | Commands::Keyed { .. } | Commands::Single { .. } => {
                level.require(&self.local.name).await?;
                Ok(Entry::Stamped {
                    submission,
                    lowest,
                    time_ms: self.now_ms().await?.max(earliest_ms),
                })
            }
        }
    }

    async fn sequence(
        &self,
        raft: &RaftNode<Sequencer>,
        entry: Entry,
        deadline: Instant,
    ) -> Result<Sequenced, StateError> {
        let options = ProposeOptions::within(remaining(deadline));
        let sequenced = self.doubting(raft.propose_with(entry, options)).await;
        sequenced.map_err(|error: ProposeError| {
            self.unavailable(&error)
                .or_acted(error.outcome() == Outcome::Unknown)
        })
    }

    /// Waits until this replica has applied the commands, or has stopped at one of them.
    async fn await_answers(
        &self,
        placements: &[Placement],
        deadline: Instant,
    ) -> Result<Vec<Answered>, StateError> {
        let name = &self.local.name;
        let indexes = placements.iter().filter_map(|placement| match placement {
            Placement::At(index) => Some(*index),
            Placement::Reused | Placement::Full => None,
        });
        let first = indexes.clone().min();
        let last = indexes.max().unwrap_or(0);
        let progress = self.await_index(last, deadline).await;
        let failure = (progress.index < last).then(|| self.trouble(&progress).or_acted(true));
        if let Some(error) = failure.clone().filter(StateError::is_passing) {
            return Err(error);
        }
        let answers = lock(&self.answers);
        // After a refill, the leader has the answers.
        let lacks_answers = first.is_some_and(|first| first <= progress.index && !answers.has(first));
        if lacks_answers && self.group.view.borrow().leader != Some(self.local.me()) {
            return Err(self.unavailable("this replica lacks the answers").or_acted(true));
        }
        let mut room = MAX_REPLY_BYTES;
        let answered = |placement: &Placement| match (*placement, &failure) {
            (Placement::At(index), Some(failure)) if index > progress.index => Answered {
                index,
                answer: Err(failure.clone()),
            },
            (Placement::At(index), _) => Answered {
                index,
                answer: answers.get(name, index, &mut room),
            },
            (Placement::Reused, _) => refused(key_reused(name)),
            (Placement::Full, _) => refused(too_many_keys(name)),
        };
        Ok(placements.iter().map(answered).collect())
    }
}

const fn refused(error: StateError) -> Answered {
    Answered {
        index: 0,
        answer: Err(error),
    }
}

fn key_reused(name: &str) -> StateError {
    let cause = format!(
        "this caller has used the key for another command within {} s; give each command its own key",
        KEY_TIME.as_secs()
    );
    StateError::new("command-key-reused", name, cause)
}

fn too_many_keys(name: &str) -> StateError {
    let cause = format!(
        "this caller has its share of the fixed limit of {MAX_KEYS} keys in {} s; send fewer commands with a key",
        KEY_TIME.as_secs()
    );
    StateError::new("too-many-command-keys", name, cause)
}
