//! Restores a lost cluster into one node.

use std::{collections::BTreeMap, path::Path};

use rivven_cluster::{advice::shell_quoted, identity::date_text, offline::Restored};
use rivven_types::codes;

use super::{
    order::{Keys, Load},
    unpack::Unpacked,
};
use crate::cli::{
    backup::{
        directory::{Directory, Series},
        input::{is_stream, with_keys_file},
        keys::{Chosen, entity_keys, parts, user_keys},
        records::restore::RestoreArgs,
        report,
        target::{AddFiles, Target, origin_warning},
    },
    failure::Failure,
    output::{Output, counted, joined, printable, shown},
};

const ELECT: &str = "`rivven-node topic elect --all --reason restore`";

/// Options of the restore.
pub(super) struct Request<'a> {
    pub(super) records: &'a RestoreArgs,
    pub(super) keys: Option<&'a Path>,
    pub(super) cluster: Option<&'a str>,
}

pub(super) fn run(target: &Target, args: &Request<'_>, out: &mut Output) -> Result<(), Failure> {
    let path = &args.records.path;
    if !is_stream(path) {
        return restore_directory(
            &Directory::read(path, args.cluster)?,
            Some(path),
            target,
            args,
            out,
        );
    }
    let data_dir = target.data_dir();
    let unpacked = with_keys_file(path, &data_dir, |file| {
        let unpacked = Unpacked::of(file, &data_dir)?;
        if unpacked.is_none() {
            restore_file(file, target, args, out)?;
        }
        Ok(unpacked)
    })?;
    match unpacked {
        Some(unpacked) => restore_directory(
            &Directory::read(&unpacked.path(), args.cluster)?,
            None,
            target,
            args,
            out,
        ),
        None => Ok(()),
    }
}

/// Restores the one backup of keys in `file`.
fn restore_file(file: &Path, target: &Target, args: &Request<'_>, out: &mut Output) -> Result<(), Failure> {
    let records = args.records;
    if args.keys.is_some() || args.cluster.is_some() || records.until.is_some() {
        let cause = "--keys, --cluster and --until choose among the backups of a directory";
        return Err(
            Failure::new(codes::WRONG_USAGE, cause).with_remedy("leave them out for one backup of keys")
        );
    }
    if !records.target.is_default() {
        let cause = "--set and --no-groups concern records, and a backup of keys has none";
        return Err(
            Failure::new(codes::WRONG_USAGE, cause).with_remedy("leave them out, or name a directory")
        );
    }
    let backup = target.check(file, &records.proof)?;
    if records.plan {
        report::show(&records.path, &backup.report, out);
        out.line("nothing was changed");
        return Ok(());
    }
    target.restore(&backup, None, out)?;
    out.line(format_args!(
        "if your program stores partition data: once all nodes have joined, run {ELECT}"
    ));
    out.line("if the records are lost too, run `rivven-node backup restore DIR` with their backup instead");
    Ok(())
}

/// `origin` is the path of `directory`, unless that is removed when the command ends.
fn restore_directory(
    directory: &Directory,
    origin: Option<&Path>,
    target: &Target,
    args: &Request<'_>,
    out: &mut Output,
) -> Result<(), Failure> {
    let chosen = plan_keys(directory, args, out)?;
    let keys = Keys::of(&chosen, directory);
    let has_topics = !chosen.content.topics.is_empty();
    let file = chosen.saved.file.clone();
    drop(chosen);
    let backup = target.check(&file, &args.records.proof)?;
    let mut load = Load::plan(directory, &keys, &backup, args.records, out)?;
    if let Some(load) = &mut load {
        load.place(origin, target, out);
    }
    if args.records.plan {
        if let Some(warning) = origin_warning(backup.report.signature.as_ref()) {
            out.line(format_args!("warning: {warning}"));
        }
        out.line("nothing was changed");
        return Ok(());
    }
    let Some(load) = load else {
        target.restore(&backup, None, out)?;
        if has_topics {
            out.line(format_args!(
                "if no node has lost its partition data, run {ELECT} once all have joined"
            ));
        }
        return Ok(());
    };
    let write = |dir: &Path, restored: &Restored| load.write(dir, restored);
    let add_files: AddFiles<'_> = &write;
    target.restore(&backup, Some(add_files), out)?;
    if load.has_records() {
        out.line("the cluster loads its records by itself once the nodes have joined; `rivven-node status` shows how far it is");
    }
    Ok(())
}

