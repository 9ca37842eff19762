//! [`Applier`]: the task that takes commands from the queue and applies them.

use std::{sync::Arc, time::Duration};

use rivven_cluster_metadata::states::StateRecord;
use rivven_types::internal::{Backoff, lock};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, sleep_until},
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    answers::{Answers, Kept, KeyedCommand},
    compare::Comparison,
    data::{Outvoted, Replica},
    interruption::{FailedCommand, Interruption},
    shrink::ShrinkCheck,
    types,
};
use crate::{
    local::{Phase, Progress},
    machine::{Failure, image::Mark},
    queue::{Command, Kind, Mode, Next},
    wire::DataOrigin,
};

/// Maximum number of commands that are applied together. For a state in memory, queries wait until all these commands
/// are applied. For a state on disk, the commands share one transaction.
const RUN_IN_MEMORY: usize = 256;
const RUN_ON_DISK: usize = 4_096;

/// A follower collects commands for this long, and then applies them together. If a caller waits for the commands, the
/// follower applies them at once.
const GATHER_TIME: Duration = Duration::from_millis(10);

/// Longest time for which a state on disk leaves an applied command unsynced.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// Limit on the total size in bytes of the commands that were applied since the last sync. Below this limit, a replica
/// may skip a requested sync if rewriting the whole state is too expensive. At the limit, the cost no longer matters.
const MAX_UNSYNCED_BYTES: u64 = 256 << 20;

/// Pauses between attempts after a failure.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));

/// Total size of the commands that were applied since the last sync, and the time of the first one.
#[derive(Clone, Copy)]
pub(super) struct Unsynced {
    bytes: u64,
    since: Instant,
}

impl Unsynced {
    pub(super) fn starting_now() -> Self {
        Self {
            bytes: 0,
            since: Instant::now(),
        }
    }
}

/// Task that applies the commands of one Raft group to the data.
///
/// Commands are applied in batches, called *runs*. A run that fails may leave the data half changed, and does not tell
/// which command has failed. The applier finds that command, so that the replica stops just before it with consistent
/// data:
///
/// 1. It drops the data, and opens the last durable data again.
/// 2. It replays the log, and applies the commands of the failed run one by one.
/// 3. When a single command fails, it reopens the data, and replays the log up to the command before the failed one.
/// 4. It syncs the data, and reports [`Interruption::CommandFailed`].
///
/// If no single command fails in step 2, the replica simply goes on.
pub(super) struct Applier {
    pub(super) replica: Arc<Replica>,
    pub(super) record: StateRecord,
    compare: mpsc::Sender<Comparison>,
    /// Index of the last command that the loaded data includes. `None` while no data is loaded.
    pub(super) index: Option<u64>,
    /// Counter that rises whenever the data is opened or replaced. It tells whether the result of a comparison of the
    /// replicas still refers to the current data.
    data_number: u64,
    /// After a batch of commands has failed, the index of its last command. Up to this index, the applier retries the
    /// commands of that batch one by one, to find the command that fails.
    pub(super) careful_until: u64,
    /// Command that is known to fail, because it failed when it was applied alone. The replica stops before this
    /// command.
    pub(super) failed: Option<FailedCommand>,
    pub(super) unsynced: Option<Unsynced>,
    shrink_check: ShrinkCheck,
    /// Hash of the answers to all commands since the last comparison of the replicas. `None` if the data was opened or
    /// replaced since then, because the replica may then have missed some of those answers.
    answers: Option<u64>,
    pub(super) retry: Backoff,
    /// Whether this process has replaced the data by an image from another replica.
    pub(super) is_received: bool,
    /// Whether this process has stored the description of the program's types on disk.
    has_stored_types: bool,
}

