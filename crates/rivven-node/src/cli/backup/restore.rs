//! `rivven-node backup restore`.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use clap::Args;
use rivven_admin::internal::ops;
use rivven_cluster::{advice::shell_quoted, identity::date_text};
use rivven_types::{codes, internal::ShellCommand};

use super::{
    directory::{Directory, Series, Versions},
    history::Fitting,
    input::{is_stream, with_keys_file},
    keys::{Chosen, entity_keys, parts, several_clusters, user_keys},
    records::{
        common::{Session, with_progress},
        restore as records,
    },
    report,
    target::{Target, origin_warning},
};
use crate::cli::{
    failure::Failure,
    output::{Output, counted, joined, printable, remark, shown},
};

/// Restore a lost cluster, or topics of a running one. Shows its plan first, and overwrites nothing.
///
/// With --config, the command restores the keys, states and services into the empty data directory of one node. Start that
/// node and then the others. Without --config, it restores the records into the running cluster, which needs an operator
/// certificate.
#[derive(Debug, Args)]
#[group(id = "backup-restore")]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    records: records::RestoreArgs,
    /// Configuration file (YAML) of the node that gets the keys.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["topics", "backup", "name", "settings", "replication_factor"])]
    config: Option<PathBuf>,
    /// Empty or missing data directory of that node. Default: the one that the configuration names.
    #[arg(long, value_name = "DIR", requires = "config")]
    data_dir: Option<PathBuf>,
    /// Restore in place of the lost cluster, so that all its certificates stay valid. Default: a new cluster, for which the
    /// configuration must name new certificates.
    #[arg(long, requires = "config")]
    keep_certificates: bool,
    /// Backup of keys to restore, from `backup list`. Default: the newest, or the last one before --until.
    #[arg(long, value_name = "FILE", requires = "config")]
    keys: Option<PathBuf>,
    /// Id of the cluster to restore, or its beginning, if the directory has backups of several.
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
}

pub(super) fn run(mut args: RestoreArgs, out: &mut Output) -> Result<(), Failure> {
    let has_one_backup = is_stream(&args.records.path);
    if has_one_backup && (args.keys.is_some() || args.cluster.is_some()) {
        let cause = "--keys and --cluster choose among the backups of a directory";
        return Err(
            Failure::new(codes::WRONG_USAGE, cause).with_remedy("leave them out for a file or a pipe")
        );
    }
    if let Some(config) = args.config.take() {
        let tls_dir = args.records.connection.server().tls_dir;
        let target = Target::load(config, tls_dir, args.data_dir.take(), args.keep_certificates)?;
        if has_one_backup {
            return restore_file(&target, &args, out);
        }
        let directory = Directory::read(&args.records.path, args.cluster.as_deref())?;
        return restore_keys(&directory, &target, &args, out);
    }
    if has_one_backup {
        return records::run(&args.records, out);
    }
    let directory = Directory::read(&args.records.path, args.cluster.as_deref())?;
    let mut records = args.records;
    let follow = async |session: &mut Session| follow_keys(session, &directory, &records).await;
    if let Some((dir, number)) = Session::run(&records.connection, follow)? {
        remark(&format!(
            "the restored keys belong to backup {number} in {}; later backups are of another history",
            dir.display()
        ));
        records.path = dir;
        records.backup = Some(number);
    } else {
        let choose = async |session: &mut Session| choose_records(session, directory, &records).await;
        (records.path, records.other_dirs) = Session::run(&records.connection, choose)?;
    }
    records::run(&records, out)
}

/// Directory and number of the records that belong to the keys of a restored cluster. `None` if these are the newest,
/// or if the user has chosen a backup, or only topics that do not wait for their records.
async fn follow_keys(
    session: &mut Session,
    directory: &Directory,
    args: &records::RestoreArgs,
) -> Result<Option<(PathBuf, u64)>, Failure> {
    let refoundings = session.admin.send(ops::Refoundings).await?.refoundings;
    let restore = refoundings.first().filter(|last| last.cause != "recovered");
    let Some(restore) = restore.filter(|_| args.backup.is_none()) else {
        return Ok(None);
    };
    let partitions = session.admin.send(ops::Assignments::default()).await?.partitions;
    let is_waiting = partitions.iter().any(|partition| {
        partition.leader.is_none() && (args.topics.is_empty() || args.topics.contains(&partition.topic))
    });
    match is_waiting || args.topics.is_empty() {
        true => directory.records_after(restore),
        false => Ok(None),
    }
}

