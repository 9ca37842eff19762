//! Submission of commands: checks them, appends them to the log, and waits for their answers.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use rivven_cluster::{
    Consistency, Outcome, RaftNode,
    raft::{ProposeError, sessions::ProposeOptions},
};
use rivven_types::{codes, internal::lock};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::{data::Replica, serve::remaining};
use crate::{
    error::StateError,
    local::{Phase, upgrade},
    machine::EncodedCommand,
    sequencer::{Entry, MAX_KEYS, Placement, Sequenced, Sequencer},
    wire::{Answered, Commands, KEY_TIME, MAX_BATCH, MAX_REPLY_BYTES, Submission, Submitted, check_size},
};

/// Values needed to append an entry to the log. `Replica::admit` returns them once it has checked that the replica can
/// accept commands.
struct Admitted {
    raft: RaftNode<Sequencer>,
    /// Lowest index that a new command may get.
    lowest: u64,
}

struct CheckedCommands {
    count: usize,
    /// Whether any of the commands may make the state grow.
    may_grow: bool,
}

/// Index that a command was given, or the reason why the command was refused.
type Place = Result<u64, StateError>;

impl Replica {
    /// Applies commands, and returns their answers.
    pub(crate) async fn submit(
        self: &Arc<Self>,
        submission: Submission,
        deadline: Instant,
    ) -> Result<Submitted, StateError> {
        self.submit_at(submission, 0, deadline).await
    }

    /// Proposes a command from a timer or an effect, and waits until it is applied. The command gets a timestamp of at
    /// least `earliest_ms`. Its answer is discarded.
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

    /// Appends a log entry at which all replicas apply their migrations up to `version`.
    pub(super) async fn begin_version(&self, version: u32, deadline: Instant) -> Result<(), StateError> {
        let Admitted { raft, lowest } = self.admit(version)?;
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

    /// Returns the answers to the commands with these `indexes`. A caller fetches answers this way if they did not fit
    /// into the original response.
    pub(crate) fn answers(&self, indexes: Range<u64>) -> Result<Vec<Result<Bytes, StateError>>, StateError> {
        let answers = lock(&self.answers);
        if !answers.has(indexes.start) {
            return Err(self.unavailable("this replica lacks the answers"));
        }
        let mut room = MAX_REPLY_BYTES;
        let answer = |index| answers.get(&self.local.name, index, &mut room);
        Ok(indexes.take(MAX_BATCH).map(answer).collect())
    }

    pub(crate) fn has_answer(&self, index: u64) -> bool {
        lock(&self.answers).has(index)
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
        let checked = self.check(&submission)?;
        // The size quota applies only to commands of clients, and never to a command that frees space.
        let is_limited = checked.may_grow && submission.caller.is_some();
        let version = submission.commands.version();
        let keyed = match &submission.commands {
            Commands::Keyed { commands, .. } => commands.iter().map(|(_, command)| command.clone()).collect(),
            Commands::Batch(_) | Commands::Single { .. } => Vec::new(),
        };
        let places = match self.check_room(is_limited) {
            Err(refusal) => self.find_repeats(&raft, submission, refusal, deadline).await?,
            Ok(()) => {
                let entry = self.entry(submission, lowest, earliest_ms).await?;
                match self.sequence(&raft, entry, deadline).await? {
                    Sequenced::At(first) => (first..).take(checked.count).map(Ok).collect(),
                    Sequenced::Each(placements) => {
                        placements.into_iter().map(|one| self.place_of(one)).collect()
                    }
                    Sequenced::Expired(last) => return Ok(Submitted::Expired(last)),
                }
            }
        };
        let mut answers = self.await_answers(places, deadline).await?;
        for (answered, command) in answers.iter_mut().zip(keyed) {
            if self.is_other_command(answered.index, version, command).await {
                *answered = Answered::refused(key_reused(&self.local.name));
            }
        }
        Ok(Submitted::Done(answers))
    }

    /// Whether `command` differs from the command at `index`, which has the same idempotency key.
    ///
    /// The sequencer cannot decode commands, so it takes any command with the same bytes in another order for a retry.
    /// Neither a retry nor another command is applied, so only the caller's result depends on this comparison.
    async fn is_other_command(self: &Arc<Self>, index: u64, version: u32, command: Bytes) -> bool {
        let applied = lock(&self.answers).keyed_command(index);
        let applied = applied.filter(|applied| applied.bytes_hash != xxh3_64(&command));
        let Some(hash) = applied.and_then(|applied| applied.value_hash) else {
            return false;
        };
        let this = Arc::clone(self);
        let compare = move || this.program.is_other_command(version, &command, hash);
        self.local.blocking(compare).await
    }

    /// Refuses commands while the disk is full. If `is_limited` is set, also refuses them once the state has reached
    /// its size quota.
    fn check_room(self: &Arc<Self>, is_limited: bool) -> Result<(), StateError> {
        let local = &self.local;
        match local.free_space.shortage(&local.node.tasks) {
            Some(cause) => Err(StateError::new(codes::STATE_DISK_FULL, &local.name, cause)),
            None if is_limited => self.check_quota(),
            None => Ok(()),
        }
    }

    /// Computes the results for commands that cannot be appended, because the disk is full or the quota is reached.
    ///
    /// Some commands may be retries of commands that are already in the log. Their idempotency keys identify them. A
    /// retry gets the index of its earlier attempt, because reporting an applied command as failed would be wrong.
    /// Every other command gets the error `refusal`.
    async fn find_repeats(
        &self,
        raft: &RaftNode<Sequencer>,
        submission: Submission,
        refusal: StateError,
        deadline: Instant,
    ) -> Result<Vec<Place>, StateError> {
        let Commands::Keyed { commands, .. } = submission.commands else {
            return Err(refusal);
        };
        let find = |sequencer: &Sequencer| {
            let earlier =
                |(key, command): &(_, Bytes)| sequencer.earlier(submission.caller.as_deref(), *key, command);
            Vec::from_iter(commands.iter().map(earlier))
        };
        let found = raft.read_within(Consistency::Linearizable, remaining(deadline), find);
        let found = self
            .with_leader_checks(found)
            .await
            .map_err(|error| self.unavailable(error))?;
        let place = |earlier: Option<Placement>| {
            earlier.map_or_else(|| Err(refusal.clone()), |one| self.place_of(one))
        };
        Ok(found.value.into_iter().map(place).collect())
    }

    fn place_of(&self, placement: Placement) -> Place {
        match placement {
            Placement::At(index) => Ok(index),
            Placement::Reused => Err(key_reused(&self.local.name)),
            Placement::Full => Err(too_many_keys(&self.local.name)),
        }
    }

    /// Checks that every replica can read commands of `version`, and that this replica is serving.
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
        if !upgrade::is_in_use(version, record) {
            let cause = format!(
                "the command needs version {version}, and the cluster uses {} until every member has the newer program; \
                 `rivven-node status` shows their versions",
                record.version
            );
            return Err(StateError::new(codes::STATE_UPGRADE_PENDING, name, cause));
        }
        let progress = local.progress.borrow().clone();
        if progress.phase != Phase::Applying {
            return Err(self.not_serving(&progress));
        }
        Ok(Admitted {
            raft,
            lowest: record.first_index,
        })
    }

