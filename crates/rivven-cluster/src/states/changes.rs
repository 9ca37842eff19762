//! Methods of [`Cluster`] with which an operator changes a replicated state (`rivven-state`), for example to skip a
//! command that cannot be applied. Each method first reads the status of the replicas, and refuses a change that this
//! status does not justify.

use rivven_cluster_metadata::states::StateChange;
use rivven_types::{Code, Explanation, codes};

use super::list::Replicas;
use crate::{
    Cluster, ClusterHealth, NodeId, WriteError,
    membership::{MemberChange, MembershipError},
    monitoring::{StateCondition, StateStatus},
};

impl Cluster {
    /// Makes all replicas of the state `name` skip the command `index`, which they have failed to apply, and continue
    /// with the next command. Take `index` from [`StateStatus::failed_index`]. This method can be called on any node.
    ///
    /// # Errors
    /// [`WriteError`] in these cases:
    /// - No replica has failed at `index`.
    /// - Some replica has already applied the command.
    /// - Some node may have applied the command earlier, and reported success to the caller.
    /// - A member or the quorum did not answer.
    pub async fn skip_command(&self, name: &str, index: u64) -> Result<(), WriteError> {
        let health = Box::pin(self.health()).await;
        check_failed(&health, name, index)?;
        check_unacknowledged(&replicas(&health, name)?, name, index)?;
        self.change_state(name, StateChange::Skip(index)).await
    }

    /// Like [`Self::skip_command`], but skips the command even if some node may have applied it earlier and reported
    /// success to the caller.
    ///
    /// The effect of the command is then lost. Later commands are applied without that effect, so their results may
    /// differ from the results that their callers have already received. Prefer to deploy a program that can apply the
    /// command.
    ///
    /// # Errors
    /// [`WriteError`] in these cases:
    /// - No replica has failed at `index`.
    /// - Some replica has already applied the command.
    /// - A member or the quorum did not answer.
    pub async fn skip_acknowledged_command(&self, name: &str, index: u64) -> Result<(), WriteError> {
        check_failed(&Box::pin(self.health()).await, name, index)?;
        self.change_state(name, StateChange::Skip(index)).await
    }

    /// Makes the cluster forget the state `name`, which no node runs any more. Its files stay in the data directories,
    /// and a later state of that name begins empty.
    ///
    /// # Errors
    /// [`WriteError`]: a node still runs the state or does not answer, or no quorum answered.
    pub async fn delete_state(&self, name: &str) -> Result<(), WriteError> {
        let health = Box::pin(self.health()).await;
        let replicas = replicas(&health, name)?;
        let may_run = |node: &NodeId| replicas.get(node).is_none_or(|replica| !is_missing(replica));
        if let Some(node) = members(&health).find(may_run) {
            let cause = format!("node {node} may still run state {name}");
            return Err(refused(
                codes::STATE_IN_USE,
                cause,
                "first run a program without it on every node",
            ));
        }
        self.change_state(name, StateChange::Delete).await
    }

    /// Refuses the removal of a member if a replicated state runs on that member, but not on all members. A forced
    /// removal is not checked.
    ///
    /// The node that carries out a removal must wait until the state's own Raft group has removed the member too. A
    /// node that does not run the state would skip this wait. The state could then lose its quorum or its only copy.
    pub(crate) async fn check_states(
        &self,
        change: Option<MemberChange>,
        is_forced: bool,
    ) -> Result<(), MembershipError> {
        let (Some(MemberChange::Remove { node }), false) = (change, is_forced) else {
            return Ok(());
        };
        let list = self.0.published.states();
        if list.records.is_empty() {
            return Ok(());
        }
        let health = Box::pin(self.health()).await;
        for name in list.records.keys() {
            let replicas = replicas(&health, name).unwrap_or_default();
            let runs = replicas.get(&node).is_some_and(|replica| !is_missing(replica));
            let lacking = replicas.iter().find(|(_, replica)| is_missing(replica));
            if runs && let Some((&lacking, _)) = lacking {
                let name = name.clone();
                return Err(MembershipError::StateAtRisk { node, name, lacking });
            }
        }
        Ok(())
    }

