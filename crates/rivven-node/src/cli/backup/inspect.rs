//! `rivven-node backup list` and `verify`, which need no node.

use std::{collections::BTreeMap, path::Path};

use rivven_backup::SavedTopic;
use rivven_cluster::{
    identity::date_text,
    lifecycle::{BackupRun, SavedBackup},
    monitoring::unix_ms,
    offline::{self, Signer},
};
use rivven_types::{codes, internal::size};
use serde::Serialize;
use serde_json::json;

use super::directory::{Directory, Series};
use crate::cli::{
    args::origin::OriginArgs,
    failure::Failure,
    output::{Output, counted, joined, or_dash, printable, remark, table},
    status::text::ago,
    streams::records::common::with_progress,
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
    data: Vec<Row>,
}

pub(super) fn list(dir: &Path, out: &mut Output) -> Result<(), Failure> {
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
                saved.file.display(),
                size(saved.bytes)
            ));
        }
        if let Some(dir) = series.records_dir {
            list_records(dir, out)?;
        }
    }
    Ok(())
}

/// Shows the numbers that `--backup` takes.
fn list_records(dir: &Path, out: &mut Output) -> Result<(), Failure> {
    out.line(format_args!("records  {}", dir.display()));
    for listed in rivven_backup::list(dir)? {
        let content = match listed.topics {
            Ok(topics) => {
                let taken_ms = topics.iter().map(|topic| topic.taken_ms).max();
                let records = topics
                    .iter()
                    .map(SavedTopic::records)
                    .fold(0, u64::saturating_add);
                let date = taken_ms.map(|taken_ms| date_text(taken_ms / 1_000));
                let amounts = [counted(topics.len() as u64, "topic"), counted(records, "record")];
                joined(date.into_iter().chain(amounts), ", ")
            }
            Err(error) => format!("DAMAGED: {error}"),
        };
        let note = if listed.is_other_history {
            ", of which the cluster has lost some"
        } else {
            ""
        };
        out.line(format_args!("         backup {}: {content}{note}", listed.number));
    }
    Ok(())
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
        data: of_keys.chain(of_records).collect(),
    }
}

pub(super) fn verify(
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
    // Only `records save` writes records without keys.
    if keys.is_empty() && directory.series.iter().any(|series| series.cluster.is_some()) {
        let cause = format!("{} has records, but no backup of keys", dir.display());
        let remedy = "use another copy of it, or save again";
        failures.push(Failure::new(codes::BACKUP_INCOMPLETE, cause).with_remedy(remedy));
    }
    if let Some(last) = failures.pop() {
        failures.iter().for_each(|failure| remark(&failure.message()));
        return Err(last);
    }
    let origin = match authorities {
        Some(_) => "the origin is proven",
        None => "--ca checks the origin too",
    };
    let result = json!({ "keys": files, "records": read.records(), "bytes": read.bytes(), "is_proven": authorities.is_some() });
    let records = match directory.series.iter().any(Series::has_records) {
        true => counted(read.records(), "record"),
        false => "and NO backup of records".to_owned(),
    };
    let amount = format!("{} of keys, {records}", counted(files, "backup"));
    out.done(
        &result,
        format_args!("all checked, nothing is damaged ({amount}); {origin}"),
    );
    Ok(())
}
