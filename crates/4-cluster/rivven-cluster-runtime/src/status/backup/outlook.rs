//! [`BackupOutlook`]: judges the notes of all backups. Pure.

use std::collections::BTreeMap;

use super::note::{BackupKind, BackupNote};
use rivven_types::internal::span;

use crate::{Problem, ProblemKind, shell_quoted};

/// The notes of a cluster's backups, and what follows from them.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[serde(transparent)]
pub struct BackupOutlook(Vec<BackupNote>);

impl BackupOutlook {
    /// Judges these notes.
    #[must_use]
    pub const fn new(notes: Vec<BackupNote>) -> Self {
        Self(notes)
    }

    /// All notes.
    #[must_use]
    pub fn notes(&self) -> &[BackupNote] {
        &self.0
    }

    /// Note with the newest complete backup of `kind`.
    #[must_use]
    pub fn newest(&self, kind: BackupKind) -> Option<&BackupNote> {
        let taken = self
            .0
            .iter()
            .filter(|note| note.kind == kind && note.taken_s.is_some());
        taken.max_by_key(|note| note.taken_s)
    }

    /// Note whose next backup of `kind` is due first. If nobody has promised an interval, that is the newest one.
    #[must_use]
    pub fn first_due(&self, kind: BackupKind) -> Option<&BackupNote> {
        let promised = self
            .0
            .iter()
            .filter(|note| note.kind == kind && note.interval_s.is_some());
        promised
            .min_by_key(|note| note.due_s())
            .or_else(|| self.newest(kind))
    }

    /// Volume with the least room for its coming backups: one of its notes, the bytes that they need, and the free bytes.
    /// Leaves out single backups that are old at `now_s`.
    #[must_use]
    pub fn tightest(&self, now_s: u64) -> Option<(&BackupNote, u64, u64)> {
        let mut volumes = BTreeMap::new();
        for note in &self.0 {
            if let Some(free) = note.free_bytes
                && (note.interval_s.is_some() || now_s <= note.due_s())
            {
                let volume = volumes
                    .entry((note.node, &note.place))
                    .or_insert((note, 0_u64, free));
                volume.1 = volume.1.saturating_add(note.needed_bytes);
                volume.2 = volume.2.min(free);
            }
        }
        let lack = |(_, needed, free): &(&BackupNote, u64, u64)| i128::from(*needed) - i128::from(*free);
        volumes.into_values().max_by_key(lack)
    }

    /// Problems at `now_s`, in seconds since 1970. At most one of each kind.
    #[must_use]
    pub fn problems(&self, now_s: u64) -> Vec<Problem> {
        let due = BackupKind::ALL.iter().filter_map(|kind| self.first_due(*kind));
        let (promised, single): (Vec<_>, Vec<_>) = due
            .filter(|note| is_late(note, now_s))
            .partition(|note| note.interval_s.is_some());
        let failed = self.0.iter().find(|note| {
            // A node reports the failures of its own schedule.
            note.node.is_none() && note.interval_s.is_some() && note.failure.is_some()
        });
        let problems = [
            overdue(&promised, now_s),
            old(&single, now_s),
            failed.map(job_failed),
            self.tightest(now_s).and_then(volume_low),
        ];
        problems.into_iter().flatten().collect()
    }
}

/// A backup that is dated far in the future tells nothing about its age.
fn is_late(note: &BackupNote, now_s: u64) -> bool {
    let due_s = note.due_s();
    let last_s = note.taken_s.unwrap_or(note.since_s);
    let allowed_s = note.interval_s.map_or(due_s.saturating_sub(last_s), |interval| {
        interval.saturating_mul(2)
    });
    now_s > due_s || last_s.max(note.since_s) > now_s.saturating_add(allowed_s)
}

fn ages(notes: &[&BackupNote], now_s: u64) -> String {
    let age = |note: &&BackupNote| match note.taken_s {
        Some(taken_s) if taken_s > now_s => format!("the last {note} is dated in the future"),
        Some(taken_s) => format!("the last complete {note} is {} old", span(now_s - taken_s)),
        None => format!("there is no complete {note} yet"),
    };
    Vec::from_iter(notes.iter().map(age)).join(", and ")
}

fn overdue(notes: &[&BackupNote], now_s: u64) -> Option<Problem> {
    let first = notes.first()?;
    let remedy = match (&first.failure, first.node) {
        (_, Some(node)) if first.kind == BackupKind::Copy => {
            format!("check that node {node} runs, and that its `backup.copy_program` neither fails nor hangs")
        }
        (Some(failure), _) => format!("the last run has failed: {}", failure.escape_debug()),
        (None, Some(node)) if first.kind == BackupKind::Keys => {
            format!("check that node {node} runs, and that the volume answers")
        }
        (None, Some(node)) => format!(
            "check that node {node} runs, that the volume answers, and that its program calls `rivven_backup::schedule`"
        ),
        (None, None) => format!(
            "check the job that runs `rivven-node backup save`. {}",
            if_ended(first)
        ),
    };
    let interval = span(first.interval_s?);
    let cause = format!("{}, although one is due every {interval}", ages(notes, now_s));
    Some(Problem::new(ProblemKind::BackupOverdue, cause).with_remedy(remedy))
}

fn old(notes: &[&BackupNote], now_s: u64) -> Option<Problem> {
    let cause = ages(notes, now_s);
    let remedy = format!(
        "set `backup.dir`, or let a job run `rivven-node backup save DIR --every TIME`. {}",
        if_ended(notes.first()?)
    );
    Some(Problem::new(ProblemKind::BackupOld, cause).with_remedy(remedy))
}

fn job_failed(note: &BackupNote) -> Problem {
    let failure = note.failure.as_deref().unwrap_or_default().escape_debug();
    let message = format!(
        "the job for the {note} has failed: {failure}. Its next good run with `--every` ends this finding. {}",
        if_ended(note)
    );
    Problem::new(ProblemKind::BackupJobFailed, message)
}

fn if_ended(note: &BackupNote) -> String {
    format!(
        "If you want no more such backups, run `rivven-node kv delete {}`",
        shell_quoted(&note.key())
    )
}

fn volume_low((note, needed, free): (&BackupNote, u64, u64)) -> Option<Problem> {
    let cause = format!(
        "the coming backups need {} MiB beside the {note}, and {} MiB are free",
        needed.div_ceil(1 << 20),
        free >> 20
    );
    let remedy = "enlarge that volume, or keep fewer backups";
    (needed > free).then(|| Problem::new(ProblemKind::BackupVolumeLow, cause).with_remedy(remedy))
}