/// Applies the commands of the state's current Raft group, and starts over whenever a new group replaces it. Never
/// returns.
pub(super) async fn run(replica: Arc<Replica>, compare: mpsc::Sender<Comparison>) {
    let local = &replica.local;
    loop {
        let record = local.begun().await;
        let generation = record.generation;
        local.progress.send_replace(Progress {
            generation,
            ..Progress::default()
        });
        let reader = Arc::clone(local);
        local
            .blocking(move || reader.acknowledged.read_file(generation))
            .await;
        let mut applier = Applier {
            replica: Arc::clone(&replica),
            record,
            compare: compare.clone(),
            index: None,
            data_number: 0,
            careful_until: 0,
            failed: None,
            unsynced: None,
            shrink_check: ShrinkCheck::default(),
            answers: None,
            retry: RETRY,
            is_received: false,
            has_stored_types: false,
        };
        tokio::select! {
            biased;
            () = local.replaced(generation) => {}
            () = applier.run() => {}
        }
        local.queue.set_mode(Mode::Holding);
        local.progress.send_replace(Progress::default());
        replica.close().await;
        *lock(&replica.answers) = Answers::default();
        replica.outvoted.send_replace(Outvoted::default());
        lock(&replica.notes).origin = DataOrigin::default();
    }
}

impl Applier {
    async fn run(&mut self) {
        loop {
            let step = match self.index {
                Some(index) => self.follow(index).await,
                None => self.open().await,
            };
            if let Err(interruption) = step {
                self.replica.local.queue.set_mode(Mode::Holding);
                Box::pin(self.mend(interruption)).await;
            }
        }
    }

    pub(super) const fn mark(&self, index: u64) -> Mark {
        Mark {
            id: self.record.id,
            generation: self.record.generation,
            index,
            migrated: 0,
        }
    }

    /// Resets the applier after the data was opened or replaced. `index` is the last command that the data includes.
    pub(super) fn opened(&mut self, index: u64) {
        self.index = Some(index);
        self.unsynced = None;
        self.answers = None;
        self.data_number += 1;
    }

    pub(super) fn set_phase(&self, phase: Phase) {
        self.replica.local.progress.send_if_modified(|progress| {
            let index = self.index.unwrap_or(progress.index);
            let before = std::mem::replace(
                progress,
                Progress {
                    generation: self.record.generation,
                    phase,
                    index,
                },
            );
            before != *progress
        });
    }

    /// Reloads the cluster's metadata of the state into `self.record`, unless the state has a new Raft group by now.
    /// Fails if the cluster uses a newer version of the state than this program has.
    pub(super) fn update_record(&mut self) -> Result<(), Interruption> {
        let local = &self.replica.local;
        if let Some(record) = local
            .record()
            .filter(|record| record.generation == self.record.generation)
        {
            self.record = record;
        }
        match self.record.version > local.version {
            true => Err(Interruption::TooOld(self.record.version)),
            false => Ok(()),
        }
    }

    /// Applies commands to the data until the data is closed. `index` is the last command that the data includes at the
    /// start.
    async fn follow(&mut self, mut index: u64) -> Result<(), Interruption> {
        let replica = Arc::clone(&self.replica);
        let queue = &replica.local.queue;
        let mut outvoted = replica.outvoted.subscribe();
        let mut records = replica.local.node.published.subscribe_states();
        records.mark_changed();
        self.allow_acknowledging(index).await?;
        queue.set_mode(Mode::Applying);
        // Request a leader check, because that check also reports if the Raft log has lost commands. The data that was
        // just opened may reveal such a loss, by including commands that the log lacks.
        replica.group.request_leader_check();
        loop {
            if records.has_changed().unwrap_or(false) {
                records.mark_unchanged();
                self.update_record()?;
                self.store_types().await;
            }
            {
                let verdict = outvoted.borrow_and_update();
                if verdict.data_number == self.data_number {
                    return Err(Interruption::Outvoted(verdict.majority.clone()));
                }
            }
            let next = queue.next(self.record.generation, index, self.run_length(index));
            let is_searching = index < self.careful_until || self.failed.is_some();
            if !is_searching && !matches!(next, Next::Gap { .. }) {
                self.set_phase(Phase::Applying);
            }
            let sync_at = self.sync_at();
            match next {
                Next::Apply(commands) if self.may_gather(commands.len()) => tokio::select! {
                    biased;
                    () = replica.demand.notified() => {}
                    () = sleep(GATHER_TIME.saturating_sub(queue.delay())) => {}
                },
                Next::Apply(commands) => self.apply(commands).await?,
                Next::Compare(id) => self.compare(id).await,
                Next::Sync(request) => drop(request.done.send(self.sync(request.is_forced).await?)),
                Next::Gap { is_in_log: true } => replica.group.replay(self.record.generation),
                Next::Gap { is_in_log: false } => return Err(Interruption::Gap),
                Next::Wait => tokio::select! {
                    biased;
                    () = queue.arrival() => {}
                    Ok(()) = records.changed() => records.mark_changed(),
                    _ = outvoted.changed() => {}
                    () = sleep_until(sync_at.unwrap_or_else(Instant::now)), if sync_at.is_some() => {}
                },
            }
            let Some(now) = self.index else { return Ok(()) };
            index = now;
            if sync_at.is_some_and(|at| at <= Instant::now()) {
                self.sync_by_time().await?;
            }
        }
    }

