//! Chooses among the directories of records that several schedules and jobs have written.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use rivven_admin::internal::ops;
use rivven_cluster::advice::shell_quoted;
use rivven_types::{codes, internal::ShellCommand};

use crate::cli::{
    backup::{
        directory::{Directory, Series, Versions},
        keys::several_clusters,
        records::{common::Session, restore as records},
    },
    failure::Failure,
    output::{joined, remark},
};

/// Directory and number of the records that belong to the keys of a restored cluster. `None` if these are the newest,
/// or if the user has chosen a backup, or only topics that do not wait for their records.
pub(super) async fn follow_keys(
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

/// Chooses the directory of records that has most of the named topics, or else of those that wait for their records. Among
/// equals, the one whose records reach furthest wins. Warns of the topics that it lacks. Returns it, and the other
/// directories of the cluster.
pub(super) async fn choose_records(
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
            "warning: without --config, the command restores no key or state, and the cluster was not restored from a backup. If \
             it has lost those too, add --config with the file of a node that has no data",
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
        let cause = "the directory has no backup of records, and its keys go into a node without data: \
                      add --config FILE";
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
pub(super) type Topics = BTreeMap<String, Versions>;

/// Compares the newest version of each topic that both directories have.
fn orders<'a>(own: &'a Topics, other: &'a Topics) -> impl Iterator<Item = (&'a String, Option<Ordering>)> {
    own.iter().filter_map(|(name, versions)| {
        Some((name, versions.newest.compare_records(&other.get(name)?.newest)))
    })
}

/// Names the topics whose records in `dir` the `chosen` directory does not contain.
pub(super) fn warn_of_further_records(topics: &Topics, dir: &Path, chosen: &Topics, named: &[String]) {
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
pub(super) fn take_best(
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
