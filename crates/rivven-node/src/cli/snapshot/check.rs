//! `rivven-node check`: verifies all data of a stopped node.

use std::path::Path;

use rivven_cluster::offline::{self, DirCheck};

use crate::cli::{args::LogFormat, failure::Failure, output::Output, run::log};

pub(crate) fn run(data_dir: &Path, out: &mut Output) -> Result<(), Failure> {
    log::start(LogFormat::Text)?;
    let _root_files = super::owner::become_owner(data_dir)?;
    let DirCheck {
        log,
        snapshot,
        is_refilling,
        ..
    } = offline::check(data_dir)?;
    out.fields(serde_json::json!({
        "log": {
            "bytes": log.bytes, "entries": log.entries, "term": log.term,
            "first": log.first, "last": log.last, "committed": log.committed,
        },
        "snapshot": snapshot.as_ref().map(|snapshot| serde_json::json!({
            "bytes": snapshot.bytes, "crc32c": format!("{:08x}", snapshot.crc32c), "last": snapshot.last,
        })),
        "is_refilling": is_refilling,
    }));
    out.line(format_args!(
        "log       {} bytes, {} entries, all checked; term {}",
        log.bytes, log.entries, log.term
    ));
    for (name, position) in [
        ("first", log.first),
        ("last", log.last),
        ("committed", log.committed),
    ] {
        match position {
            Some(position) => out.line(format_args!("{name:<9} {position}")),
            None => out.line(format_args!("{name:<9} none")),
        }
    }
    match &snapshot {
        Some(snapshot) => out.line(format_args!(
            "snapshot  {} bytes, CRC32C {:08x}, all checked; up to {}",
            snapshot.bytes, snapshot.crc32c, snapshot.last
        )),
        None => out.line("snapshot  none, and none is needed"),
    }
    if is_refilling {
        out.line("refill    not complete: the log was damaged, and the node does not vote until the leader has refilled it");
    }
    if data_dir.join("states").exists() {
        out.line(
            "states    not checked; the program checks them at its start, and `status` names their problems",
        );
    }
    out.line("the node can be started");
    Ok(())
}
