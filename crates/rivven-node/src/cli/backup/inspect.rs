//! `rivven-node backup list` and `verify`, which need no node.

use std::{collections::BTreeMap, path::Path};

use rivven_backup::{Progress, Selection};
use rivven_cluster::{
    identity::date_text,
    lifecycle::{BackupRun, SavedBackup},
    monitoring::unix_ms,
    offline::{self, Signer},
};
use rivven_types::{codes, internal::size};
use serde::Serialize;
use serde_json::json;

use super::{
    directory::{Directory, Series},
    input::{Stream, is_stream, temporary_file},
    records::common::{TopicRow, show_topics, with_progress},
    report,
};
use crate::cli::{
    args::origin::OriginArgs,
    failure::Failure,
    output::{Output, counted, joined, or_dash, printable, remark, shown, table},
    status::text::ago,
};

/// Versions of the keys, or of one state, service or topic.
#[derive(Serialize)]
struct Row {
    data: String,
    versions: usize,
    newest_s: u64,
    /// Number of records in the newest version of a topic.
    records: Option<u64>,
}

#[derive(Serialize)]
struct Listed<'a> {
    cluster_id: Option<&'a str>,
    keys: &'a [SavedBackup],
    records_dir: Option<&'a Path>,
    /// Backups of records, the oldest first.
    backups: Vec<ListedRecords>,
    data: Vec<Row>,
}

#[derive(Serialize)]
struct ListedRecords {
    /// Number that `--backup` takes.
    number: u64,
    is_other_history: bool,
    topics: Vec<TopicRow>,
    /// Reason why the manifest cannot be read.
    damage: Option<String>,
}

pub(super) fn list(path: &Path, out: &mut Output) -> Result<(), Failure> {
    if !is_stream(path) {
        return list_directory(path, out);
    }
    let stream = Stream::open(path)?;
    if !stream.has_records() {
        return verify_keys(path, stream, &OriginArgs { ca: None }, out);
    }
    let archive = stream.into_records(&Selection::default())?;
    let topics = Vec::from_iter(archive.topics().iter().map(TopicRow::from));
    if !out.json(&json!({ "topics": topics })) {
        show_topics(&topics, out);
    }
    Ok(())
}

fn list_directory(dir: &Path, out: &mut Output) -> Result<(), Failure> {
    let directory = Directory::read(dir, None)?;
    let all = Vec::from_iter(directory.series.iter().map(listed));
    if out.json(&json!({ "series": all })) {
        return Ok(());
    }
    let now_s = unix_ms() / 1_000;
    for (index, series) in all.iter().enumerate() {
        if index > 0 {
            out.line("");
        }
        let mut rows = table(["DATA", "VERSIONS", "NEWEST", "AGE", "RECORDS"]);
        for row in &series.data {
            let time = row.newest_s;
            rows.add_row([
                printable(&row.data),
                row.versions.to_string(),
                date_text(time),
                ago(time, now_s),
                or_dash(row.records),
            ]);
        }
        out.table(rows);
        for saved in series.keys {
            let note = match (saved.is_other_history, saved.is_complete) {
                (true, _) => ", with writes that the cluster has lost since",
                (false, false) => ", incomplete",
                (false, true) => "",
            };
            out.line(format_args!(
                "keys     {} ({}{note})",
                shown(&saved.file),
                size(saved.bytes)
            ));
        }
        if let Some(dir) = series.records_dir {
            list_records(dir, &series.backups, out);
        }
    }
    Ok(())
}

/// Shows the numbers that `--backup` takes.
fn list_records(dir: &Path, backups: &[ListedRecords], out: &mut Output) {
    out.line(format_args!("records  {}", shown(dir)));
    for listed in backups {
        let content = if let Some(damage) = &listed.damage {
            format!("DAMAGED: {}", printable(damage))
        } else {
            let topics = &listed.topics;
            let taken_ms = topics.iter().map(|topic| topic.taken_ms).max();
            let records = topics
                .iter()
                .map(|topic| topic.records)
                .fold(0, u64::saturating_add);
            let date = taken_ms.map(|taken_ms| date_text(taken_ms / 1_000));
            let amounts = [counted(topics.len() as u64, "topic"), counted(records, "record")];
            joined(date.into_iter().chain(amounts), ", ")
        };
        let note = if listed.is_other_history {
            ", of which the cluster has lost some"
        } else {
            ""
        };
        out.line(format_args!("         backup {}: {content}{note}", listed.number));
    }
}

