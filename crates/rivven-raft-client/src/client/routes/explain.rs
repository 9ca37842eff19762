//! Reasons why a client cannot use a member, or any.

use rivven_types::NodeId;

use super::{Routes, Standing};

/// Maximum number of members named in an error.
const MAX_EXPLAINED: usize = 5;

impl Routes {
    /// Reason why `node` receives no changes, or cannot be used.
    pub(crate) fn failure(&self, node: NodeId) -> Option<String> {
        match self.members.get(&node) {
            Some(member) => member.failure().map(str::to_owned),
            None => Some(format!("node {node} is no longer a member")),
        }
    }

    /// Reason why there is no route: the latest answers of members, or else of the seeds.
    pub(crate) fn explain(&self) -> String {
        let members = self.members.iter().map(|(node, member)| match &member.standing {
            Standing::Unknown => format!("node {node} does not answer"),
            Standing::Names(leader) => format!("node {node} follows node {leader}"),
            Standing::Leaderless(cause) | Standing::Unusable(cause) => cause.clone(),
        });
        let has_members = self.members.values().any(|member| member.addr.is_some());
        let seeds = self.seeds.failures().filter(|_| !has_members);
        let causes: Vec<String> = members.chain(seeds).take(MAX_EXPLAINED).collect();
        match causes.as_slice() {
            [] => "no address is given".into(),
            [only] => only.clone(),
            // A semicolon separates a cause from its remedy.
            causes => causes.join(", ").replace("; ", ", "),
        }
    }
}
