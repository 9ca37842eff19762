//! `rivven-node records restore`.

use std::{collections::BTreeMap, path::PathBuf};

use clap::Args;
use rivven_backup::{Archive, ArchiveError, Progress, RestoreTarget, Selection};
use rivven_cluster::{Settings, partition::Scope, unix_ms};
use rivven_consumer::StartAt;
use rivven_log::RESTORING_SETTING;
use serde_json::json;

use super::{
    common::{Session, TopicRow, fail_with_any, is_standard, open, remark, show_topics, with_progress},
    target::{Planner, Target, TargetArgs},
};
use crate::cli::{failure::Failure, kv::connection::ConnectArgs, output::Output, streams::place::Place};

const RETENTION_TIME: &str = "retention-time";

/// Create topics from a backup, with their records and the offsets of their consumer groups.
///
/// Records keep their partitions, offsets and timestamps. No topic is overwritten.
///
/// A topic serves clients only once it is completely restored. If the restore is interrupted, repeat the command to
/// continue.
///
/// The command needs an operator certificate, and the cluster must have finalised feature level 8.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Directory or file that `records save` has written, or - for standard input.
    path: PathBuf,
    /// Names of the saved topics. Default: all.
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    /// Restore only the records before this time.
    ///
    /// TIME is a date such as 2026-12-24T18:00 (UTC), an age such as 2h, or @MS with milliseconds since 1970.
    #[arg(long, value_name = "TIME", value_parser = time_ms)]
    until: Option<u64>,
    /// Number of the backup, from `records list`. Default: the newest backup, or with --until the first one taken after
    /// that time.
    #[arg(long, value_name = "N")]
    backup: Option<u64>,
    #[command(flatten)]
    target: TargetArgs,
    /// Restore even if files in the backup directory are damaged. Reading the offsets of the missing records will then
    /// fail.
    #[arg(long)]
    accept_loss: bool,
    /// Verify the backup and show its topics. Changes nothing.
    #[arg(long)]
    plan: bool,
    #[command(flatten)]
    connection: ConnectArgs,
}

fn time_ms(text: &str) -> Result<u64, String> {
    match Place::parse(text) {
        Ok(Place::At(StartAt::TimeMs(time_ms))) => Ok(time_ms),
        Err(cause) if text.starts_with('@') => Err(cause),
        Ok(_) | Err(_) => Err(format!(
            "`{text}` is no time; write a date such as 2026-12-24T18:00+01:00, an age such as 15m, or @MS for milliseconds \
             since 1970"
        )),
    }
}

pub(super) fn run(args: &RestoreArgs, out: &mut Output) -> Result<(), Failure> {
    let mut selection = Selection::default();
    selection.topics.clone_from(&args.topics);
    selection.backup = args.backup;
    selection.until_ms = args.until;
    let mut archive = open(&args.path, &selection).map_err(|error| match error {
        ArchiveError::Damaged { .. } if args.path.is_dir() => Failure::runtime(
            error.code(),
            format!("{error}, or --backup N with another one of `records list`"),
        ),
        error => error.into(),
    })?;
    if args.backup.is_none() {
        name_earlier_records(&archive)?;
    }
    // Plan the restore before verifying the backup. Verifying a large backup takes long, and the user should not have
    // to wait for it only to have the restore refused.
    let targets = Session::run(&args.connection, async |session| {
        let targets = plan(session, &archive, args).await?;
        if args.plan {
            warn_of_retention(session, &targets).await?;
        }
        Ok(targets)
    })?;
    let mut rows: Vec<_> = archive.topics().iter().map(TopicRow::from).collect();
    for (row, target) in rows.iter_mut().zip(targets) {
        row.name = target.restore.name;
    }
    with_progress("verified", |progress| {
        verify(&mut archive, args, &selection, progress)
    })
    .0?;
    if !args.plan {
        let restore = |progress: &Progress| {
            Session::run(&args.connection, async |session| {
                restore(session, archive, args, &mut rows, progress).await
            })
        };
        with_progress("restored", restore).0?;
    } else if is_standard(&args.path) {
        with_progress("verified", |progress| archive.verify(progress)).0?;
    }
    if !out.json(&json!({ "topics": rows, "is_plan": args.plan })) {
        show_topics(&rows, out);
        out.line(match (args.plan, args.until) {
            (true, Some(_)) => "nothing was changed; the numbers include the records from --until on",
            (true, None) => "nothing was changed",
            (false, _) => "restored",
        });
    }
    Ok(())
}

