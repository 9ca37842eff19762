//! Raft membership: its current state, and changes by an operator.

use rivven_cluster_metadata::{machine::ClusterState, published::Published};
use rivven_raft::{
    Outcome, RaftNode,
    membership::{MemberChange, MemberChanged, MemberError, MemberOptions, MembershipPlan, MembershipView},
};
use rivven_types::{NodeId, explain};

use crate::{context::Context, raft_handle::RaftHandle};

/// Failure to read or change the membership. [`MembershipError::outcome`] tells whether anything was changed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MembershipError {
    /// The cluster is not founded yet, or this node is stopping. Not done; wait, or ask another node.
    NotReady {
        /// Condition that the node waits for.
        cause: String,
    },
    /// The node holds the only in-sync replica of some partitions. Not done; wait until other replicas are in sync,
    /// drain the node first, or force the change with a reason, which gives up the data of those partitions.
    SoleReplica {
        /// Node to remove.
        node: NodeId,
        /// Number of partitions.
        partitions: usize,
    },
    /// The node has a replica of a state of `rivven-state` that another member lacks. Not done; deploy the state there, or
    /// force the change with a reason.
    StateAtRisk {
        /// Node to remove.
        node: NodeId,
        /// Name of the state.
        name: String,
        /// Member whose program lacks it.
        lacking: NodeId,
    },
    /// The Raft group refused the change or did not answer.
    #[error(transparent)]
    Raft(#[from] MemberError),
}

impl MembershipError {
    /// Whether the change may have been made.
    #[must_use]
    pub const fn outcome(&self) -> Outcome {
        match self {
            Self::NotReady { .. } | Self::SoleReplica { .. } | Self::StateAtRisk { .. } => Outcome::NotDone,
            Self::Raft(error) => error.outcome(),
        }
    }
}

explain! {
    impl MembershipError -> &str, Outcome {
        Self::NotReady { cause } => NOT_READY("this node cannot say who belongs to the cluster: {cause}"),
        Self::SoleReplica { node, partitions } =>
            SOLE_REPLICA("node {node} has the only replica in sync of {partitions} partitions")
            remedy(
                "wait until others are in sync, drain the node first with the weight 0, or force the \
                 change with a reason, which leaves them without a leader, and loses their data unless \
                 its storage returns",
            ),
        Self::StateAtRisk { node, name, lacking } => STATE_AT_RISK(
                "node {node} runs state {name} and node {lacking} does not, so the state could lose its \
                 quorum or its only copy",
            )
            remedy("deploy it on all nodes first, or force the change with a reason"),
        Self::Raft(error) => from(error),
    }
}

impl RaftHandle {
    /// Members, voters and pending membership changes, as seen by the Raft leader.
    ///
    /// # Errors
    /// The node is not ready, or no leader has answered.
    pub async fn membership(&self) -> Result<MembershipView, MembershipError> {
        Ok(founded(self)?.membership().await?)
    }
}

/// Plans a membership change.
///
/// # Errors
/// The node is not ready, the leader refuses the change, or it would lose the last replica of a partition.
pub async fn plan_membership(
    raft: &RaftHandle,
    context: &Context,
    published: &Published,
    change: Option<MemberChange>,
    force: Option<String>,
) -> Result<MembershipPlan, MembershipError> {
    let node = founded(raft)?;
    let forced = force.is_some();
    // Refusals of the Raft group come first, since forcing does not override all of them.
    let plan = node.plan_membership(change, force).await?;
    check_replicas(context, published, change, forced).await?;
    Ok(plan)
}

/// Changes the membership.
///
/// # Errors
/// The node is not ready, the leader refuses the change, or it would lose the last replica of a partition.
pub async fn change_membership(
    raft: &RaftHandle,
    context: &Context,
    published: &Published,
    change: MemberChange,
    options: MemberOptions,
) -> Result<MemberChanged, MembershipError> {
    let node = founded(raft)?;
    check_replicas(context, published, Some(change), options.force.is_some()).await?;
    Ok(node.change_membership(change, options).await?)
}

fn founded(raft: &RaftHandle) -> Result<&RaftNode<ClusterState>, MembershipError> {
    raft.founded()
        .map_err(|cause| MembershipError::NotReady { cause })
}

/// Refuses to remove the only in-sync replica of a partition unless the change is forced.
async fn check_replicas(
    context: &Context,
    published: &Published,
    change: Option<MemberChange>,
    forced: bool,
) -> Result<(), MembershipError> {
    let Some(MemberChange::Remove { node } | MemberChange::Replace { node }) = change.filter(|_| !forced)
    else {
        return Ok(());
    };
    let map = published.read(|state| state.map().clone());
    let count = move || {
        let partitions = map.topics().flat_map(|topic| topic.partitions());
        partitions
            .filter(|partition| partition.is_last_copy(node))
            .count()
    };
    let partitions = context.scan(published, count).await;
    if partitions == 0 {
        return Ok(());
    }
    Err(MembershipError::SoleReplica { node, partitions })
}
