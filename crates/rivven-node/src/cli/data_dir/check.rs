//! `rivven-node check`: verifies all data of a stopped node.

use std::path::Path;

use rivven_cluster::offline::{self, DirCheck};
use rivven_state::{FileCheck, check_files};
use rivven_types::codes;

use crate::cli::{failure::Failure, output::Output, run::log};

pub(crate) fn run(data_dir: &Path, out: &mut Output) -> Result<(), Failure> {
    log::start_for_command()?;
    let _root_files = super::owner::become_owner(data_dir)?;
    let DirCheck {
        log,
        snapshot,
        is_refilling,
        ..
    } = offline::check(data_dir)?;
    let states = check_files(data_dir).map_err(|error| {
        let cause = format!("cannot list the states in {}: {error}", data_dir.display());
        Failure::new(codes::STATE_DAMAGED, cause).with_remedy("check the disk")
    })?;
    out.fields(serde_json::json!({
        "log": {
            "bytes": log.bytes, "entries": log.entries, "term": log.term,
            "first": log.first, "last": log.last, "committed": log.committed,
        },
        "snapshot": snapshot.as_ref().map(|snapshot| serde_json::json!({
            "bytes": snapshot.bytes, "crc32c": format!("{:08x}", snapshot.crc32c), "last": snapshot.last,
        })),
        "is_refilling": is_refilling,
        "states": Vec::from_iter(states.iter().map(|state| serde_json::json!({
            "name": state.name, "log_entries": state.log_entries, "image_index": state.image_index, "faults": state.faults,
        }))),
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
    for state in &states {
        out.line(format_args!("state     {}: {}", state.name, describe(state)));
    }
    if let Some(damaged) = states.iter().find(|state| !state.faults.is_empty()) {
        let cause = format!("the files of state {} are damaged or missing", damaged.name);
        let remedy = "start the node, which another replica then refills. If no other has the state, put the files \
                      back or restore a backup";
        return Err(Failure::new(codes::STATE_DAMAGED, cause).with_remedy(remedy));
    }
    out.line("the node can be started");
    Ok(())
}

fn describe(state: &FileCheck) -> String {
    if !state.faults.is_empty() {
        return state.faults.join(". Also ");
    }
    let log = match state.log_entries {
        Some(entries) => format!("{entries} entries of its log, all checked"),
        None => "restored, without a log yet".to_owned(),
    };
    match state.image_index {
        Some(index) => format!("{log}; image up to command {index}, all checked"),
        None => format!("{log}; its program checks its data at the start"),
    }
}
