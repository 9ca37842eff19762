//! `rivven-node records save`.

use std::{
    io::{self, IsTerminal as _},
    num::NonZeroUsize,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use rivven_admin::internal::ops;
use rivven_backup::{Progress, SaveOptions, Saved};
use rivven_cluster::{
    advice::shell_quoted,
    lifecycle::{BackupKind, BackupNote},
};
use rivven_types::{codes, internal::size};
use serde_json::json;

use super::common::{Session, TopicRow, fail_with_any, show_topics, with_progress};
use crate::cli::{
    args::duration,
    failure::Failure,
    kv::connection::ConnectArgs,
    output::{Output, remark},
    paths::is_standard,
};

/// Place that the cluster notes for a backup to standard output.
pub(crate) const STANDARD_OUTPUT: &str = "/dev/stdout";

/// Save topics with their settings, their records and the offsets of their consumer groups. Writes can continue
/// meanwhile.
///
/// If the directory has an earlier backup, even an interrupted one, the command copies only the new records. The files
/// are not encrypted. The command needs an operator certificate.
#[derive(Debug, Args)]
pub(crate) struct SaveArgs {
    /// Directory of the backups, or - to write one whole backup to standard output.
    dir: PathBuf,
    /// Names of the topics. Default: all.
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    #[command(flatten)]
    job: JobArgs,
    #[command(flatten)]
    connection: ConnectArgs,
}

/// Options of a job that saves regularly.
#[derive(Debug, Args)]
pub(crate) struct JobArgs {
    /// Number of backups to keep of the keys, and of each topic, state and service. Default: all.
    #[arg(long, value_name = "N", value_parser = versions)]
    pub(crate) keep: Option<NonZeroUsize>,
    /// Interval of the job that runs this command, such as 1d. `status` then reports a backup that fails or is overdue.
    #[arg(long, value_name = "TIME", value_parser = interval)]
    pub(crate) every: Option<Duration>,
}

fn versions(text: &str) -> Result<NonZeroUsize, String> {
    text.parse()
        .map_err(|_| "name a number from 1 on, or leave out --keep to keep all backups".to_owned())
}

fn interval(text: &str) -> Result<Duration, String> {
    let interval = duration(text)?;
    match (60..=366 * 86_400).contains(&interval.as_secs()) {
        true => Ok(interval),
        false => Err(format!("`{text}` is not within 1m and 366d")),
    }
}

pub(super) fn run(args: &SaveArgs, out: &mut Output) -> Result<(), Failure> {
    if is_standard(&args.dir) {
        out.leave_to_command();
        if io::stdout().is_terminal() {
            let cause = "a backup is not written to a terminal";
            let remedy = "name a directory, or redirect the output";
            return Err(Failure::new(codes::WRONG_USAGE, cause).with_remedy(remedy));
        }
        if args.job.keep.is_some() {
            return Err(Failure::new(codes::BAD_PARAMETER, "a stream has one backup")
                .with_remedy("leave out --keep, or name a directory"));
        }
    }
    let (saved, copied) = with_progress("saved", |progress| {
        Session::run(&args.connection, async |session| {
            save(session, args, progress).await
        })
    });
    let saved = saved?;
    warn(&saved, &args.dir, &copied);
    let amount = format!("{}, {}", copied.records(), size(copied.bytes()));
    let Some(number) = saved.number else {
        remark(&format!(
            "saved (topics: {}, records: {amount})",
            saved.topics.len()
        ));
        return Ok(());
    };
    let topics: Vec<_> = saved.topics.iter().map(TopicRow::from).collect();
    let result = json!({ "backup": number, "topics": topics, "new_records": copied.records(), "new_bytes": copied.bytes() });
    if !out.json(&result) {
        show_topics(&topics, out);
        out.line(format_args!(
            "saved as backup {number} in {} (new records: {amount})",
            args.dir.display()
        ));
    }
    fail_with_any(saved.failures, "the other topics are saved")
}

/// Prints what an operator should know about a backup that has succeeded.
pub(crate) fn warn(saved: &Saved, dir: &Path, copied: &Progress) {
    if let Some(error) = &saved.not_noted {
        remark(&format!("warning: `status` will not show this backup: {error}"));
    }
    if let Some(number) = saved.other_history {
        remark(&format!(
            "warning: the cluster has lost records of backup {number}, so that one is kept until you delete it; \
             `rivven-node backup restore {} --backup {number}` brings them back",
            shell_quoted(&dir.to_string_lossy())
        ));
    }
    for error in &saved.damage {
        remark(&format!(
            "warning: this backup has copied records again, because a file of earlier ones is damaged: {error}"
        ));
    }
    if copied.lost_records() > 0 {
        remark(&format!(
            "warning: the cluster had lost {} of these records; the backup keeps only their offsets",
            copied.lost_records()
        ));
    }
    for error in &saved.unreadable_offsets {
        remark(&format!("warning: a key of a group is left out: {error}"));
    }
}

/// Options that save the topics `names`, or all topics if there are none.
pub(crate) async fn options(
    session: &mut Session,
    names: &[String],
    job: &JobArgs,
    place: &Path,
) -> Result<SaveOptions, Failure> {
    let mut topics = session.topics().await?;
    if let Some(name) = names.iter().find(|name| !topics.contains_key(*name)) {
        let cause = format!("there is no topic {name}");
        let remedy = "name the directory first, and then topics of `rivven-node topic list`";
        return Err(Failure::new(codes::UNKNOWN_TOPIC, cause).with_remedy(remedy));
    }
    topics.retain(|name, _| names.is_empty() || names.contains(name));
    let mut options = SaveOptions::new(
        session.admin.send(ops::Status).await?.cluster_id,
        topics.into_values().collect(),
    );
    options.is_whole_cluster = names.is_empty();
    options.keep = job.keep;
    options.signer.clone_from(&session.signer);
    options.note = Some(BackupNote::new(BackupKind::Records, None, place, job.every));
    Ok(options)
}

async fn save(session: &mut Session, args: &SaveArgs, progress: &Progress) -> Result<Saved, Failure> {
    let place = if is_standard(&args.dir) {
        Path::new(STANDARD_OUTPUT)
    } else {
        &args.dir
    };
    let options = options(session, &args.topics, &args.job, place).await?;
    let backups = &session.backups;
    Ok(match is_standard(&args.dir) {
        true => {
            backups
                .save_to(
                    Box::new(io::stdout()),
                    Path::new("standard output"),
                    &options,
                    progress,
                )
                .await?
        }
        false => backups
            .save(&args.dir, &options, progress)
            .await
            .map_err(|error| Failure::from(error).after("no topic is saved: "))?,
    })
}
