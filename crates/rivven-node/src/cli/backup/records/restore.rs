//! `rivven-node backup restore` into a running cluster.

use std::{collections::BTreeSet, path::PathBuf};

use clap::Args;
use rivven_backup::{Archive, ArchiveError, Progress, RestoreTarget, SavedTopic, Selection};
use rivven_consumer::StartAt;
use rivven_log::RESTORING_SETTING;
use rivven_types::codes;
use serde_json::json;

use super::{
    common::{Session, TopicRow, fail_with_any, show_topics, with_progress},
    handover::RestoredCluster,
    lacks::Comparison,
    obstacles::{self, Defaults, RETENTION_TIME},
    target::{Planner, Target, TargetArgs},
};
use crate::cli::{
    backup::{
        input::{is_pipe, is_stream, open_records},
        proof::ProofArgs,
    },
    failure::Failure,
    kv::connection::ConnectArgs,
    output::{Output, remark, shown},
    streams::place::Place,
};

#[derive(Clone, Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Directory of backups, file with one backup, or - for standard input.
    pub(crate) path: PathBuf,
    /// Names of the saved topics. Default: all.
    #[arg(value_name = "TOPIC")]
    pub(crate) topics: Vec<String>,
    /// Restore only the records before this time.
    ///
    /// TIME is a date such as 2026-12-24T18:00 (UTC), an age such as 2h, or @MS with milliseconds since 1970.
    #[arg(long, value_name = "TIME", value_parser = time_ms)]
    pub(crate) until: Option<u64>,
    /// Number of the backup, from `backup list`. Default: the newest backup, or with --until the first one taken after
    /// that time.
    #[arg(long, value_name = "N")]
    pub(crate) backup: Option<u64>,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
    /// Restore even if files in the backup directory are damaged. Reading the offsets of the missing records will then
    /// fail.
    #[arg(long)]
    pub(crate) accept_loss: bool,
    /// Leave the topics alone that have records, and restore the others.
    #[arg(long)]
    skip_existing: bool,
    #[command(flatten)]
    pub(crate) proof: ProofArgs,
    /// Verify the backup, and show what a restore would do. Changes nothing.
    #[arg(long)]
    pub(crate) plan: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectArgs,
    /// Directories in which other schedules and jobs keep the records of the same cluster.
    #[arg(skip)]
    pub(crate) other_dirs: Vec<PathBuf>,
}

pub(crate) fn time_ms(text: &str) -> Result<u64, String> {
    match Place::parse(text) {
        Ok(Place::At(StartAt::TimeMs(time_ms))) => Ok(time_ms),
        Err(cause) if text.starts_with('@') => Err(cause),
        Ok(_) | Err(_) => Err(format!(
            "`{text}` is no time; write a date such as 2026-12-24T18:00+01:00, an age such as 15m, or @MS for milliseconds \
             since 1970"
        )),
    }
}

