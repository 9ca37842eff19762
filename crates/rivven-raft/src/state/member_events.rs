//! Recent changes of the membership, as this node has applied them, and their metrics.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Mutex,
};

use metrics::{counter, gauge};
use rivven_raft_client::system::membership::{
    MAX_MEMBERSHIP_EVENTS, MemberCommand, MembershipEvent, MembershipEventKind,
};
use rivven_types::{NodeId, internal::lock};

use crate::{
    metrics::{MEMBERS_CHANGES, MEMBERS_LEARNERS, MEMBERS_VOTERS},
    types::StoredMembership,
};

/// Ring buffer of the last [`MAX_MEMBERSHIP_EVENTS`] changes.
#[derive(Debug, Default)]
pub(crate) struct Journal(Mutex<VecDeque<MembershipEvent>>);

impl Journal {
    pub(crate) fn events(&self) -> Vec<MembershipEvent> {
        let events = lock(&self.0);
        events.iter().cloned().collect()
    }

    fn add(&self, index: u64, node: NodeId, change: MembershipEventKind) {
        count_change(&change);
        let mut events = lock(&self.0);
        events.push_back(change.at(index, node));
        if events.len() > MAX_MEMBERSHIP_EVENTS {
            events.pop_front();
        }
    }

    /// Records an applied command.
    pub(crate) fn command(&self, index: u64, command: &MemberCommand) {
        let (node, change) = match command {
            MemberCommand::Join(join) => (join.node, MembershipEventKind::Joins),
            MemberCommand::Welcome { node, .. } => (*node, MembershipEventKind::Welcome),
            MemberCommand::Leave { node, forced, .. } => (*node, MembershipEventKind::Leaves(forced.clone())),
            MemberCommand::Replace { node, forced, .. } => {
                (*node, MembershipEventKind::Replaced(forced.clone()))
            }
            MemberCommand::Forget { node } => (*node, MembershipEventKind::Forgotten),
            MemberCommand::Order { .. } | MemberCommand::Name { .. } => return,
        };
        self.add(index, node, change);
    }

    /// Records the differences between two consecutive memberships.
    pub(crate) fn membership(&self, index: u64, before: &StoredMembership, after: &StoredMembership) {
        let nodes = |stored: &StoredMembership| -> BTreeSet<NodeId> {
            stored.membership().nodes().map(|(node, _)| *node).collect()
        };
        let voters = |stored: &StoredMembership| -> BTreeSet<NodeId> {
            let configs = stored.membership().get_joint_config();
            configs.last().cloned().unwrap_or_default()
        };
        let nodes = (nodes(before), nodes(after));
        let voters = (voters(before), voters(after));
        count_members(&nodes.1, &voters.1);
        for node in nodes.1.difference(&nodes.0) {
            self.add(index, *node, MembershipEventKind::Added);
        }
        for node in voters.1.difference(&voters.0) {
            self.add(index, *node, MembershipEventKind::Promoted);
        }
        for node in voters.0.difference(&voters.1) {
            self.add(index, *node, MembershipEventKind::Demoted);
        }
        for node in nodes.0.difference(&nodes.1) {
            self.add(index, *node, MembershipEventKind::Removed);
        }
    }
}

/// Sets the numbers of voters and learners, from the applied membership.
fn count_members(nodes: &BTreeSet<NodeId>, voters: &BTreeSet<NodeId>) {
    gauge!(MEMBERS_VOTERS).set(voters.len() as f64);
    gauge!(MEMBERS_LEARNERS).set(nodes.difference(voters).count() as f64);
}

/// Counts an applied change.
fn count_change(change: &MembershipEventKind) {
    counter!(MEMBERS_CHANGES, "change" => change.name()).increment(1);
}