    /// Checks the size of the commands, and that they can be decoded.
    fn check(&self, submission: &Submission) -> Result<CheckedCommands, StateError> {
        let name = &self.local.name;
        let commands = submission.commands.each();
        if !(1..=MAX_BATCH).contains(&commands.len()) {
            return Err(StateError::encoding(name, "a batch", "it is empty or too long"));
        }
        let mut may_grow = false;
        for command in &commands {
            check_size(name, "the command", command)?;
            let checked = self.program.check(submission.commands.version(), command);
            let checked = checked.map_err(|failure| StateError::encoding(name, "a command", failure))?;
            may_grow |= !checked.frees_space;
        }
        Ok(CheckedCommands {
            count: commands.len(),
            may_grow,
        })
    }

    /// Builds the log entry for `submission`.
    ///
    /// Uses `Entry::Stamped` only if the commands need a timestamp or a caller, because a timestamp needs the clocks of
    /// the other members. Otherwise uses `Entry::Commands`.
    async fn entry(
        &self,
        submission: Submission,
        lowest: u64,
        earliest_ms: u64,
    ) -> Result<Entry, StateError> {
        match submission.commands {
            Commands::Batch(batch) if !self.program.uses_context => Ok(Entry::Commands { batch, lowest }),
            Commands::Batch(_) | Commands::Keyed { .. } | Commands::Single { .. } => Ok(Entry::Stamped {
                submission,
                lowest,
                time_ms: self.now_ms().await?.max(earliest_ms),
            }),
        }
    }

    async fn sequence(
        &self,
        raft: &RaftNode<Sequencer>,
        entry: Entry,
        deadline: Instant,
    ) -> Result<Sequenced, StateError> {
        raft.expect_commits();
        let options = ProposeOptions::within(remaining(deadline));
        let sequenced = self.with_leader_checks(raft.propose_with(entry, options)).await;
        sequenced.map_err(|error: ProposeError| {
            self.unavailable(&error)
                .or_acted(error.outcome() == Outcome::Unknown)
        })
    }

    /// Waits until this replica has applied the commands, or has stopped at one of them.
    async fn await_answers(
        &self,
        places: Vec<Place>,
        deadline: Instant,
    ) -> Result<Vec<Answered>, StateError> {
        let name = &self.local.name;
        let indexes = places.iter().flatten().copied();
        let first = indexes.clone().min();
        let last = indexes.max().unwrap_or(0);
        let progress = self.await_index(last, deadline).await;
        let failure = (progress.index < last).then(|| self.not_serving(&progress).or_acted(true));
        if let Some(error) = failure.clone().filter(StateError::is_transient) {
            return Err(error);
        }
        let answers = lock(&self.answers);
        // A replica can skip commands by copying the data of another replica. It then has no answers for the skipped
        // commands. A follower returns an error in that case, so that the request is forwarded to the leader.
        let lacks_answers = first.is_some_and(|first| first <= progress.index && !answers.has(first));
        if lacks_answers && self.group.view.borrow().leader != Some(self.local.me()) {
            return Err(self.unavailable("this replica lacks the answers").or_acted(true));
        }
        let mut room = MAX_REPLY_BYTES;
        let answered = |place: Place| match (place, &failure) {
            (Ok(index), Some(failure)) if index > progress.index => Answered {
                index,
                answer: Err(failure.clone()),
            },
            (Ok(index), _) => Answered {
                index,
                answer: answers.get(name, index, &mut room),
            },
            (Err(refusal), _) => Answered::refused(refusal),
        };
        Ok(places.into_iter().map(answered).collect())
    }
}

fn key_reused(name: &str) -> StateError {
    let cause = format!(
        "this caller has used the key for another command within {} s; give each command its own key",
        KEY_TIME.as_secs()
    );
    StateError::new(codes::COMMAND_KEY_REUSED, name, cause)
}

fn too_many_keys(name: &str) -> StateError {
    let cause = format!(
        "this caller has its share of the fixed limit of {MAX_KEYS} keys in {} s; send fewer commands with a key",
        KEY_TIME.as_secs()
    );
    StateError::new(codes::TOO_MANY_COMMAND_KEYS, name, cause)
}
