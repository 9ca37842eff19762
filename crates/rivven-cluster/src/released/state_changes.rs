//! Methods of [`Cluster`] with which an operator changes a state of `rivven-state`. Each method first checks in the
//! status of the replicas that the change is justified.

use rivven_cluster_state::states::StateChange;

use super::state_list::Replicas;
use crate::{
    Cluster, ClusterHealth, MemberChange, MembershipError, NodeId, Refusal, StateCondition, StateStatus,
    WriteError,
};

impl Cluster {
    /// Makes all replicas of the state `name` skip the command at which they have stopped, and continue. Works on any
    /// node. [`StateStatus::failed_index`] names the command.
    ///
    /// # Errors
    /// [`WriteError`]: no replica has failed at `index`, one has applied it, a node may have acknowledged it, or no
    /// quorum answered.
    pub async fn skip_command(&self, name: &str, index: u64) -> Result<(), WriteError> {
        let health = Box::pin(self.health()).await;
        check_failed(&health, name, index)?;
        check_unacknowledged(&replicas(&health, name)?, name, index)?;
        self.change_state(name, StateChange::Skip(index)).await
    }

    /// Like [`Self::skip_command`], even if the command may have been acknowledged. The command's effect is then lost,
    /// and later commands may have different effects than their callers were told. Prefer to deploy a program that can
    /// apply the command.
    ///
    /// # Errors
    /// [`WriteError`]: no replica has failed at `index`, one has applied it, or a node or the quorum does not answer.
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
            let message = format!(
                "node {node} may still run state {name}; first run a program without it on every node"
            );
            return Err(refused("state-in-use", message));
        }
        self.change_state(name, StateChange::Delete).await
    }

    /// Refuses to remove a member that runs a state while another member does not run that state. Only members that run
    /// a state wait for the state to follow a removal.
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

/// Checks that a replica has failed at `index`, and that no member has data beyond it.
fn check_failed(health: &ClusterHealth, name: &str, index: u64) -> Result<(), WriteError> {
    let replicas = replicas(health, name)?;
    let message = if let Some((node, _)) = replicas.iter().find(|(_, replica)| replica.index >= index) {
        format!(
            "node {node} is past command {index} of state {name}, so replicas that fail there are refilled from it; wait, \
             or deploy its program on the others"
        )
    } else if replicas
        .values()
        .all(|replica| replica.failed_index != Some(index))
    {
        format!(
            "no replica of state {name} has failed at command {index}; `rivven-node status` names the index"
        )
    } else if let Some(node) = members(health).find(|node| !replicas.contains_key(node)) {
        format!(
            "node {node} does not answer, and may have acknowledged command {index}; start it, or remove it"
        )
    } else {
        return Ok(());
    };
    Err(refused("command-not-failed", message))
}

/// Checks that no node can have acknowledged the command `index`, not even before a crash.
fn check_unacknowledged(replicas: &Replicas<'_>, name: &str, index: u64) -> Result<(), WriteError> {
    for (node, replica) in replicas {
        // A node that votes in the group has run the state before.
        let has_run = !is_missing(replica) || replicas.values().any(|other| other.voters.contains(node));
        if has_run
            && replica
                .may_have_acknowledged
                .is_none_or(|highest| highest >= index)
        {
            let message = format!(
                "node {node} may have acknowledged command {index} of state {name}, and later ones; deploy a program that \
                 applies it, or give it up with `rivven-node state skip {name} {index} --lose-acknowledged`"
            );
            return Err(refused("command-acknowledged", message));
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
        let message = format!("the cluster has no state {name:?}; `rivven-node status` lists its states");
        return Err(refused("state-unknown", message));
    }
    Ok(replicas)
}

fn members(health: &ClusterHealth) -> impl Iterator<Item = NodeId> {
    health.nodes.iter().filter_map(|node| node.node_id)
}

fn is_missing(replica: &StateStatus) -> bool {
    replica.condition == StateCondition::Missing
}

fn refused(code: &str, message: String) -> WriteError {
    WriteError::Refused(Refusal::new(code, message))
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