pub(crate) fn run(args: &RestoreArgs, out: &mut Output) -> Result<(), Failure> {
    let mut selection = Selection::default();
    selection.topics.clone_from(&args.topics);
    selection.backup = args.backup;
    selection.until_ms = args.until;
    args.proof.apply(&mut selection, &args.connection)?;
    selection.skips_unfinished = args.backup.is_none() && !args.accept_loss;
    let mut archive = open_records(&args.path, &selection)?;
    archive
        .skipped()
        .iter()
        .for_each(|error| remark(&format!("warning: {error}")));
    require_topics(&archive)?;
    // Plan the restore before verifying the backup. Verifying a large backup takes long, and the user should not have
    // to wait for it only to have the restore refused.
    let planned = Session::run(&args.connection, async |session| {
        check(session, &archive, args).await
    })?;
    if planned.is_empty() {
        let text = "nothing was changed: all topics exist, since the restored cluster has loaded its records by itself";
        out.done(&json!({ "topics": [], "is_plan": args.plan }), text);
        return Ok(());
    }
    let row = |(saved, target): &(&SavedTopic, Target)| TopicRow {
        name: target.restore.name.clone(),
        groups: if target.restore.has_groups {
            saved.groups.len()
        } else {
            0
        },
        ..TopicRow::from(*saved)
    };
    let mut rows = Vec::from_iter(planned.iter().map(row));
    if planned.len() < archive.topics().len() {
        selection.topics = Vec::from_iter(planned.iter().map(|(saved, _)| saved.info.name.clone()));
        archive = open_records(&args.path, &selection)?;
    }
    let comparison = Comparison {
        archive: &archive,
        selection: &selection,
        path: &args.path,
        other_dirs: &args.other_dirs,
        named: &args.topics,
    };
    comparison.name_earlier_records()?;
    comparison.require_records_before_time()?;
    let shows_plan = !args.plan && !out.is_json();
    if shows_plan {
        let part = args
            .until
            .map_or("", |_| "; the numbers include the records from --until on");
        out.line(format_args!("plan: restore from {}{part}", shown(&args.path)));
        show_topics(&rows, out);
    }
    let planned_rows = rows.clone();
    with_progress("verified", |progress| {
        verify(&mut archive, args, &selection, progress)
    })
    .0?;
    if !args.plan {
        let restore = |progress: &Progress| {
            Session::run(&args.connection, async |session| {
                restore(session, (archive, &selection), args, &mut rows, progress).await
            })
        };
        with_progress("restored", restore).0?;
    } else if is_pipe(&args.path) {
        with_progress("verified", |progress| archive.verify(progress)).0?;
    }
    let is_empty = rows.iter().all(|row| row.records == 0);
    if !out.json(&json!({ "topics": rows, "is_plan": args.plan })) {
        if !shows_plan {
            show_topics(&rows, out);
        } else if rows != planned_rows {
            out.line("result:");
            show_topics(&rows, out);
        }
        out.line(match (args.plan, args.until) {
            (true, Some(_)) => "nothing was changed; the numbers include the records from --until on",
            (true, None) => "nothing was changed",
            (false, _) if is_empty => "the topics exist, but they are empty",
            (false, _) => "restored",
        });
    }
    if is_empty {
        remark("warning: this backup brings back no record; `backup list` shows what the others have");
    }
    Ok(())
}

