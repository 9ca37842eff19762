//! Ways of a replica out of an [`Interruption`]: it opens its data, begins the state, gets an image, or tries again.

use std::{path::PathBuf, sync::Arc, time::Duration};

use rivven_cluster::{NodeId, disk::File, raft::internal::restored_path};
use rivven_transport_rpc::internal::lock;
use rivven_types::internal::Backoff;
use tokio::time::{Instant, sleep};

use super::{
    answers::Answers,
    apply::{Applier, Interruption},
    files,
    history::Risk,
    transfer::NotRefilled,
    types,
};
use crate::{
    image::{ImageReader, Mark},
    local::{MAX_DELAY, Phase, Reports},
    machine::{Failure, Open},
    queue::Mode,
};

/// Pauses between two looks at the other replicas.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

/// Pause from which on a failure counts as lasting, so that a refill is worth its cost.
const LASTING: Duration = Duration::from_millis(800);

impl Applier {
    /// Opens the newest data.
    pub(super) async fn open(&mut self) -> Result<(), Interruption> {
        self.update_record()?;
        let expected = self.mark(0);
        let opened = self.replica.write(move |replica, data| {
            let failed = |failure| Interruption::Failed(failure, None);
            let dir = files::current(&replica.local.dir).map_err(failed)?;
            let dir = dir.ok_or_else(|| Interruption::NoData("it has no data".into()))?;
            if let Some(what) = types::changed(&replica.local.dir, expected.id, &replica.program.shapes) {
                return Err(Interruption::OtherType(what));
            }
            let lacks = |what| Interruption::NoData(format!("{} has {what}", dir.display()));
            let Open { machine, mark } = replica
                .opener
                .open(&dir)
                .map_err(failed)?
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
        // A crash of the process may have left it in the cache of the system.
        self.unsynced = Some((0, Instant::now()));
        self.replica.note_set_aside().await;
        Ok(())
    }

    /// Returns when the replica can try to go on.
    pub(super) async fn mend(&mut self, interruption: Interruption) {
        let began = Instant::now();
        let replica = Arc::clone(&self.replica);
        let local = &replica.local;
        let mut pauses = PAUSES;
        let mut own_failure = self.own_failure(&interruption);
        let mut retry_at = began + self.retry.advance();
        let mut refill_at = began;
        for attempt in 0.. {
            let _ = self.update_record();
            if self.may_go_on(&interruption, retry_at) {
                return;
            }
            // A restart must not make the command look acknowledged.
            if matches!(interruption, Interruption::Failed(_, Some(_))) {
                replica.store_acknowledged().await;
            }
            let reports = local.ask_all().await;
            self.note_applied(&interruption, &reports);
            let sources = self.sources(&interruption, &reports);
            let is_due =
                Instant::now() >= refill_at && (own_failure.is_none() || self.is_lasting(&interruption));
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
            // Other replicas may be about to fail at the same command.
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

    /// Remembers that another replica has applied the failed command, in case that its node is lost.
    fn note_applied(&self, interruption: &Interruption, reports: &Reports) {
        let generation = self.record.generation;
        let current = reports.values().filter(|report| report.generation == generation);
        let highest = current.filter_map(|report| report.index).max();
        if let (Interruption::Failed(_, Some(_)), Some(highest)) = (interruption, highest) {
            // The next round writes the file again.
            self.replica.local.acknowledged.raise(generation, highest);
        }
    }

    fn own_failure(&self, interruption: &Interruption) -> Option<String> {
        match interruption {
            Interruption::Failed(failure, _) => Some(failure.to_string()),
            Interruption::TooOld(needed) => Some(format!(
                "it needs version {needed}, and this program has {}",
                self.replica.local.version
            )),
            Interruption::OtherType(what) => Some(types::refusal(what, self.replica.local.version)),
            _ => None,
        }
    }

    fn is_lasting(&self, interruption: &Interruption) -> bool {
        !matches!(interruption, Interruption::Failed(failure, _) if !failure.is_panic)
            || self.retry.pause() >= LASTING
    }

    /// Whether the command was skipped, or it is time to repeat what has failed with an error or found no data.
    fn may_go_on(&mut self, interruption: &Interruption, retry_at: Instant) -> bool {
        let may = match interruption {
            Interruption::Failed(_, Some(index)) if self.record.skipped.contains(index) => true,
            Interruption::Failed(failure, _) => !failure.is_panic && Instant::now() >= retry_at,
            // An operator may have put it back.
            Interruption::NoData(_) => Instant::now() >= retry_at,
            Interruption::Gap
            | Interruption::Outvoted(_)
            | Interruption::TooOld(_)
            | Interruption::OtherType(_) => false,
        };
        if may && matches!(interruption, Interruption::Failed(_, Some(_))) {
            self.failed = None;
        }
        may
    }

    /// Nodes that have an image which helps, the leader last.
    fn sources(&self, interruption: &Interruption, reports: &Reports) -> Vec<NodeId> {
        let local = &self.replica.local;
        let needed = if let Interruption::Failed(_, Some(index)) = interruption {
            *index
        } else {
            0
        };
        let able = reports.iter().filter(|(node, report)| {
            let is_trusted =
                !matches!(interruption, Interruption::Outvoted(majority) if !majority.contains(node));
            let is_readable =
                report.version <= local.version || matches!(interruption, Interruption::TooOld(_));
            let has_data = report.generation == self.record.generation && report.index >= Some(needed);
            **node != local.me() && is_trusted && is_readable && has_data
        });
        let mut able: Vec<_> = able.collect();
        able.sort_by_key(|(node, report)| (!report.is_serving, report.leader == Some(**node)));
        able.into_iter().map(|(node, _)| *node).collect()
    }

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
            reason(interruption)
        )));
    }

