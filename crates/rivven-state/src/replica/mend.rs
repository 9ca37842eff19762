//! Recovers a replica from an [`Interruption`]. The replica reopens its data, creates the initial state, copies the
//! data of another replica, or retries.
//!
//! A *refill* replaces the data by a full copy from another replica. That other replica is the *source*.
//!
//! During the recovery, the replica has the status *stopped* if its own program or disk has failed, because an operator
//! may have to act. Otherwise it has the status *refilling*.
//!
//! | Interruption | When the replica retries | When the replica is refilled | Status meanwhile |
//! |---|---|---|---|
//! | no data | after a pause | at once, unless it creates the first data of a new Raft group | refilling |
//! | gap in the log | never | at once | refilling |
//! | data differs from the majority's | in an upgrade, if no source exists | at once, from the majority | refilling |
//! | error of the data or of a command | after a pause | once the retry pause has grown to [`LASTING`] | stopped |
//! | a panic of the program | never | at once | stopped |
//! | a program that is too old, or has other types | never | never | stopped |
//!
//! If a command has failed, only a replica that has applied that command can be the source. An operator can also skip
//! the failed command, and the replica then resumes without a refill.
//!
//! An error is retried first, because it may be temporary, as with a full disk, and a retry costs far less than a
//! refill. A panic is not retried, because it would happen again.

use std::{path::PathBuf, sync::Arc, time::Duration};

use rivven_cluster::{NodeId, disk::File, raft::internal::restored_path};
use rivven_types::internal::{Backoff, lock};
use tokio::time::{Instant, sleep};

use super::{
    answers::Answers,
    apply::{Applier, Unsynced},
    data::Outvoted,
    files,
    history::Risk,
    interruption::Interruption,
    source::{ImageReceiver, gives_up_alignment},
    transfer::NotRefilled,
    types,
};
use crate::{
    local::{MAX_DELAY, Phase, Reports},
    machine::{
        Failure, Open,
        image::{ImageReader, Mark},
    },
    queue::Mode,
    wire::Report,
};

/// Backoff between two polls of the other replicas.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

/// Once the retry backoff has grown to this value, a failure counts as persistent. It is then worth the cost to replace
/// the data by a copy from another replica.
const LASTING: Duration = Duration::from_millis(800);

impl Applier {
    /// Opens the replica's newest data directory.
    pub(super) async fn open(&mut self) -> Result<(), Interruption> {
        self.update_record()?;
        lock(&self.replica.notes).begin_replacement();
        let expected = self.mark(0);
        let opened = self.replica.write(move |replica, data| {
            let dir = files::current(&replica.local.dir).map_err(Interruption::DataFailed)?;
            let dir = dir.ok_or_else(|| Interruption::NoData("it has no data".into()))?;
            if let Some(what) = types::changed(&replica.local.dir, expected.id, &replica.program.shapes) {
                return Err(Interruption::OtherType(what));
            }
            let lacks = |what| Interruption::NoData(format!("{} has {what}", dir.display()));
            let Open { machine, mark } = replica
                .opener
                .open(&dir)
                .map_err(Interruption::DataFailed)?
                .ok_or_else(|| lacks("no data"))?;
            if (mark.id, mark.generation) != (expected.id, expected.generation) {
                return Err(lacks("the data of another cluster or an earlier state"));
            }
            *data = Some(Open { machine, mark });
            lock(&replica.notes).origin.copied_from = files::source(&dir);
            Ok(mark.index)
        });
        let index = opened.await?;
        self.opened(index);
        // After a crash of the process, the data may exist only in the page cache. Treat the data as not yet synced.
        self.unsynced = Some(Unsynced::starting_now());
        self.replica.note_set_aside().await;
        Ok(())
    }

