//! Saves topics with their settings, their records and the offsets of their consumer groups.

use std::{io, path::Path};

use rivven_admin::internal::ops;
use rivven_backup::{Progress, SaveOptions, Saved};
use rivven_cluster::{
    advice::shell_quoted,
    lifecycle::{BackupKind, BackupNote},
};
use rivven_types::{codes, internal::size};
use serde_json::json;

use super::args::{JobArgs, STANDARD_OUTPUT, SaveArgs};
use crate::cli::{
    backup::records::common::{Session, TopicRow, fail_with_any, show_topics, with_progress},
    failure::Failure,
    output::{Output, counted, remark},
    paths::is_standard,
};

/// Saves records alone, to a directory or to standard output.
pub(super) fn run(args: &SaveArgs, out: &mut Output) -> Result<(), Failure> {
    let (saved, copied) = with_progress("saved", |progress| {
        Session::run(&args.connection, async |session| {
            save(session, args, progress).await
        })
    });
    let saved = saved?;
    show(&saved, &args.path, &copied, out);
    fail_with_any(saved.failures, "the other topics are saved")
}

/// Prints the result of a backup at `place`. That of a stream goes to standard error.
pub(super) fn show(saved: &Saved, place: &Path, copied: &Progress, out: &mut Output) {
    warn(saved, place, copied);
    let topics = Vec::from_iter(saved.topics.iter().map(TopicRow::from));
    let summary = format!(
        "saved {} (copied records: {}, {})",
        counted(topics.len() as u64, "topic"),
        copied.records(),
        size(copied.bytes())
    );
    if is_standard(place) {
        return remark(&summary);
    }
    out.fields(json!({ "backup": saved.number, "topics": topics, "new_records": copied.records(), "new_bytes": copied.bytes() }));
    if !out.is_json() && !topics.is_empty() {
        show_topics(&topics, out);
    }
    out.line(summary);
}

/// Prints what an operator should know about a backup that has succeeded.
fn warn(saved: &Saved, dir: &Path, copied: &Progress) {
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
pub(super) async fn options(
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
    let place = if is_standard(&args.path) {
        Path::new(STANDARD_OUTPUT)
    } else {
        &args.path
    };
    let options = options(session, &args.topics, &args.job, place).await?;
    let backups = &session.backups;
    Ok(match is_standard(&args.path) {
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
            .save(&args.path, &options, progress)
            .await
            .map_err(|error| Failure::from(error).after("no topic is saved: "))?,
    })
}