    /// Time at which [`Self::sync_by_time`] must run next; `None` if no periodic sync is scheduled.
    fn sync_at(&self) -> Option<Instant> {
        let since = self.unsynced?.since;
        match self.replica.opener.is_in_memory() {
            true => self.shrink_check.due_at(),
            false => Some(since + SYNC_INTERVAL),
        }
    }

    /// Performs the periodic sync that is due at `sync_at`.
    ///
    /// A state on disk is always synced. For a state in memory, a sync rewrites its whole file. That is done here only
    /// to free disk space, when the state has shrunk to at most half the size of the file.
    async fn sync_by_time(&mut self) -> Result<(), Interruption> {
        let is_due = !self.replica.opener.is_in_memory() || self.shrink_check.run(&self.replica).await;
        if is_due && !self.sync(true).await? {
            self.shrink_check.schedule();
        }
        Ok(())
    }

    /// Stores a description of the program's types on disk, so that a later start can detect changed types. Does
    /// nothing until the cluster uses this program's version of the state. During an upgrade, the description of the
    /// old version thus stays on disk.
    async fn store_types(&mut self) {
        if self.has_stored_types || self.record.version != self.replica.local.version {
            return;
        }
        self.has_stored_types = true;
        let id = self.record.id;
        let replica = Arc::clone(&self.replica);
        let store = move || types::store(&replica.local.dir, id, &replica.program.shapes);
        self.replica.local.blocking(store).await;
    }

    /// Whether to wait briefly for further commands before applying the queued ones. Applying many commands together
    /// costs far less than applying each on its own. Only a follower waits, and only while no caller needs the result.
    fn may_gather(&self, commands: usize) -> bool {
        let local = &self.replica.local;
        let leads = self.replica.group.view.borrow().leader == Some(local.me());
        !leads
            && local.progress.receiver_count() == 0
            && commands < RUN_IN_MEMORY
            && local.queue.delay() < GATHER_TIME
    }

    /// Maximum number of commands to apply together after the command `index`.
    fn run_length(&self, index: u64) -> usize {
        let most = if self.replica.opener.is_in_memory() {
            RUN_IN_MEMORY
        } else {
            RUN_ON_DISK
        };
        // After a batch has failed, its commands are applied one by one to find the failing command. That batch ended
        // at `careful_until` and had at most `most` commands. Earlier commands cannot have been in it, and are still
        // applied in batches.
        let before_suspects = self
            .careful_until
            .saturating_sub(index)
            .saturating_sub(most as u64);
        match index < self.careful_until {
            true => usize::try_from(before_suspects).unwrap_or(most).clamp(1, most),
            false => most,
        }
    }

