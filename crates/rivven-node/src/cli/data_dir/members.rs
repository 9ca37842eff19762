//! Shows the members that a Raft log or a backup names.

use rivven_cluster::offline::MemberEntry;
use serde::Serialize;

/// Member of a backup or a log, for `-o json`.
#[derive(Serialize)]
pub(crate) struct MemberBody<'a> {
    #[serde(flatten)]
    entry: &'a MemberEntry,
    /// Id of the data directory as text. Scripts may rely on the 16 numbers in `instance`.
    instance_id: Option<String>,
}

pub(crate) fn member_bodies(members: &[MemberEntry]) -> Vec<MemberBody<'_>> {
    let bodies = members.iter().map(|entry| MemberBody {
        entry,
        instance_id: entry.instance.map(|instance| instance.to_string()),
    });
    bodies.collect()
}

/// One line about a member.
pub(crate) fn describe_member(member: &MemberEntry) -> String {
    let votes = if member.votes { "votes" } else { "learns" };
    let disk = member
        .instance
        .map_or_else(|| "not known".to_owned(), |instance| instance.to_string());
    format!(
        "node {} {votes}, at {}, data directory {disk}",
        member.node, member.addr
    )
}
