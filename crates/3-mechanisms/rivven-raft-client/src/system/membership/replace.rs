//! Replacement of members with a lost data directory: by an operator, or by the leader if the policy allows
//! it and the group is healthy.

use rivven_kv::Refusal;
use rivven_types::{InstanceId, NodeId};

use super::{MemberChange, MemberRefusal, Policy, Records, Replace, View};

/// Reason why the leader does not replace a member automatically.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotReplaceable {
    #[error("the configuration does not allow it")]
    NotAllowed,
    #[error("its old data directory answered a moment ago")]
    OldInstanceLive,
    #[error("voter {0} does not answer")]
    VoterSilent(NodeId),
    #[error("{0}")]
    Refused(#[from] MemberRefusal),
}

impl NotReplaceable {
    /// Refusal sent to a member that presents `found` and is bound to `bound`.
    pub fn refusal(
        &self,
        policy: &Policy,
        (node, bound, found): (NodeId, InstanceId, InstanceId),
    ) -> Refusal {
        let refusal = Records::other_instance(node, bound, found);
        match policy.replace {
            Replace::Refuse => refusal,
            Replace::Auto => {
                let message = format!("{}. It is not replaced automatically: {self}", refusal.message);
                Refusal::new(refusal.code.as_str(), message)
            }
        }
    }
}

impl View {
    /// Whether the leader may fence the data directory that `node` is bound to, because the node presents another
    /// one.
    ///
    /// This is as safe as an operator's command: a node with an empty disk only counts after the group has
    /// committed its new membership. The leader cannot tell a lost disk from a second process that was started by
    /// mistake, nor foresee further failures. The old data directory must therefore be silent, and all other
    /// voters must be live.
    ///
    /// # Errors
    /// The reason why an operator must decide.
    pub fn may_replace(&self, policy: &Policy, node: NodeId) -> Result<(), NotReplaceable> {
        if policy.replace != Replace::Auto {
            return Err(NotReplaceable::NotAllowed);
        }
        if self.silence(node) <= policy.silence {
            return Err(NotReplaceable::OldInstanceLive);
        }
        let voters = self.configs.iter().flatten().copied();
        let mut others = voters.filter(|other| *other != node);
        if let Some(silent) = others.find(|other| !self.lives(*other, policy)) {
            return Err(NotReplaceable::VoterSilent(silent));
        }
        self.plan(policy, Some(MemberChange::Replace { node }), None)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::membership::{
        MemberCommand,
        tests::{Life, POLICY, group, instance},
    };

    fn auto() -> Policy {
        Policy {
            replace: Replace::Auto,
            ..POLICY
        }
    }

    fn why(view: &View, policy: &Policy, node: NodeId) -> MemberRefusal {
        match view.may_replace(policy, node) {
            Err(NotReplaceable::Refused(refusal)) => refusal,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_lost_disk_is_replaced_while_every_other_voter_answers() {
        for lost in [Life::Silent, Life::Dead] {
            assert_eq!(
                group(&[1, 2, 3], &[]).with(3, lost).may_replace(&auto(), 3),
                Ok(())
            );
        }
        assert_eq!(
            group(&[1, 2], &[3]).with(3, Life::Dead).may_replace(&auto(), 3),
            Ok(()),
            "a learner has nothing that the group counts on"
        );
    }

    #[test]
    fn no_node_is_replaced_if_the_policy_forbids_it() {
        let view = group(&[1, 2, 3], &[]).with(3, Life::Dead);
        assert_eq!(view.may_replace(&POLICY, 3), Err(NotReplaceable::NotAllowed));
    }

    #[test]
    fn a_directory_that_was_heard_of_a_moment_ago_is_not_given_up() {
        assert_eq!(
            group(&[1, 2, 3], &[]).may_replace(&auto(), 3),
            Err(NotReplaceable::OldInstanceLive)
        );
    }

    #[test]
    fn no_node_is_replaced_while_another_voter_is_missing() {
        let view = group(&[1, 2, 3, 4, 5], &[])
            .with(3, Life::Dead)
            .with(4, Life::Silent);
        assert_eq!(view.may_replace(&auto(), 3), Err(NotReplaceable::VoterSilent(4)));
        let refused = NotReplaceable::VoterSilent(4).refusal(&auto(), (3, instance(3, 0), instance(3, 1)));
        assert_eq!(refused.code.as_str(), "instance-differs");
        assert!(
            refused.message.contains("member replace 3"),
            "{}",
            refused.message
        );
        assert!(refused.message.contains("voter 4"), "{}", refused.message);
        let quorumless = group(&[1, 2, 3], &[]).with(2, Life::Dead).with(3, Life::Dead);
        assert_eq!(
            quorumless.may_replace(&auto(), 3),
            Err(NotReplaceable::VoterSilent(2))
        );
    }

    #[test]
    fn what_an_operator_would_be_refused_is_refused() {
        let unbound = Policy {
            bound: false,
            ..auto()
        };
        let view = group(&[1, 2, 3], &[]).with(3, Life::Dead);
        assert_eq!(why(&view, &unbound, 3), MemberRefusal::NotBound { node: 3 });
        let leaves = MemberCommand::Leave {
            node: 3,
            instance: None,
            forced: None,
        };
        // A leaving member can be replaced as well; it does not come back.
        assert_eq!(view.told(leaves).may_replace(&auto(), 3), Ok(()));
        assert_eq!(
            why(&group(&[1, 2, 3], &[]), &auto(), 9),
            MemberRefusal::UnknownMember { node: 9 }
        );
    }
}