    async fn change_state(&self, name: &str, change: StateChange) -> Result<(), WriteError> {
        Box::pin(self.raft().change_state(name, change)).await.map(drop)
    }
}

/// Checks that some replica has failed to apply the command `index`, that no replica has applied that command, and that
/// every member has answered.
fn check_failed(health: &ClusterHealth, name: &str, index: u64) -> Result<(), WriteError> {
    let replicas = replicas(health, name)?;
    let not_failed = |cause, remedy| Err(refused(codes::COMMAND_NOT_FAILED, cause, remedy));
    if let Some((node, _)) = replicas.iter().find(|(_, replica)| replica.index >= index) {
        let cause = format!(
            "node {node} is past command {index} of state {name}, so replicas that fail there are refilled from it"
        );
        return not_failed(cause, "wait, or deploy its program on the others");
    }
    if replicas
        .values()
        .all(|replica| replica.failed_index != Some(index))
    {
        let cause = format!("no replica of state {name} has failed at command {index}");
        return not_failed(cause, "`rivven-node status` names the index");
    }
    if let Some(node) = members(health).find(|node| !replicas.contains_key(node)) {
        let cause = format!("node {node} does not answer, and may have acknowledged command {index}");
        return not_failed(cause, "start it, or remove it");
    }
    Ok(())
}

/// Returns an error if some node may have applied the command `index` earlier, and reported success to the caller. That
/// includes a node that has crashed since.
fn check_unacknowledged(replicas: &Replicas<'_>, name: &str, index: u64) -> Result<(), WriteError> {
    for (node, replica) in replicas {
        // Check every node that has run this replicated state. That includes a voter of the state's Raft group whose
        // current program lacks the state: it must have run the state with an earlier program.
        let has_run = !is_missing(replica) || replicas.values().any(|other| other.voters.contains(node));
        if has_run
            && replica
                .may_have_acknowledged
                .is_none_or(|highest| highest >= index)
        {
            let cause =
                format!("node {node} may have acknowledged command {index} of state {name}, and later ones");
            let remedy = format!(
                "deploy a program that applies it, or give it up with `rivven-node state skip {name} {index} \
                 --lose-acknowledged`"
            );
            return Err(refused(codes::COMMAND_ACKNOWLEDGED, cause, &remedy));
        }
    }
    Ok(())
}

fn replicas<'a>(health: &'a ClusterHealth, name: &str) -> Result<Replicas<'a>, WriteError> {
    let replicas = health.nodes.iter().filter_map(|node| {
        let replica = node.states.iter().find(|state| state.name == name)?;
        Some((node.node_id?, replica))
    });
    let replicas = Replicas::from_iter(replicas);
    if replicas.is_empty() {
        let cause = format!("the cluster has no state {name:?}");
        return Err(refused(
            codes::STATE_UNKNOWN,
            cause,
            "`rivven-node status` lists its states",
        ));
    }
    Ok(replicas)
}

fn members(health: &ClusterHealth) -> impl Iterator<Item = NodeId> {
    health.nodes.iter().filter_map(|node| node.node_id)
}

fn is_missing(replica: &StateStatus) -> bool {
    replica.condition == StateCondition::Missing
}

fn refused(code: Code, cause: String, remedy: &str) -> WriteError {
    WriteError::Refused(Explanation::new(code, cause).with_remedy(remedy).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_cannot_tell_what_it_has_acknowledged_counts_if_it_has_run_the_state() {
        use StateCondition::{Missing, Stopped};
        for (condition, highest, votes, may_skip) in [
            (Stopped, Some(1), true, true),
            (Stopped, Some(2), true, false),
            (Stopped, None, false, false),
            (Missing, None, true, false),
            (Missing, None, false, true),
        ] {
            let mut own = StateStatus::default();
            own.may_have_acknowledged = Some(1);
            own.voters.extend(votes.then_some(2));
            let mut other = StateStatus::default();
            other.condition = condition;
            other.may_have_acknowledged = highest;
            let checked = check_unacknowledged(&[(1, &own), (2, &other)].into(), "bank", 2);
            assert_eq!(checked.is_ok(), may_skip, "{other:?}");
        }
    }
}