/// Chooses the backup of keys, and shows what it has and lacks.
fn plan_keys(directory: &Directory, args: &Request<'_>, out: &mut Output) -> Result<Chosen, Failure> {
    let chosen = match args.keys {
        Some(file) => directory.named_keys(file)?,
        None => directory.choose_keys(args.records.until)?,
    };
    let file = chosen.saved.file.clone();
    let key_count = user_keys(&chosen.content, "").count();
    let parts = parts(&chosen.content);
    let entity_count = entity_keys(&chosen.content).count();
    let is_empty = key_count == 0 && entity_count == 0 && parts.is_empty();
    out.fields(serde_json::json!({ "file": file.to_string_lossy(), "taken_s": chosen.saved.taken_s, "is_plan": args.records.plan }));
    out.line(format_args!(
        "plan: restore the backup of {} from {}",
        date_text(chosen.saved.taken_s),
        shown(&file)
    ));
    let (topics, others): (Vec<_>, Vec<_>) = parts.iter().partition(|part| part.starts_with("topic "));
    let contents = counts(key_count, entity_count, topics.len());
    out.line(format_args!(
        "it has {}",
        joined(contents.iter().chain(others), ", ")
    ));
    for (name, _) in chosen
        .content
        .report
        .services
        .iter()
        .filter(|(_, bytes)| bytes.is_none())
    {
        out.line(format_args!("warning: {name} is MISSING from it"));
    }
    describe_records(directory, &chosen, out);
    let lacks = chosen.lacks(None);
    for lack in &lacks {
        out.line(format_args!("warning: {}", printable(&lack.to_string())));
    }
    if let Some(lack) = lacks
        .iter()
        .find(|lack| args.keys.is_none() && (is_empty || lack.is_unsaved))
    {
        let cause = format!("the newest backup lacks {}", lack.what);
        let remedy = format!(
            "restore the earlier one with --keys {}, or this one all the same with --keys {}",
            shell_quoted(&lack.backup.file.to_string_lossy()),
            shell_quoted(&file.to_string_lossy())
        );
        return Err(Failure::new(codes::BACKUP_INCOMPLETE, cause).with_remedy(remedy));
    }
    if is_empty {
        out.line("warning: this backup brings back no key, topic or state");
    }
    Ok(chosen)
}

/// Numbers of the things in a backup, in words. Entities are left out if there are none.
fn counts(keys: usize, entities: usize, topics: usize) -> Vec<String> {
    let mut counts = vec![counted(keys as u64, "key")];
    match entities {
        0 => {}
        1 => counts.push("1 entity".to_owned()),
        _ => counts.push(format!("{entities} entities")),
    }
    counts.push(counted(topics as u64, "topic"));
    counts
}

/// Says how the backups of records fit the chosen keys.
fn describe_records(directory: &Directory, chosen: &Chosen, out: &mut Output) {
    let mut times_ms = BTreeMap::new();
    for (name, versions) in directory.series.iter().flat_map(Series::topics) {
        let time_ms: &mut u64 = times_ms.entry(name).or_default();
        *time_ms = versions.newest.taken_ms.max(*time_ms);
    }
    for name in &chosen.content.topics {
        match times_ms.get(name) {
            None => out.line(format_args!("warning: the directory has no records of topic {name}")),
            Some(time_ms) if time_ms / 1_000 < chosen.saved.taken_s => out.line(format_args!(
                "warning: the records of topic {name} are of {}, so keys and states may refer to later ones that are lost",
                date_text(time_ms / 1_000)
            )),
            Some(_) => {}
        }
    }
}