    /// Recovers from `interruption`. Returns when the replica can try to apply commands again.
    pub(super) async fn mend(&mut self, interruption: Interruption) {
        let began = Instant::now();
        let replica = Arc::clone(&self.replica);
        let local = &replica.local;
        let mut pauses = PAUSES;
        let mut own_failure = self.own_failure(&interruption);
        let mut retry_at = began + self.retry.advance();
        let mut refill_at = began;
        for attempt in 0.. {
            // Reload the cluster's metadata of this state, to learn whether an operator has skipped a command. Ignore
            // the error for a program that is too old: the replica checks for that again when it resumes.
            let _ = self.update_record();
            if self.may_go_on(&interruption, retry_at) {
                return;
            }
            // Store on disk the highest index that this node may have acknowledged. After a restart, that index shows
            // whether the node can have acknowledged the failing command. Without it, the node would have to assume so.
            if interruption.failed_index().is_some() {
                replica.store_acknowledged().await;
            }
            let reports = local.ask_all().await;
            self.note_applied(&interruption, &reports);
            let sources = self.sources(&interruption, &reports);
            if gives_up_alignment(&interruption, local.is_upgrading(), &sources) {
                replica.outvoted.send_replace(Outvoted::default());
                return;
            }
            let is_due =
                Instant::now() >= refill_at && (own_failure.is_none() || self.is_lasting(&interruption));
            // Rotate through the sources, so that a source that cannot send its data does not block the refill.
            let source = sources.get(attempt % sources.len().max(1)).copied();
            let begins = *local.claimed.borrow() == self.record.generation && !self.record.is_founded;
            let result = match source {
                _ if is_due && begins && self.index.is_none() => Some(self.begin(&interruption).await),
                Some(source) if is_due && replica.group.view.borrow().leader.is_some() => {
                    Some(self.refill(&interruption, source, own_failure.is_some()).await)
                }
                _ => None,
            };
            match result {
                Some(Ok(())) => return,
                Some(Err(NotRefilled::Here(failure))) => {
                    own_failure = Some(failure.to_string());
                    refill_at = Instant::now() + self.retry.advance();
                    retry_at = retry_at.max(refill_at);
                }
                Some(Err(NotRefilled::There(cause))) => {
                    tracing::debug!(state = local.name, source, cause, "no image")
                }
                None => {}
            }
            // The advice to the operator depends on whether the other replicas fail at the same command. They may not
            // have reached that command yet, so give them some time.
            let is_decided = began.elapsed() >= MAX_DELAY
                || !sources.is_empty()
                || reports
                    .iter()
                    .all(|(node, report)| *node == local.me() || report.is_stopped || report.index.is_none());
            match &own_failure {
                Some(cause) if is_decided => self.stop(&interruption, cause, &reports, &sources).await,
                Some(_) => {}
                None => self.wait(&interruption, &reports),
            }
            sleep(pauses.advance()).await;
        }
    }

    /// Remembers that another replica may have acknowledged the command that this replica has failed to apply. To do
    /// so, records the highest index that any replica reports as applied. Does nothing unless a command has failed.
    ///
    /// An operator can skip a failed command. If the command has succeeded on another replica, skipping it may lose an
    /// acknowledged write. The recorded index lets this node warn the operator, even if the other replica is lost
    /// later.
    fn note_applied(&self, interruption: &Interruption, reports: &Reports) {
        let generation = self.record.generation;
        let current = reports.values().filter(|report| report.generation == generation);
        let highest = current.filter_map(|report| report.index).max();
        if interruption.failed_index().is_some()
            && let Some(highest) = highest
        {
            // This raises the index only in memory. The next iteration of the loop in `mend` writes it to disk.
            self.replica.local.acknowledged.raise(generation, highest);
        }
    }

    /// Returns the cause of the interruption if this node's own program or disk is at fault.
    fn own_failure(&self, interruption: &Interruption) -> Option<String> {
        match interruption {
            Interruption::DataFailed(_) | Interruption::CommandFailed(_) => Some(interruption.reason()),
            Interruption::TooOld(needed) => Some(format!(
                "it needs version {needed}, and this program has {}",
                self.replica.local.version
            )),
            Interruption::OtherType(what) => Some(types::refusal(what, self.replica.local.version)),
            Interruption::NoData(_) | Interruption::Gap | Interruption::Outvoted(_) => None,
        }
    }

    /// Whether the interruption is persistent, so that further retries are unlikely to end it.
    fn is_lasting(&self, interruption: &Interruption) -> bool {
        let may_pass = interruption.failure().is_some_and(|failure| !failure.is_panic);
        !may_pass || self.retry.pause() >= LASTING
    }

