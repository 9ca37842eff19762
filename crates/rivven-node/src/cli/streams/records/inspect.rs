//! `rivven-node records list` and `verify`, which need no node.

use std::path::Path;

use rivven_backup::Selection;
use rivven_types::internal::size;
use serde::Serialize;
use serde_json::json;

use super::common::{TopicRow, fail_with_any, is_stream, open, show_topics, with_progress};
use crate::cli::{args::origin::OriginArgs, failure::Failure, output::Output};

#[derive(Serialize)]
struct ListedBackup {
    /// Number of the backup in its directory, or `None` for a stream.
    number: Option<u64>,
    is_other_history: bool,
    topics: Vec<TopicRow>,
}

pub(super) fn list(path: &Path, out: &mut Output) -> Result<(), Failure> {
    let mut backups = Vec::new();
    let mut damage = Vec::new();
    if is_stream(path) {
        let topics = open(path, &Selection::default())?
            .topics()
            .iter()
            .map(TopicRow::from)
            .collect();
        backups.push(ListedBackup {
            number: None,
            is_other_history: false,
            topics,
        });
    } else {
        for listed in rivven_backup::list(path)? {
            match listed.topics {
                Ok(topics) => backups.push(ListedBackup {
                    number: Some(listed.number),
                    is_other_history: listed.is_other_history,
                    topics: topics.iter().map(TopicRow::from).collect(),
                }),
                Err(error) => damage.push(error),
            }
        }
    }
    if !out.json(&json!({ "backups": backups })) {
        for (index, backup) in backups.iter().enumerate() {
            if let Some(number) = backup.number {
                let gap = if index == 0 { "" } else { "\n" };
                let note = if backup.is_other_history {
                    ", with records that the cluster has lost since"
                } else {
                    ""
                };
                out.line(format_args!("{gap}backup {number}{note}"));
            }
            show_topics(&backup.topics, out);
        }
    }
    fail_with_any(damage, "`records restore --backup N` takes one of the others")
}

pub(super) fn verify(path: &Path, origin: &OriginArgs, out: &mut Output) -> Result<(), Failure> {
    let mut selection = Selection::default();
    selection.authorities = origin.authorities()?;
    let (damage, read) = with_progress("verified", |progress| match is_stream(path) {
        true => open(path, &selection)?.verify(progress).map(|()| Vec::new()),
        false => rivven_backup::verify(path, selection.authorities.as_ref(), progress),
    });
    fail_with_any(
        damage?,
        "the next backups copy again what the cluster still has of these records",
    )?;
    let is_proven = selection.authorities.is_some();
    let origin = if is_proven { "; the origin is proven" } else { "" };
    let result = json!({ "records": read.records(), "bytes": read.bytes(), "is_proven": is_proven });
    out.done(
        &result,
        format_args!(
            "all checked, nothing is damaged (records: {}, {}){origin}",
            read.records(),
            size(read.bytes())
        ),
    );
    Ok(())
}
