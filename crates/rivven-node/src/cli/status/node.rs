//! `rivven-node status --node`: state of one node, and its view of the others.

use std::fmt::Display;

use comfy_table::Table;
use rivven_admin::internal::{MembersBody, StatusBody};

use crate::cli::output::{Output, printable, table};

/// Prints the state of the asked node, and the members that it knows.
pub(super) fn show(status: &StatusBody, members: &MembersBody, out: &mut Output) {
    out.line(node_table(status));
    out.line("");
    out.line(member_table(status, members));
}

fn node_table(status: &StatusBody) -> Table {
    let mut table = table([]);
    let mut row = |name: &str, value: &dyn Display| {
        table.add_row([name, &printable(&value.to_string())]);
    };
    row("cluster", &status.cluster_id);
    row("node", &status.node_id);
    row(
        "instance",
        &format_args!("{} (start {})", status.instance_id, status.boot_epoch),
    );
    row("phase", &status.phase);
    row("role", &status.role);
    let controller = status.controller.map(|node| node.to_string());
    row("controller", &controller.as_deref().unwrap_or("none"));
    row("term", &status.term);
    row(
        "log",
        &format_args!(
            "committed {}, applied {}",
            status.commit_index, status.applied_index
        ),
    );
    if let Some(epoch) = status.gossip_key_epoch {
        row("gossip key", &epoch);
    }
    row("version", &status.version);
    if let Some(backup) = &status.backup {
        row("last backup", &backup.file.as_deref().unwrap_or("none yet"));
    }
    for problem in &status.problems {
        row("problem", &format_args!("[{}] {}", problem.code, problem.message));
    }
    table
}

/// Table with one row per node: its gossip state and its Raft role.
fn member_table(status: &StatusBody, members: &MembersBody) -> Table {
    let mut table = table(["NODE", "STATE", "RAFT", "GOSSIP ADDRESS", "STARTS"]);
    for member in &members.members {
        let raft = if status.controller == Some(member.node_id) {
            "controller"
        } else if status.voters.contains(&member.node_id) {
            "voter"
        } else if status.learners.contains(&member.node_id) {
            "learner"
        } else {
            "-"
        };
        table.add_row([
            member.node_id.to_string(),
            member.state.clone(),
            raft.to_owned(),
            member.address.clone(),
            member.boot_epoch.to_string(),
        ]);
    }
    table
}
