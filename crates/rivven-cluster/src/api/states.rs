//! Methods of [`Cluster`] with which an operator changes the states of `rivven-state`.

use rivven_cluster_client::WriteError;
use rivven_cluster_health::cluster_health;

use crate::{Cluster, MemberChange, MembershipError};

impl Cluster {
    /// Refuses a removal that the states could not follow.
    pub(super) async fn check_states(
        &self,
        change: Option<MemberChange>,
        is_forced: bool,
    ) -> Result<(), MembershipError> {
        let (Some(MemberChange::Remove { node }), false) = (change, is_forced) else {
            return Ok(());
        };
        Box::pin(cluster_health::check_removal(
            &self.0.monitor,
            &self.0.reporter,
            node,
        ))
        .await
    }

    /// Makes all replicas of the state `name` leave out the command at which they have stopped, and go on. Works on any
    /// node. [`StateStatus::failed_index`](crate::monitoring::StateStatus::failed_index) names the command.
    ///
    /// # Errors
    /// [`WriteError`]: no replica has failed at `index`, one has applied it, or no quorum answered.
    pub async fn skip_command(&self, name: &str, index: u64) -> Result<(), WriteError> {
        Box::pin(cluster_health::skip_command(
            &self.0.monitor,
            &self.0.reporter,
            name,
            index,
        ))
        .await
    }

    /// Makes the cluster forget the state `name`, which no node runs any more. Its files stay in the data directories,
    /// and a later state of that name begins empty.
    ///
    /// # Errors
    /// [`WriteError`]: a node still runs the state or does not answer, or no quorum answered.
    pub async fn delete_state(&self, name: &str) -> Result<(), WriteError> {
        Box::pin(cluster_health::delete_state(
            &self.0.monitor,
            &self.0.reporter,
            name,
        ))
        .await
    }
}