    async fn apply(&mut self, mut commands: Vec<Command>) -> Result<(), Interruption> {
        // Check the version of each command, and not only the version in the cluster's metadata. A command of a newer
        // version can reach this node before the metadata shows the upgrade.
        if let Some(version) = self.replica.program.lacked_version(&commands) {
            return Err(Interruption::TooOld(version));
        }
        let count = commands.len();
        let last = commands.last().map_or(0, Command::index);
        let skipped = commands.extract_if(.., |command| {
            let is_skipped = self.record.skipped.contains(&command.index());
            // A skipped command is normally dropped. A skipped `NewVersion` entry, which would have triggered
            // migrations, becomes a `SkippedVersion` instead. That marks the migrations as done without running them.
            // If the entry were dropped, the leader would append another one, and the migration would fail again.
            if is_skipped && command.kind == Kind::NewVersion {
                command.kind = Kind::SkippedVersion;
                return false;
            }
            is_skipped
        });
        let skipped: Vec<(Command, Kept)> = skipped.map(|command| (command, Kept::Skipped)).collect();
        if let Some(failed) = self.failed.clone()
            && commands
                .first()
                .is_some_and(|command| command.index() == failed.index)
        {
            // The data now includes exactly the commands before the failed one. Sync it, so that a retry of the failed
            // command can start here instead of replaying the log.
            self.sync(true).await?;
            return Err(Interruption::CommandFailed(failed));
        }
        let mut hash = self.answers.unwrap_or_default();
        let bytes: usize = commands.iter().map(|command| command.bytes.len() + 8).sum();
        let applied = self.replica.write(move |replica, data| {
            let open = data
                .as_mut()
                .ok_or_else(|| Failure::new("its data is not open"))?;
            let mut mark = Mark {
                index: last,
                ..open.mark
            };
            let commands = replica
                .program
                .migrations
                .insert_into(commands, &mut mark.migrated);
            let answers = match open.machine.apply(&commands, mark) {
                Ok(answers) => answers,
                Err(mut failure) => {
                    failure.migration = (mark.migrated != open.mark.migrated).then_some(mark.migrated);
                    // Drop the data, so that no query sees a half-applied command.
                    *data = None;
                    return Err(failure);
                }
            };
            open.mark = mark;
            let mut kept = skipped;
            for (command, answer) in commands.into_iter().zip(answers) {
                if command.kind != Kind::Migration {
                    hash = xxh3_64_with_seed(&answer.hash.to_le_bytes(), hash);
                    kept.push((command, answer.bytes.map_or(Kept::Lost, Kept::Answer)));
                }
            }
            kept.sort_by_key(|(command, _)| command.index());
            let keyed = kept
                .iter()
                .map(|(command, _)| KeyedCommand::of(command, &replica.program));
            let keyed = Vec::from_iter(keyed);
            let now = Instant::now();
            let mut answers = lock(&replica.answers);
            for ((command, answer), keyed) in kept.into_iter().zip(keyed) {
                answers.push(command.index(), answer, keyed, now);
            }
            answers.trim(replica.local.queue.memory_share());
            Ok(hash)
        });
        match applied.await {
            Ok(hash) => {
                self.allow_acknowledging(last).await?;
                self.applied(last, bytes as u64, hash);
            }
            Err(failure) => self.has_failed(last, (count == 1).then_some(failure)),
        }
        Ok(())
    }

    /// Records that this node may acknowledge commands up to `index`. Call this before setting `Progress::index` to
    /// `index`, because that update lets the waiting callers get their answers.
    async fn allow_acknowledging(&mut self, index: u64) -> Result<(), Interruption> {
        let local = &self.replica.local;
        if !local.acknowledged.raise(self.record.generation, index) {
            return Ok(());
        }
        let remover = Arc::clone(local);
        let Err(error) = local.blocking(move || remover.acknowledged.remove_file()).await else {
            return Ok(());
        };
        let failure = Failure::of_file(&local.dir, error);
        self.index = None;
        self.replica.close().await;
        Err(Interruption::DataFailed(failure))
    }