/// Checks whether an earlier backup has records that the chosen backup lacks. That happens, for example, if the cluster
/// lost those records between the two backups.
///
/// If the chosen backup has no records at all of an affected topic, this function fails. For any other affected topic,
/// it only prints a warning.
fn name_earlier_records(archive: &Archive) -> Result<(), Failure> {
    let earlier = archive.earlier_records();
    for topic in archive.topics() {
        let name = &topic.info.name;
        let Some(number) = earlier.get(name) else {
            continue;
        };
        if topic.records() == 0 {
            let message = format!(
                "the chosen backup has no records of {name}, but backup {number} has; add --backup {number}, or another number \
                 of `records list`"
            );
            return Err(Failure::runtime("backup-not-found", message));
        }
        remark(&format!(
            "warning: backup {number} has records of {name} that the chosen one lacks; --backup {number} restores that instead"
        ));
    }
    Ok(())
}

/// Checks the backup for damage before any topic is created. A pipe is the exception: it can be read only once, so it
/// is verified during the restore.
fn verify(
    archive: &mut Archive,
    args: &RestoreArgs,
    selection: &Selection,
    progress: &Progress,
) -> Result<(), Failure> {
    if !is_standard(&args.path) && args.path.is_file() {
        return Ok(open(&args.path, selection)?.verify(progress)?);
    }
    let damage = archive.skip_damage(progress);
    if !args.accept_loss {
        return fail_with_any(
            damage,
            "Nothing was changed. --accept-loss restores all other records",
        );
    }
    damage
        .iter()
        .for_each(|error| remark(&format!("warning: {error}")));
    Ok(())
}

async fn plan(session: &mut Session, archive: &Archive, args: &RestoreArgs) -> Result<Vec<Target>, Failure> {
    let planner = Planner::new(session, archive, &args.path, &args.target, args.until).await?;
    let mut targets = Vec::new();
    for saved in archive.topics() {
        targets.push(planner.target(session, saved).await?);
    }
    Ok(targets)
}

async fn restore(
    session: &mut Session,
    archive: Archive,
    args: &RestoreArgs,
    rows: &mut [TopicRow],
    progress: &Progress,
) -> Result<(), Failure> {
    let targets = plan(session, &archive, args).await?;
    for target in &targets {
        target.close_to_clients(session).await?;
    }
    let topics: Vec<RestoreTarget> = targets.iter().map(|target| target.restore.clone()).collect();
    let restored = match session.backups.restore(archive, &topics, progress).await {
        Ok(restored) => restored,
        Err(error) => return Err(interrupted(session, &topics, &error).await),
    };
    let default_retention = default_retention(session).await?;
    for ((target, restored), row) in targets.iter().zip(restored).zip(rows) {
        target.open_to_clients(session).await?;
        row.records = restored.records;
        row.groups = restored.groups;
        let retention = target.settings.get(RETENTION_TIME).or(default_retention.as_ref());
        if let Some((retention, oldest_ms)) = retention.zip(restored.oldest_ms)
            && has_expired(oldest_ms, retention)
        {
            remark(&format!(
                "warning: the records of {} that are older than {retention} expire now; to keep them, delete the topic, and \
                 restore it with --set {RETENTION_TIME}=unlimited",
                row.name
            ));
        }
    }
    Ok(())
}

/// Builds the failure for an interrupted restore. The advice in the message depends on whether another run has finished
/// restoring the topics in the meantime.
async fn interrupted(session: &mut Session, targets: &[RestoreTarget], error: &ArchiveError) -> Failure {
    let existing = session.topics().await.unwrap_or_default();
    let is_finished = |target: &RestoreTarget| {
        let topic = existing.get(&target.name);
        topic.is_some_and(|topic| !topic.settings.contains_key(RESTORING_SETTING))
    };
    if targets.iter().any(is_finished) {
        let message = "another run has opened these topics to clients meanwhile; keep them, and see the result of that run";
        return Failure::runtime("topic-exists", message);
    }
    let advice = "The unfinished topics serve no client; repeat the command to continue, or delete them";
    Failure::runtime(error.code(), format!("{error}. {advice}"))
}

async fn warn_of_retention(session: &mut Session, targets: &[Target]) -> Result<(), Failure> {
    let default = default_retention(session).await?;
    for target in targets {
        let retention = target.settings.get(RETENTION_TIME).or(default.as_ref());
        if let Some(retention) = retention.filter(|retention| has_expired(0, retention)) {
            remark(&format!(
                "warning: any records of {} that are older than {retention} would expire at once; --set \
                 {RETENTION_TIME}=unlimited keeps them",
                target.restore.name
            ));
        }
    }
    Ok(())
}

async fn default_retention(session: &mut Session) -> Result<Option<String>, Failure> {
    let setting = session.admin.settings().await?.settings.remove(RETENTION_TIME);
    Ok(setting.map(|setting| setting.value))
}

fn has_expired(time_ms: u64, retention: &str) -> bool {
    let change = BTreeMap::from([(RETENTION_TIME.to_owned(), Some(retention.to_owned()))]);
    let settings = Settings::default()
        .with(Scope::Topic, &change)
        .unwrap_or_default();
    settings
        .quantity(RETENTION_TIME)
        .is_some_and(|limit_ms| unix_ms().saturating_sub(time_ms) > limit_ms)
}