fn listed(series: &Series) -> Listed<'_> {
    let mut parts = BTreeMap::new();
    // A complete backup has all parts that existed at its time, so only the newest one has to be read.
    for (index, saved) in series.keys.iter().enumerate().rev() {
        let report = offline::verify_backup(&saved.file, Signer::Any);
        let Ok(report) = report.inspect_err(|error| remark(&format!("warning: {error}"))) else {
            continue;
        };
        let earlier = series.keys.iter().take(index).filter(|_| saved.is_complete);
        for part in BackupRun::of_keys(&report).parts {
            let has_part = |other: &&SavedBackup| other.is_complete || part == "keys";
            let count = 1 + earlier.clone().filter(has_part).count();
            parts.entry(part).or_insert((0, saved.taken_s)).0 += count;
        }
        if saved.is_complete {
            break;
        }
    }
    let of_keys = parts.into_iter().map(|(data, (versions, newest_s))| Row {
        data,
        versions,
        newest_s,
        records: None,
    });
    let of_records = series.topics().into_iter().map(|(name, versions)| Row {
        data: format!("topic {name}"),
        versions: versions.count,
        newest_s: versions.newest.taken_ms / 1_000,
        records: Some(versions.newest.records()),
    });
    Listed {
        cluster_id: series.cluster.as_deref(),
        keys: &series.keys,
        records_dir: series.has_records().then_some(&series.records_dir),
        backups: listed_records(&series.records_dir),
        data: of_keys.chain(of_records).collect(),
    }
}

fn listed_records(dir: &Path) -> Vec<ListedRecords> {
    let all = rivven_backup::list(dir).into_iter().flatten();
    Vec::from_iter(all.map(|listed| ListedRecords {
        number: listed.number,
        is_other_history: listed.is_other_history,
        topics: listed.topics.iter().flatten().map(TopicRow::from).collect(),
        damage: listed.topics.err().map(|error| error.to_string()),
    }))
}

pub(super) fn verify(
    path: &Path,
    cluster: Option<&str>,
    origin: &OriginArgs,
    out: &mut Output,
) -> Result<(), Failure> {
    if !is_stream(path) {
        return verify_directory(path, cluster, origin, out);
    }
    if cluster.is_some() {
        let cause = "--cluster chooses among the backups of a directory";
        return Err(Failure::new(codes::WRONG_USAGE, cause).with_remedy("leave it out for a file or a pipe"));
    }
    let stream = Stream::open(path)?;
    if !stream.has_records() {
        return verify_keys(path, stream, origin, out);
    }
    let mut selection = Selection::default();
    selection.authorities = origin.authorities()?;
    let archive = stream.into_records(&selection)?;
    let (verified, read) = with_progress("verified", |progress| archive.verify(progress));
    verified?;
    show_verified(0, Some(&read), origin, out);
    Ok(())
}

/// Reads a whole backup of keys, and shows its contents.
fn verify_keys(path: &Path, stream: Stream, origin: &OriginArgs, out: &mut Output) -> Result<(), Failure> {
    let report = stream.with_file(temporary_file, |file| Ok(origin.verify(file)?))?;
    report::show(path, &report, out);
    Ok(())
}

fn verify_directory(
    dir: &Path,
    cluster: Option<&str>,
    origin: &OriginArgs,
    out: &mut Output,
) -> Result<(), Failure> {
    let directory = Directory::read(dir, cluster)?;
    let authorities = origin.authorities()?;
    let keys = Vec::from_iter(directory.series.iter().flat_map(|series| &series.keys));
    let files = keys.len() as u64;
    let of_keys = keys.iter().filter_map(|saved| origin.verify(&saved.file).err());
    let mut failures = Vec::from_iter(of_keys.map(Failure::from));
    let (damage, read) = with_progress("verified", |progress| {
        directory.verify_records(authorities.as_ref(), progress)
    });
    failures.extend(damage?.into_iter().map(Failure::from));
    // Only `backup save --only records` writes records without keys.
    if keys.is_empty() && directory.series.iter().any(|series| series.cluster.is_some()) {
        let cause = format!("{} has records, but no backup of keys", dir.display());
        let remedy = "use another copy of it, or save again";
        failures.push(Failure::new(codes::BACKUP_INCOMPLETE, cause).with_remedy(remedy));
    }
    if let Some(last) = failures.pop() {
        failures.iter().for_each(|failure| remark(&failure.message()));
        return Err(last);
    }
    let has_records = directory.series.iter().any(Series::has_records);
    show_verified(files, has_records.then_some(&read), origin, out);
    Ok(())
}

/// Reports that `keys` backups of keys and the `records` that were read are intact.
fn show_verified(keys: u64, records: Option<&Progress>, origin: &OriginArgs, out: &mut Output) {
    let is_proven = origin.ca.is_some();
    let origin = match is_proven {
        true => "the origin is proven",
        false => "--ca checks the origin too",
    };
    let result = json!({
        "keys": keys,
        "records": records.map_or(0, Progress::records),
        "bytes": records.map_or(0, Progress::bytes),
        "is_proven": is_proven,
    });
    let records = records.map_or_else(
        || "and NO backup of records".to_owned(),
        |read| counted(read.records(), "record"),
    );
    let amount = format!("{} of keys, {records}", counted(keys, "backup"));
    out.done(
        &result,
        format_args!("all checked, nothing is damaged ({amount}); {origin}"),
    );
}