/// Restores the backup of keys in a file or a pipe.
fn restore_file(target: &Target, args: &RestoreArgs, out: &mut Output) -> Result<(), Failure> {
    if args.records.until.is_some() {
        let cause = "a backup of keys has one point in time, and --until chooses among those of a directory";
        return Err(
            Failure::new(codes::WRONG_USAGE, cause).with_remedy("leave out --until, or name a directory")
        );
    }
    let path = &args.records.path;
    let origin = &args.records.proof.for_node(args.keep_certificates)?;
    with_keys_file(path, &target.data_dir(), |file| {
        if args.records.plan {
            report::show(path, &target.check(file, origin)?, out);
            out.line("nothing was changed");
            return Ok(());
        }
        target.restore(file, origin, out)?;
        out.line("if your program stores partition data: once all nodes have joined, run `rivven-node topic elect --all --reason restore`");
        out.line(
            "if the records are lost too, run `rivven-node backup restore DIR` with their backup instead",
        );
        Ok(())
    })
}

fn restore_keys(
    directory: &Directory,
    target: &Target,
    args: &RestoreArgs,
    out: &mut Output,
) -> Result<(), Failure> {
    let chosen = match &args.keys {
        Some(file) => directory.named_keys(file)?,
        None => directory.choose_keys(args.records.until)?,
    };
    let file = chosen.saved.file.clone();
    let origin = &args.records.proof.for_node(args.keep_certificates)?;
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
    let has_records = describe_records(directory, &chosen, out);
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
    let fitting = directory.records_for(&chosen.saved, &chosen.content.report);
    drop(chosen);
    if args.records.plan {
        let report = target.check(&file, origin)?;
        if let Some(warning) = origin_warning(report.signature.as_ref()) {
            out.line(format_args!("warning: {warning}"));
        }
        let authorities = origin.authorities()?;
        let (damage, _) = with_progress("verified", |progress| {
            directory.verify_records(authorities.as_ref(), progress)
        });
        for error in damage? {
            out.line(format_args!("warning: {}", printable(&error.to_string())));
        }
        out.line("nothing was changed");
        return Ok(());
    }
    target.restore(&file, origin, out)?;
    if has_records {
        let command = ShellCommand::new("rivven-node backup restore");
        let mut command = match fitting {
            Fitting::Backup { dir, number } => command.operand(dir.display()).option("--backup", number),
            Fitting::Newest | Fitting::Unknown => command.operand(directory.path.display()),
        };
        if let Some(until_ms) = args.records.until {
            command = command.option("--until", format_args!("@{until_ms}"));
        }
        let command = args.records.proof.add_to(command);
        out.line(format_args!(
            "once all nodes are ready, restore the records: `{}`",
            printable(&command.to_string())
        ));
    }
    let instead = if has_records { " instead" } else { "" };
    if !topics.is_empty() {
        out.line(format_args!(
            "if no node has lost its records, run `rivven-node topic elect --all --reason restore`{instead}"
        ));
    }
    Ok(())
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

/// Says how the backups of records fit the chosen keys. Returns whether there are any.
fn describe_records(directory: &Directory, chosen: &Chosen, out: &mut Output) -> bool {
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
    !times_ms.is_empty()
}

/// Chooses the directory of records that has most of the named topics, or else of those that wait for their records. Among
/// equals, the one whose records reach furthest wins. Warns of the topics that it lacks. Returns it, and the other
/// directories of the cluster.
async fn choose_records(
    session: &mut Session,
    directory: Directory,
    args: &records::RestoreArgs,
) -> Result<(PathBuf, Vec<PathBuf>), Failure> {
    let named = &args.topics;
    let refoundings = session.admin.send(ops::Refoundings).await?.refoundings;
    if refoundings.is_empty()
        && named.is_empty()
        && directory.series.iter().any(|series| !series.keys.is_empty())
    {
        remark(
            "warning: this step restores no key or state, and the cluster was not restored from a backup. If it has lost \
             those too, stop its nodes, and begin with `backup restore DIR --config FILE` on empty disks",
        );
    }
    let restore = refoundings.first().filter(|last| last.cause != "recovered");
    if named.is_empty() && restore.is_some_and(|restore| directory.ends_before(restore.last_index)) {
        remark(
            "warning: the keys of this cluster came from a later backup than those in this directory. The directory of \
             that backup may have newer records too",
        );
    }
    let mut lineage = BTreeSet::from_iter(refoundings.into_iter().map(|refounding| refounding.cluster_id));
    lineage.insert(session.admin.send(ops::Status).await?.cluster_id);
    let mut series = directory.series;
    series.retain(Series::has_records);
    let clusters = BTreeSet::from_iter(series.iter().filter_map(|series| series.cluster.clone()));
    if !clusters.is_disjoint(&lineage) {
        series.retain(|series| series.cluster.as_ref().is_none_or(|id| lineage.contains(id)));
    } else if clusters.len() > 1 {
        return Err(several_clusters(clusters));
    }
    let mut other_dirs = Vec::from_iter(series.iter().map(|series| series.records_dir.clone()));
    if let Some(number) = args.backup {
        keep_series_with(&mut series, number)?;
    }
    let mut wanted = BTreeSet::from_iter(named.iter().cloned());
    if named.is_empty() {
        let partitions = session
            .admin
            .send(ops::Assignments::default())
            .await?
            .partitions
            .into_iter();
        wanted.extend(
            partitions
                .filter(|partition| partition.leader.is_none())
                .map(|partition| partition.topic),
        );
    }
    let mut candidates = Vec::from_iter(
        series
            .into_iter()
            .map(|series| (series.topics(), series.records_dir)),
    );
    let (chosen, dir) = take_best(&mut candidates, &wanted).ok_or_else(|| {
        let cause = "the directory has no backup of records, so its restore has only one step: with --config FILE, \
                      into a stopped node";
        Failure::new(codes::BACKUP_NOT_FOUND, cause)
    })?;
    for (topics, other_dir) in &candidates {
        warn_of_further_records(topics, other_dir, &chosen, named);
    }
    for (topics, other_dir) in candidates.iter().filter(|_| named.is_empty()) {
        for name in topics.keys().filter(|name| !chosen.contains_key(*name)) {
            remark(&format!(
                "warning: only {} has topic {name}; name that topic to restore it",
                other_dir.display()
            ));
            wanted.remove(name);
        }
    }
    for name in wanted
        .iter()
        .filter(|name| named.is_empty() && !chosen.contains_key(*name))
    {
        remark(&format!(
            "warning: topic {name} has no leader, and no backup; delete it, or begin it empty with `{}`",
            ShellCommand::new("rivven-node topic elect")
                .operand(name)
                .words("--accept-loss --reason restore")
        ));
    }
    other_dirs.retain(|other| *other != dir);
    Ok((dir, other_dirs))
}

/// Topics of one directory of records, by name.
type Topics = BTreeMap<String, Versions>;

/// Compares the newest version of each topic that both directories have.
fn orders<'a>(own: &'a Topics, other: &'a Topics) -> impl Iterator<Item = (&'a String, Option<Ordering>)> {
    own.iter().filter_map(|(name, versions)| {
        Some((name, versions.newest.compare_records(&other.get(name)?.newest)))
    })
}

