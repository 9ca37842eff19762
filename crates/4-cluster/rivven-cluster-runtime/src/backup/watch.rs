//! Reads the notes of all backups, reports their problems, and keeps the promises of this node's schedule in them.

use std::{sync::Arc, time::Duration};

use rivven_cluster_client::Kv;
use rivven_raft::Role;
use rivven_transport::TaskGroup;
use rivven_transport_rpc::internal::unix_ms;
use rivven_types::{NodeId, internal::lock};
use tokio::time::{Instant, sleep};

use crate::{
    BackupKind, BackupNote, BackupOutlook, BackupRun, Problem, ProblemKind, context::Context,
    raft_handle::RaftHandle, status::Stage,
};

/// Interval at which the notes are read from this node's own state.
const INTERVAL: Duration = Duration::from_secs(2);

/// Time after a start in which no backup is overdue, so that a cluster that was off can make one.
const START_GRACE: Duration = Duration::from_secs(30);

/// Time after a start in which a program can call `rivven_backup::schedule`.
const SCHEDULE_GRACE: Duration = Duration::from_secs(5);

/// Interval at which the free space of the backup volume is measured, since other programs may fill it.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);

const KINDS: [ProblemKind; 4] = [
    ProblemKind::BackupOverdue,
    ProblemKind::BackupOld,
    ProblemKind::BackupJobFailed,
    ProblemKind::BackupVolumeLow,
];

/// Never returns.
pub(super) async fn run(raft: &RaftHandle, context: &Context, kv: &Kv) {
    let node = raft.started().await;
    let started = Instant::now();
    loop {
        context.pause(INTERVAL).await;
        let mut notes = raft.backup_notes().await;
        let status = node.status();
        let has_left = |id: NodeId| !status.voters.contains(&id) && !status.learners.contains(&id);
        let is_leader = status.role == Role::Leader;
        if context.stage() == Stage::Up && status.leader.is_some() && context.has_caught_up() {
            for kind in BackupKind::ALL {
                promise(context, kv, &notes, *kind).await;
            }
            let is_left_over =
                |note: &&BackupNote| note.node.is_some_and(has_left) && is_replaced(note, &notes);
            if let Some(note) = notes.iter().find(is_left_over).filter(|_| is_leader) {
                // The next round repeats a failure.
                drop(kv.delete(note.key()).await);
            }
        }
        for note in notes.iter_mut().filter(|note| note.node.is_some_and(has_left)) {
            note.interval_s = None;
        }
        let outlook = BackupOutlook::new(notes);
        // The problems concern the whole cluster, so only one node reports them.
        let problems = match is_leader {
            true => outlook.problems(unix_ms() / 1_000),
            false => Vec::new(),
        };
        for kind in KINDS {
            let is_shown = kind != ProblemKind::BackupOverdue || started.elapsed() >= START_GRACE;
            let found = problems
                .iter()
                .find(|problem| problem.kind() == Some(kind) && is_shown);
            context.problems.set(kind.code().to_owned(), found.cloned());
        }
        *lock(&context.backups) = outlook;
        let unscheduled = unscheduled(context).filter(|_| started.elapsed() >= SCHEDULE_GRACE);
        context.problems.set("backup-unscheduled".to_owned(), unscheduled);
    }
}

/// Failure of the backups of a program that does not run the part of the schedule which its node needs.
fn unscheduled(context: &Context) -> Option<Problem> {
    let config = context.config.backup.as_ref()?;
    let message = if context.services.schedules_backups() {
        return None;
    } else if config.has_records && context.services.stores_records() {
        "scheduled backup: it lacks the records; let the program call `rivven_backup::schedule`, or set `backup.records: false`"
    } else if config.has_copy {
        "scheduled backup: it is not copied; let the program call `rivven_backup::schedule`, or remove `backup.copy_program`"
    } else {
        return None;
    };
    Some(Problem::new(ProblemKind::BackupFailed, message.to_owned()))
}

/// Whether `note` says nothing about the newest backup of its kind.
fn is_replaced(note: &BackupNote, all: &[BackupNote]) -> bool {
    note.taken_s.is_none()
        || all
            .iter()
            .any(|other| other.kind == note.kind && other.taken_s > note.taken_s)
}

/// Makes this node's note of `kind` agree with its configuration. The next round repeats a failure.
async fn promise(context: &Context, kv: &Kv, notes: &[BackupNote], kind: BackupKind) {
    let me = context.local.node;
    let stored = notes
        .iter()
        .find(|note| note.kind == kind && note.node == Some(me));
    // If only other nodes store records, the first run that finds them makes the promise.
    let is_promised = stored.is_some_and(|note| note.interval_s.is_some());
    let config = context.config.backup.as_ref().filter(|config| match kind {
        BackupKind::Keys => true,
        BackupKind::Records => config.has_records && (is_promised || context.services.stores_records()),
        BackupKind::Copy => config.has_copy,
    });
    let wanted = match (config, stored) {
        (Some(config), _) => BackupNote::new(kind, Some(me), &config.dir, Some(config.interval)),
        // The age of the last backup stays known, in case the schedule was lost by mistake.
        (None, Some(stored)) => BackupNote {
            interval_s: None,
            ..stored.clone()
        },
        (None, None) => return,
    };
    if Some(&wanted.after(stored, None)) != stored {
        drop(wanted.store(kv, None).await);
    }
}

/// Keeps the free space in this node's notes current. Never returns. A volume that hangs blocks only this task.
pub(super) async fn probe_volume(context: Arc<Context>, kv: Kv, tasks: TaskGroup) {
    let Some(config) = &context.config.backup else {
        return;
    };
    loop {
        sleep(PROBE_INTERVAL).await;
        let dir = config.dir.clone();
        let Ok(Some(free)) = tasks.blocking(move || BackupRun::free_bytes_in(&dir)).await else {
            continue;
        };
        // Small changes are not worth a write.
        let is_outdated =
            |note: &BackupNote| note.free_bytes.is_some_and(|old| old.abs_diff(free) > old / 10);
        let mut notes = lock(&context.backups).notes().to_vec();
        notes.retain(|note| note.node == Some(context.local.node) && is_outdated(note));
        let measured = |stored: Option<BackupNote>| {
            Some(BackupNote {
                free_bytes: Some(free),
                ..stored?
            })
        };
        for note in notes {
            drop(note.change(&kv, &measured).await);
        }
    }
}