    async fn stop(&self, interruption: &Interruption, cause: &str, reports: &Reports, sources: &[NodeId]) {
        let local = &self.replica.local;
        let index = if let Interruption::Failed(_, index) = interruption {
            *index
        } else {
            None
        };
        let is_ahead = |report: &crate::wire::Report| report.index >= Some(index.unwrap_or(0));
        let is_alone = reports
            .iter()
            .any(|(node, report)| *node != local.me() && is_ahead(report));
        let remedy = match (interruption, index.filter(|_| !is_alone)) {
            (Interruption::TooOld(_), _) => "deploy the newer program".to_owned(),
            (Interruption::OtherType(_), _) => "the data is unchanged".to_owned(),
            (_, Some(index)) => {
                let risk = self.replica.risk(self.record.generation, index).await;
                let remedy = remedy_for_command(&local.name, index, risk);
                match interruption {
                    Interruption::Failed(failure, _) if failure.migration.is_some() => {
                        format!("{remedy}. A skipped migration is left out for good")
                    }
                    _ => remedy,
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
        // The log of this node must not grow for as long as its program fails.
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

    /// Creates the data of a group that this node begins: the initial state, or that of a restore.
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
        let needed = if let Interruption::Failed(_, Some(index)) = interruption {
            *index
        } else {
            0
        };
        // Before its version is in use, a replica is outvoted only to align it.
        let aligns = matches!(interruption, Interruption::Outvoted(_)) && local.is_upgrading();
        let reason = match aligns {
            true => format!("after the upgrade, {}", reason(interruption)),
            false => reason(interruption),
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
        lock(&self.replica.notes).origin.is_aligned = aligns;
        Ok(())
    }

    /// Directory that new data makes useless. Data that is damaged, differs or is another's is kept, unless this process
    /// has received it itself and keeps an earlier one.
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
        (self.failed, self.careful_until, self.is_received) = (None, 0, true);
        *lock(&self.replica.answers) = Answers::default();
        lock(&self.replica.notes).difference = None;
        if let Some(old) = old {
            // After a failure it counts as set aside.
            drop(self.replica.local.blocking(move || files::remove(&old)).await);
        }
        self.replica.note_set_aside().await;
    }
}

/// Advice for the command `index`, at which all replicas have stopped.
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

fn reason(interruption: &Interruption) -> String {
    match interruption {
        Interruption::NoData(cause) => cause.clone(),
        Interruption::Gap => "the log no longer has the commands that it lacks".into(),
        Interruption::Outvoted(majority) => format!("its data differs from that of nodes {majority:?}"),
        Interruption::Failed(failure, _) => failure.to_string(),
        Interruption::TooOld(needed) => format!("it needs version {needed}"),
        Interruption::OtherType(what) => format!("the program has another {what}"),
    }
}