    /// Whether the replica should try to resume now. It should in two cases:
    ///
    /// - An operator has skipped the failed command.
    /// - `retry_at` has passed, and the cause may be temporary: an error (not a panic), or missing data.
    fn may_go_on(&mut self, interruption: &Interruption, retry_at: Instant) -> bool {
        let failed_index = interruption.failed_index();
        let is_skipped = failed_index.is_some_and(|index| self.record.skipped.contains(&index));
        let may_pass = interruption.failure().is_some_and(|failure| !failure.is_panic);
        // Also retry if the data is missing, because an operator may have restored the files meanwhile.
        let is_worth_retrying = may_pass || matches!(interruption, Interruption::NoData(_));
        let may_go_on = is_skipped || (is_worth_retrying && Instant::now() >= retry_at);
        if may_go_on && failed_index.is_some() {
            self.failed = None;
        }
        may_go_on
    }

    /// Nodes from which the replica can copy data to end the interruption. The best node comes first.
    fn sources(&self, interruption: &Interruption, reports: &Reports) -> Vec<NodeId> {
        let local = &self.replica.local;
        let receiver = ImageReceiver {
            node: local.me(),
            version: local.version,
            generation: self.record.generation,
        };
        receiver.sources(interruption, reports)
    }

    /// Publishes in the status that the replica waits for a copy of another replica's data, and why no copy has
    /// arrived.
    fn wait(&self, interruption: &Interruption, reports: &Reports) {
        let versions = reports
            .values()
            .filter(|report| report.index.is_some())
            .map(|report| report.version);
        let own = self.replica.local.version;
        let obstacle = match versions.min().filter(|lowest| *lowest > own) {
            Some(lowest) => {
                format!("the other replicas write images of version {lowest}; deploy that program here")
            }
            None => "it waits for a replica with the data".to_owned(),
        };
        self.set_phase(Phase::Refilling(format!(
            "{}, and {obstacle}",
            interruption.reason()
        )));
    }

    /// Publishes that the replica has stopped, with advice for the operator.
    async fn stop(&self, interruption: &Interruption, cause: &str, reports: &Reports, sources: &[NodeId]) {
        let local = &self.replica.local;
        let index = interruption.failed_index();
        let is_ahead = |report: &Report| report.index >= Some(index.unwrap_or(0));
        let is_alone = reports
            .iter()
            .any(|(node, report)| *node != local.me() && is_ahead(report));
        let remedy = match (interruption, index.filter(|_| !is_alone)) {
            (Interruption::TooOld(_), _) => "deploy the newer program".to_owned(),
            (Interruption::OtherType(_), _) => "the data is unchanged".to_owned(),
            (_, Some(index)) => {
                let risk = self.replica.risk(self.record.generation, index).await;
                let remedy = remedy_for_command(&local.name, index, risk);
                if interruption
                    .failure()
                    .is_some_and(|failure| failure.migration.is_some())
                {
                    format!("{remedy}. A skipped migration is left out for good")
                } else {
                    remedy
                }
            }
            (_, None) => "mend the cause; the replica then goes on or is refilled by itself".to_owned(),
        };
        let at = index
            .map(|index| format!("at command {index}, "))
            .unwrap_or_default();
        let phase = Phase::Stopped {
            cause: format!("{at}{cause}; {remedy}"),
            index,
            is_alone,
        };
        if local.progress.borrow().phase != phase {
            tracing::error!(
                node_id = local.me(),
                state = local.name,
                index,
                cause,
                "the replica of a state has stopped"
            );
        }
        self.set_phase(phase);
        // Keep the queue and the Raft log from growing while this replica is stopped. If another replica can supply a
        // copy of the data, this replica does not need its queued commands, and drops them. If a majority of the voters
        // can supply a copy, the Raft log may drop those commands too.
        if !sources.is_empty() {
            let voters = self
                .replica
                .group
                .raft()
                .map(|raft| raft.status().voters)
                .unwrap_or_default();
            let may_forget = sources.iter().filter(|node| voters.contains(node)).count() > voters.len() / 2;
            local.queue.set_mode(Mode::Discarding { may_forget });
        }
    }