fn require_topics(archive: &Archive) -> Result<(), Failure> {
    if archive.topics().is_empty() {
        let cause = "the chosen backup has no topic";
        let remedy = "choose another with --backup N, from `backup list`";
        return Err(Failure::new(codes::NOTHING_TO_RESTORE, cause).with_remedy(remedy));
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
    if !is_pipe(&args.path) && args.path.is_file() {
        return Ok(open_records(&args.path, selection)?.verify(progress)?);
    }
    let damage = archive.skip_damage(progress);
    if !args.accept_loss {
        return fail_with_any(
            damage,
            "nothing was changed. --accept-loss restores all other records. With --any-signer, these include the \
             beginning of a damaged file, whose origin cannot be proven",
        );
    }
    damage
        .iter()
        .for_each(|error| remark(&format!("warning: {error}")));
    Ok(())
}

/// Topics that are no obstacle although they exist, because the command only asks for what a restored node has done.
async fn loaded_by_node(
    session: &mut Session,
    restored: Option<&RestoredCluster>,
    args: &RestoreArgs,
) -> Result<BTreeSet<String>, Failure> {
    let is_plain = args.topics.is_empty() && args.target.is_default() && !is_stream(&args.path);
    match restored {
        Some(restored) if is_plain => restored.loaded(session).await,
        Some(_) | None => Ok(BTreeSet::new()),
    }
}

/// Plans the restore, and fails with all its obstacles. The plan is empty if a restored node has loaded all topics.
async fn check<'a>(
    session: &mut Session,
    archive: &'a Archive,
    args: &RestoreArgs,
) -> Result<Vec<(&'a SavedTopic, Target)>, Failure> {
    let restored = RestoredCluster::find(session, args.plan).await?;
    let loaded = loaded_by_node(session, restored.as_ref(), args).await?;
    let mut wanted = Vec::from_iter(archive.topics());
    wanted.retain(|saved| !loaded.contains(&saved.info.name));
    if wanted.is_empty() {
        return Ok(Vec::new());
    }
    let planner = Planner::new(session, archive, &args.path, &args.target, args.until).await?;
    let mut planned = Vec::new();
    let mut obstacles = Vec::new();
    for saved in wanted {
        match planner.target(session, saved).await {
            Ok(target) => planned.push((saved, target)),
            Err(failure)
                if failure.code() == codes::TOPIC_EXISTS && args.skip_existing && !is_pipe(&args.path) =>
            {
                remark(&format!(
                    "warning: topic {} exists, and is left as it is",
                    saved.info.name
                ));
            }
            Err(failure) => obstacles.push(failure),
        }
    }
    obstacles.extend(obstacles::find(session, &planned, args.until.is_none()).await?);
    if !obstacles.is_empty() {
        let first = obstacles.remove(0);
        obstacles
            .iter()
            .for_each(|obstacle| remark(&format!("also: {}", obstacle.message())));
        return Err(first);
    }
    if planned.is_empty() {
        let cause = "all topics of the backup exist";
        let remedy = "restore one beside its original with --as NAME, or delete it first";
        return Err(Failure::new(codes::NOTHING_TO_RESTORE, cause).with_remedy(remedy));
    }
    if args.plan {
        let defaults = Defaults::read(session).await?;
        for (_, target) in &planned {
            if let Some(retention) = defaults.expires(target, 0) {
                remark(&format!(
                    "warning: any records of {} that are older than {retention} would expire at once; --set \
                     {RETENTION_TIME}=unlimited keeps them",
                    target.restore.name
                ));
            }
        }
    }
    Ok(planned)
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
    (mut archive, selection): (Archive, &Selection),
    args: &RestoreArgs,
    rows: &mut [TopicRow],
    progress: &Progress,
) -> Result<(), Failure> {
    let cluster = RestoredCluster::find(session, false).await?;
    // The node may have loaded further topics while the backup was verified.
    let loaded = loaded_by_node(session, cluster.as_ref(), args).await?;
    let mut open_rows = Vec::from_iter(rows.iter_mut().filter(|row| !loaded.contains(&row.name)));
    if open_rows.is_empty() {
        return Ok(());
    }
    if open_rows.len() < archive.topics().len() {
        let mut rest = selection.clone();
        rest.topics = open_rows.iter().map(|row| row.name.clone()).collect();
        archive = open_records(&args.path, &rest)?;
        if args.accept_loss {
            archive.skip_damage(&Progress::default());
        }
    }
    let targets = plan(session, &archive, args).await?;
    if let Some(cluster) = &cluster {
        cluster.announce(session).await?;
    }
    for target in &targets {
        target.close_to_clients(session).await?;
    }
    let topics: Vec<RestoreTarget> = targets.iter().map(|target| target.restore.clone()).collect();
    let restored = match session.backups.restore(archive, &topics, progress).await {
        Ok(restored) => restored,
        Err(error) => return Err(interrupted(session, &topics, &error).await),
    };
    let defaults = Defaults::read(session).await?;
    for ((target, restored), row) in targets.iter().zip(restored).zip(&mut open_rows) {
        target.open_to_clients(session).await?;
        if row.records > 0 && restored.records == 0 && args.until.is_some() {
            remark(&format!(
                "warning: topic {} has no record from before --until",
                row.name
            ));
        }
        row.records = restored.records;
        row.groups = restored.groups;
        if let Some(retention) = restored
            .oldest_ms
            .and_then(|oldest_ms| defaults.expires(target, oldest_ms))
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
        let cause = "another run has opened these topics to clients meanwhile";
        let remedy = "keep them, and see the result of that run";
        return Failure::new(codes::TOPIC_EXISTS, cause).with_remedy(remedy);
    }
    let advice = "the unfinished topics serve no client; repeat the command to continue, or delete them";
    Failure::of(error).and_remedy(advice)
}