    fn applied(&mut self, last: u64, bytes: u64, hash: u64) {
        self.index = Some(last);
        self.answers = self.answers.map(|_| hash);
        self.unsynced.get_or_insert_with(Unsynced::starting_now).bytes += bytes;
        self.shrink_check.schedule();
        if last >= self.careful_until {
            self.failed = None;
        }
        self.replica
            .local
            .progress
            .send_modify(|progress| progress.index = last);
    }

    /// Handles a failed batch of commands: makes the applier reopen the data as it was at the last sync. `last` is the
    /// index of the batch's last command.
    ///
    /// If the batch had only one command, that command is known to fail, and `alone` holds its error. For a larger
    /// batch, `alone` is `None`.
    fn has_failed(&mut self, last: u64, alone: Option<Failure>) {
        self.replica.local.queue.set_mode(Mode::Holding);
        self.index = None;
        self.careful_until = last;
        self.failed = alone.map(|failure| FailedCommand { index: last, failure });
        if self.replica.local.progress.borrow().phase == Phase::Applying {
            self.replica
                .local
                .progress
                .send_modify(|progress| progress.phase = Phase::Searching);
        }
    }

    /// Syncs the data. Returns `false` if applied commands remain unsynced, so that the Raft log must keep them.
    async fn sync(&mut self, is_forced: bool) -> Result<bool, Interruption> {
        let Some(Unsynced { bytes, .. }) = self.unsynced else {
            return Ok(true);
        };
        let is_in_memory = self.replica.opener.is_in_memory();
        // While this program is newer than the version that the cluster uses, the node may still be rolled back to the
        // older program. Do not write an in-memory state to disk yet, because the older program could not read the
        // file.
        if is_in_memory && self.replica.local.version > self.record.version {
            return Ok(false);
        }
        let image_bytes = self.shrink_check.shrunk_bytes();
        let free_space = Arc::clone(&self.replica.local.free_space);
        let synced = self.replica.read(move |open| {
            // Syncing an in-memory state rewrites the whole state, which is expensive. Unless the sync is forced, wait
            // until the total size of the unsynced commands reaches the size of the state or `MAX_UNSYNCED_BYTES`,
            // whichever is smaller.
            let pays = is_forced || bytes >= open.machine.sync_bytes().min(MAX_UNSYNCED_BYTES);
            if pays && is_in_memory {
                free_space
                    .check_image(image_bytes.unwrap_or_else(|| open.machine.sync_bytes()))
                    .map_err(Failure::new)?;
            }
            pays.then(|| open.machine.sync(open.mark)).transpose()
        });
        match synced.await {
            Some(Ok(Some(()))) => {
                self.unsynced = None;
                // A successful sync shows that the replica works again, so reset the retry backoff. Do not reset it
                // while a command is known to fail. The replica syncs before each retry of that command, so the backoff
                // would never grow.
                if self.failed.is_none() {
                    self.retry = RETRY;
                }
                if is_in_memory {
                    self.replica.note_image(None);
                }
            }
            Some(Ok(None)) | None => {}
            Some(Err(failure)) if is_in_memory => self.replica.note_image(Some(&failure)),
            // After a failed sync, writes may be lost although reads still show them. Close the data, since it cannot
            // be trusted.
            Some(Err(failure)) => {
                self.index = None;
                self.replica.close().await;
                return Err(Interruption::DataFailed(failure));
            }
        }
        Ok(self.unsynced.is_none())
    }

    /// Captures the replica's data for the comparison of replicas that has this `id`, and passes the data to the
    /// hashing task. If an earlier comparison is still waiting for the hashing task, skips the new comparison.
    async fn compare(&mut self, id: u64) {
        let answers = self.answers.replace(0);
        let began = Instant::now();
        let Ok(permit) = self.compare.try_reserve() else {
            return;
        };
        let counts = lock(&self.replica.notes).counts;
        match self.replica.read(|open| open.machine.comparable()).await {
            Some(Ok(content)) => permit.send(Comparison {
                id,
                data_number: self.data_number,
                counts,
                answers,
                content,
                began,
            }),
            Some(Err(failure)) => self.replica.note_image(Some(&failure)),
            None => {}
        }
    }
}