    /// Creates the first data of a state on the node that starts the state's new Raft group. The data is the initial
    /// state, or the content of a restored backup.
    async fn begin(&mut self, interruption: &Interruption) -> Result<(), NotRefilled> {
        let mark = self.mark(0);
        let local = &self.replica.local;
        let restored = self
            .record
            .has_data
            .then(|| restored_path(&local.node.context.config.data_dir, &local.name));
        let old = self.replaced_data(interruption).await;
        let created = self.replica.write(move |replica, data| {
            let create = |migrated, image: Option<&mut ImageReader<'_>>| {
                let mark = Mark { migrated, ..mark };
                let create = |dir: &_| replica.opener.create(dir, mark, image);
                files::create(&replica.local.dir, create).map(|machine| Open { machine, mark })
            };
            let program = &replica.program;
            let open = match restored {
                None => create(program.migrations.last_up_to(program.version), None)?,
                Some(path) => {
                    let unread = |error| Failure::of_file(&path, error);
                    let file = File::open(&path).map_err(unread)?;
                    let mut input = &file;
                    let mut image = ImageReader::new(&mut input).map_err(unread)?;
                    create(image.mark.migrated, Some(&mut image))?
                }
            };
            *data = Some(open);
            Ok(())
        });
        created.await.map_err(NotRefilled::Here)?;
        self.replaced(0, old).await;
        Ok(())
    }

    /// Replaces the data by an image (a full copy of the state) from `source`. If `is_stopped` is set, the status keeps
    /// showing the replica as stopped during the transfer.
    async fn refill(
        &mut self,
        interruption: &Interruption,
        source: NodeId,
        is_stopped: bool,
    ) -> Result<(), NotRefilled> {
        let local = &self.replica.local;
        if let Interruption::TooOld(_) | Interruption::OtherType(_) = interruption {
            return Err(NotRefilled::There("the program cannot read the data".into()));
        }
        local.queue.set_mode(Mode::Holding);
        let needed = interruption.failed_index().unwrap_or(0);
        // During an upgrade, it is normal for a replica to be outvoted, because each node has converted its data
        // separately. The replica copies the chosen data so that all replicas are equal again.
        let aligns = matches!(interruption, Interruption::Outvoted(_)) && local.is_upgrading();
        let reason = match aligns {
            true => format!("after the upgrade, {}", interruption.reason()),
            false => interruption.reason(),
        };
        let old = self.replaced_data(interruption).await;
        if !is_stopped {
            self.set_phase(Phase::Refilling(format!(
                "{reason}, so it receives an image from node {source}"
            )));
        }
        let index = self
            .replica
            .receive(source, self.mark(needed.max(local.queue.floor())))
            .await?;
        let node_id = local.me();
        let state = &local.name;
        tracing::info!(
            node_id,
            state,
            source,
            index,
            reason,
            "refilled the replica of a state"
        );
        self.replaced(index, old).await;
        Ok(())
    }

    /// Decides whether the current data directory is deleted once new data has replaced it. Returns the directory if it
    /// is to be deleted, and `None` if it is to be kept.
    ///
    /// By default the directory is kept for the operator, because it may hold the last copy of some data. It is deleted
    /// in two cases:
    ///
    /// - Its data is merely outdated: the log no longer has the commands that follow it.
    /// - This process has received the data from another replica, and an older directory is already being kept. This
    ///   rule keeps repeated replacements from filling the disk.
    async fn replaced_data(&self, interruption: &Interruption) -> Option<PathBuf> {
        let dir = self.replica.local.dir.clone();
        let is_received = self.is_received;
        let is_outdated = matches!(interruption, Interruption::Gap);
        let old = move || {
            files::current(&dir)
                .ok()?
                .filter(|_| is_outdated || (is_received && files::set_aside(&dir).is_some()))
        };
        self.replica.local.blocking(old).await
    }

    async fn replaced(&mut self, index: u64, old: Option<PathBuf>) {
        self.opened(index);
        self.failed = None;
        self.careful_until = 0;
        self.is_received = true;
        *lock(&self.replica.answers) = Answers::default();
        lock(&self.replica.notes).difference = None;
        if let Some(old) = old {
            // If the removal fails, the old directory stays on disk, and the node's status reports it to the operator.
            drop(self.replica.local.blocking(move || files::remove(&old)).await);
        }
        self.replica.note_set_aside().await;
    }
}

/// Advice to the operator when all replicas have stopped at the command `index`.
fn remedy_for_command(name: &str, index: u64, risk: Option<Risk>) -> String {
    let deploy = "deploy a program that applies it";
    let skip = format!("rivven-node state skip {name} {index}");
    match risk {
        None => format!("{deploy}, or run `{skip}`"),
        Some(risk @ Risk::Silent(_)) => format!("{risk}, so start that node, or {deploy}"),
        Some(risk @ Risk::Applied(_)) => format!(
            "{risk}, so {deploy}, such as the one that ran before. Only if there is none, give the command up with \
             `{skip} --lose-acknowledged`"
        ),
    }
}