/// Names the topics whose records in `dir` the `chosen` directory does not contain.
fn warn_of_further_records(topics: &Topics, dir: &Path, chosen: &Topics, named: &[String]) {
    for (name, order) in orders(topics, chosen) {
        if order.is_none_or(Ordering::is_gt) && (named.is_empty() || named.contains(name)) {
            remark(&format!(
                "warning: {} has other or later records of topic {name}; name that directory to restore them",
                dir.display()
            ));
        }
    }
}

/// Removes the directory that has most of the `wanted` topics. The clock decides only if the records do not.
fn take_best(
    candidates: &mut Vec<(Topics, PathBuf)>,
    wanted: &BTreeSet<String>,
) -> Option<(Topics, PathBuf)> {
    let is_wanted = |name: &String| wanted.is_empty() || wanted.contains(name);
    let surpasses = |own: &Topics, other: &Topics| {
        let orders = orders(own, other).filter(|(name, _)| is_wanted(name));
        let orders = Vec::from_iter(orders.map(|(_, order)| order));
        orders.contains(&Some(Ordering::Greater))
            && orders.iter().all(|order| order.is_some_and(Ordering::is_ge))
    };
    let rank = |topics: &Topics| {
        let count = topics.keys().filter(|name| wanted.contains(*name)).count();
        let is_surpassed = candidates.iter().any(|(other, _)| surpasses(other, topics));
        let found = topics.iter().filter(|(name, _)| is_wanted(name));
        (
            count,
            !is_surpassed,
            found.map(|(_, versions)| versions.newest.taken_ms).max(),
        )
    };
    let (best, _) = candidates
        .iter()
        .enumerate()
        .max_by_key(|(_, (topics, _))| rank(topics))?;
    Some(candidates.remove(best))
}

/// Leaves only the series that has a backup `number`, if there is one. Fails if several have, since each counts from 1.
fn keep_series_with(series: &mut Vec<Series>, number: u64) -> Result<(), Failure> {
    let has_backup = |series: &Series| {
        let mut backups = rivven_backup::list(&series.records_dir).into_iter().flatten();
        backups.any(|listed| listed.number == number)
    };
    if series.iter().any(has_backup) {
        series.retain(has_backup);
        if series.len() > 1 {
            let dirs = series
                .iter()
                .map(|series| shell_quoted(&series.records_dir.to_string_lossy()));
            let cause = format!("several schedules or jobs have a backup {number}");
            let remedy = format!("name the directory of one: {}", joined(dirs, " or "));
            return Err(Failure::new(codes::BAD_PARAMETER, cause).with_remedy(remedy));
        }
    }
    Ok(())
}
