//! Changes of a state of `rivven-state` by an operator, which the replicas must justify first.

use rivven_cluster_client::WriteError;
use rivven_cluster_runtime::{MembershipError, StateCondition, StateStatus};
use rivven_cluster_state::states::StateChange;
use rivven_raft::Refusal;
use rivven_types::NodeId;

use super::{ClusterHealth, Reporter};
use crate::monitor::Monitor;

/// Skips the command `index` of the state `name`.
///
/// # Errors
/// No replica has stopped there, one may have applied it, or no quorum has answered.
pub async fn skip_command(
    monitor: &Monitor,
    reporter: &Reporter,
    name: &str,
    index: u64,
) -> Result<(), WriteError> {
    let health = super::health(monitor, reporter).await;
    let replicas = replicas(&health, name)?;
    if let Some((node, _)) = replicas.iter().find(|(_, replica)| replica.index >= index) {
        let message = format!(
            "node {node} is past command {index} of state {name}, so replicas that fail there are refilled from it; wait, \
             or deploy its program on the others"
        );
        return Err(refused("command-not-failed", message));
    }
    if replicas
        .iter()
        .all(|(_, replica)| replica.failed_index != Some(index))
    {
        let message = format!(
            "no replica of state {name} has failed at command {index}; `rivven-node status` names the index"
        );
        return Err(refused("command-not-failed", message));
    }
    let is_known = |node: &NodeId| replicas.iter().any(|(other, _)| other == node);
    if let Some(node) = health
        .nodes
        .iter()
        .filter_map(|node| node.node_id)
        .find(|node| !is_known(node))
    {
        let message = format!(
            "node {node} does not answer, and may have acknowledged command {index}; start it, or remove it"
        );
        return Err(refused("command-not-failed", message));
    }
    monitor
        .raft
        .change_state(name, StateChange::Skip(index))
        .await
        .map(drop)
}

/// Forgets the state `name`.
///
/// # Errors
/// A node runs it or does not answer, or no quorum has answered.
pub async fn delete_state(monitor: &Monitor, reporter: &Reporter, name: &str) -> Result<(), WriteError> {
    let health = super::health(monitor, reporter).await;
    let replicas = replicas(&health, name)?;
    for node in health.nodes.iter().filter_map(|node| node.node_id) {
        let replica = replicas.iter().find(|(other, _)| *other == node);
        if replica.is_none_or(|(_, replica)| replica.condition != StateCondition::Missing) {
            let message = format!(
                "node {node} may still run state {name}; first run a program without it on every node"
            );
            return Err(refused("state-in-use", message));
        }
    }
    monitor
        .raft
        .change_state(name, StateChange::Delete)
        .await
        .map(drop)
}

/// Checks that the states can follow the removal of `node`: only members that run them wait for that.
///
/// # Errors
/// `node` runs a state that another member lacks.
pub async fn check_removal(
    monitor: &Monitor,
    reporter: &Reporter,
    node: NodeId,
) -> Result<(), MembershipError> {
    if monitor.published.states().records.is_empty() {
        return Ok(());
    }
    let health = super::health(monitor, reporter).await;
    for name in monitor.published.states().records.keys() {
        let replicas = replicas(&health, name).unwrap_or_default();
        let (missing, running): (Vec<_>, Vec<_>) = replicas
            .into_iter()
            .partition(|(_, replica)| replica.condition == StateCondition::Missing);
        if let Some(&(lacking, _)) = missing
            .first()
            .filter(|_| running.iter().any(|(other, _)| *other == node))
        {
            return Err(MembershipError::StateAtRisk {
                node,
                name: name.clone(),
                lacking,
            });
        }
    }
    Ok(())
}

fn replicas<'a>(health: &'a ClusterHealth, name: &str) -> Result<Vec<(NodeId, &'a StateStatus)>, WriteError> {
    let replicas = health.nodes.iter().filter_map(|node| {
        let replica = node.states.iter().find(|state| state.name == name)?;
        Some((node.node_id?, replica))
    });
    let replicas: Vec<_> = replicas.collect();
    if replicas.is_empty() {
        let message = format!("the cluster has no state {name:?}; `rivven-node status` lists its states");
        return Err(refused("state-unknown", message));
    }
    Ok(replicas)
}

fn refused(code: &str, message: String) -> WriteError {
    WriteError::Refused(Refusal::new(code, message))
}
