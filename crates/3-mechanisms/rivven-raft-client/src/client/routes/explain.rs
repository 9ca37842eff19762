//! Explains why a client cannot use a certain member, or cannot use any member.

use rivven_types::NodeId;

use super::{Routes, Standing};

/// Maximum number of members named in an error.
const MAX_EXPLAINED: usize = 5;

impl Routes {
    /// Returns the reason why the client cannot use `node`, for example that the node has no leader or is no longer a
    /// member.
    pub(crate) fn failure(&self, node: NodeId) -> Option<String> {
        match self.members.get(&node) {
            Some(member) => member.failure().map(str::to_owned),
            None => Some(format!("node {node} is no longer a member")),
        }
    }

    /// Explains why the client has no node to send requests to. Lists the latest answers of the members. If the client
    /// knows no member's address, also lists the failures of the seeds.
    pub(crate) fn explain(&self) -> String {
        let members = self.members.iter().map(|(node, member)| match &member.standing {
            Standing::Unknown => format!("node {node} does not answer"),
            Standing::Names(leader) => format!("node {node} follows node {leader}"),
            Standing::Leaderless(cause) | Standing::Unusable(cause) => cause.clone(),
        });
        let has_members = self.members.values().any(|member| member.addr.is_some());
        let seeds = self.seeds.failures().filter(|_| !has_members);
        let causes: Vec<String> = members.chain(seeds).take(MAX_EXPLAINED).collect();
        match causes.is_empty() {
            true => "no address is given".into(),
            false => causes.join(", "),
        }
    }
}
