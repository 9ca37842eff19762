//! Members that a step changes, and the reason of each change, for those who investigate it later.

use std::collections::BTreeSet;

use rivven_types::NodeId;

use super::{MemberRole, MemberStep, MembershipEventKind, Policy, View};

/// Change of one member by a step, with its reason.
pub(crate) type ReasonedChange = (NodeId, MembershipEventKind, String);

impl View {
    /// Members that `step` adds, removes, promotes or demotes. This view is the state that the step was decided on.
    pub fn changes(&self, step: MemberStep, policy: &Policy) -> Vec<ReasonedChange> {
        use MembershipEventKind::{Added, Demoted, Promoted, Removed};
        let loses = |node: NodeId| why_lost(self, policy, node);
        let promoted = |node: NodeId| match self.records.role(node) {
            MemberRole::Voter => "it has the role `voter`".to_owned(),
            _ => "the cluster needs another voter".to_owned(),
        };
        match step {
            MemberStep::FinishChange => {
                let none = BTreeSet::new();
                let before = self.configs.first().unwrap_or(&none);
                let after = self.voters();
                let reason = || "an earlier leader began this".to_owned();
                let promoted = after.difference(before).map(|node| (*node, Promoted, reason()));
                let demoted = before.difference(&after).map(|node| (*node, Demoted, reason()));
                promoted.chain(demoted).collect()
            }
            MemberStep::AddLearner { node } => vec![(node, Added, "it asked to join".to_owned())],
            MemberStep::Promote { node } => vec![(node, Promoted, promoted(node))],
            MemberStep::Demote { node } => vec![(node, Demoted, loses(node))],
            MemberStep::Exchange { promote, demote } => vec![
                (promote, Promoted, format!("it takes the place of node {demote}")),
                (demote, Demoted, loses(demote)),
            ],
            MemberStep::RemoveLearner { node } => vec![(node, Removed, loses(node))],
            // These change no rights.
            MemberStep::Bind { .. } | MemberStep::HandOver { .. } | MemberStep::Forget { .. } => Vec::new(),
        }
    }
}

/// Reason why a member loses its vote or its membership.
fn why_lost(view: &View, policy: &Policy, node: NodeId) -> String {
    let reason = if view.records.is_leaving(node) {
        "its removal was requested"
    } else if view.is_stale(node) {
        "its data directory was replaced"
    } else if view.records.role(node) == MemberRole::Observer {
        "it has the role `observer`"
    } else if view.is_dead(node, policy) {
        return format!("it has not answered for {} s", view.silence(node).as_secs());
    } else {
        "another zone has too few voters"
    };
    reason.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::membership::{
        MemberCommand,
        tests::{Life, POLICY, group},
    };

    fn told(step: MemberStep, view: &View) -> Vec<String> {
        let changes = view.changes(step, &POLICY).into_iter();
        let text = |(node, kind, reason)| format!("{node} {kind:?}: {reason}");
        changes.map(text).collect()
    }

    #[test]
    fn a_change_has_a_reason() {
        let promote = 4;
        let demote = 3;
        let exchange = MemberStep::Exchange { promote, demote };
        let mut view = group(&[1, 2, 3], &[4]).with(3, Life::Dead);
        assert_eq!(
            told(exchange, &view),
            [
                "4 Promoted: it takes the place of node 3",
                "3 Demoted: it has not answered for 1000 s"
            ]
        );
        let leaves = MemberCommand::Leave {
            node: 3,
            instance: None,
            forced: None,
        };
        let removal = ["3 Removed: its removal was requested"];
        assert_eq!(
            told(MemberStep::RemoveLearner { node: 3 }, &view.clone().told(leaves)),
            removal
        );
        view.configs.push([1, 2, 4].into());
        assert_eq!(
            told(MemberStep::FinishChange, &view),
            [
                "4 Promoted: an earlier leader began this",
                "3 Demoted: an earlier leader began this"
            ]
        );
        assert_eq!(told(MemberStep::Forget { node: 3 }, &view), [""; 0]);
    }
}
