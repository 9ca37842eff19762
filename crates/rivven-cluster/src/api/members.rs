//! Methods of [`Cluster`] that add, remove and drain members.

use std::time::Duration;

use rivven_cluster_client::WriteError;
use rivven_cluster_drain::{self as drain, DrainStatus};
use rivven_cluster_health::cluster_health;
use rivven_cluster_runtime::{MembershipError, TransferError, members};
use rivven_raft::{
    Outcome,
    membership::{MemberChange, MemberChanged, MemberOptions, MembershipPlan, MembershipView},
};
use rivven_types::NodeId;

use crate::Cluster;

impl Cluster {
    /// Members, voters and pending membership changes, as seen by the Raft leader.
    ///
    /// [`Self::members`] has the view of gossip.
    ///
    /// # Errors
    /// [`MembershipError`]: there is no leader, or the cluster is not founded.
    pub async fn membership(&self) -> Result<MembershipView, MembershipError> {
        self.raft().membership().await
    }

    /// Plans a membership change: every step, with the quorum before and after. Without a change, returns the steps
    /// that are already pending. Changes nothing.
    ///
    /// # Errors
    /// The errors that [`Self::change_membership`] would return.
    pub async fn plan_membership(
        &self,
        change: Option<MemberChange>,
        force: Option<String>,
    ) -> Result<MembershipPlan, MembershipError> {
        self.check_states(change, force.is_some()).await?;
        members::plan_membership(self.raft(), &self.0.context, &self.0.published, change, force).await
    }

    /// Changes the membership. The Raft leader carries the change out step by step.
    ///
    /// A node that is to be removed is [drained](Self::drain) first, for up to 5 s, and its replicas are then rebuilt on
    /// other nodes. Cancel safety: if the future is dropped, the node may stay drained, and the change may have been
    /// recorded, and then continues.
    ///
    /// # Errors
    /// [`MembershipError::outcome`] tells whether the change may have been recorded.
    pub async fn change_membership(
        &self,
        change: MemberChange,
        options: MemberOptions,
    ) -> Result<MemberChanged, MembershipError> {
        self.check_states(Some(change), options.force.is_some()).await?;
        let mut drained = None;
        if let MemberChange::Remove { node } = change
            && self
                .plan_membership(Some(change), options.force.clone())
                .await
                .is_ok()
        {
            let drainer = self.0.drainer();
            let is_drained = Box::pin(drainer.before_removal(node)).await;
            drained = is_drained.then_some(node);
        }
        let context = &self.0.context;
        let published = &self.0.published;
        let changed = members::change_membership(self.raft(), context, published, change, options).await;
        if let (Some(node), Err(error)) = (drained, &changed)
            && error.outcome() == Outcome::NotDone
        {
            // If this fails too, the health of the cluster names the drained node.
            let _ = self.resume(node).await;
        }
        changed
    }

    /// Drains a node before it is stopped: moves partition leaders, singletons and Raft leadership to other nodes, and
    /// keeps them away until [`Self::resume`], or until the node restarts. Works on any node.
    ///
    /// The node keeps its replicas and its vote. To move its replicas too, set its weight to 0. Returns as soon as the
    /// node can be stopped, and after `wait` in any case; [`DrainStatus::blockers`] says what is left. Draining
    /// continues meanwhile and can be repeated. [`Self::shutdown`] drains the node by itself.
    ///
    /// Other nodes that are drained, sick or absent count as stopped. To find them, all members are asked before the
    /// node is called safe to stop, which takes up to 2 s beyond `wait` if one does not answer.
    ///
    /// Cancel safety: the node may be drained even if the future is dropped.
    ///
    /// # Errors
    /// [`WriteError`]: the node does not exist, or no quorum answered.
    pub async fn drain(&self, node: NodeId, wait: Duration) -> Result<DrainStatus, WriteError> {
        let survey = || cluster_health::impaired(&self.0.monitor, &self.0.reporter);
        let drainer = self.0.drainer();
        drainer.drain(node, wait, survey).await
    }

    /// Lets a drained node lead again. The controller moves leaders back over time. Works on any node; does nothing if
    /// the node is not drained, or is down: a drained node that fails is drained again once it is back.
    ///
    /// # Errors
    /// [`WriteError`]: the node does not exist, or no quorum answered.
    pub async fn resume(&self, node: NodeId) -> Result<(), WriteError> {
        self.0.drainer().resume(node).await
    }

    /// Transfers Raft leadership to any other voter that is alive and not drained, and returns it. Works on any node.
    ///
    /// # Errors
    /// [`TransferError`]: no other voter can lead, or none took over. The group keeps its leader or elects one in any
    /// case.
    pub async fn replace_leader(&self) -> Result<NodeId, TransferError> {
        drain::replace_leader(self.raft(), &self.0.peers).await
    }
}
