//! The setting `raft.admit: named`: a node joins only if an operator has named it.
//!
//! A new node may send its request to any member, which forwards it to the leader. So each member checks the requests
//! that it gets, and all members need the setting.

use rivven_cluster_state::published::Published;
use rivven_transport::Rejection;
use rivven_types::NodeId;

use crate::{ProblemKind, founding::Founding, raft_handle::RaftHandle};

/// Method by which a node asks to join.
pub(super) const JOIN_METHOD: &str = "raft.membership";

/// Refuses `node`, unless it is a founder, a member, or awaited after `member add`.
///
/// The members from before a restore or a recovery count as named too. They return with empty disks, and the partition map
/// has marked them as removed by then, or has already forgotten them.
pub(super) async fn check_named(
    node: NodeId,
    founding: &Founding,
    raft: &RaftHandle,
    published: &Published,
) -> Result<(), Rejection> {
    let is_registered = published.read(|state| state.map().node(node).is_some());
    if is_registered || founding.founders.contains_key(&node) {
        return Ok(());
    }
    let unknown = |cause: String| {
        let message = format!("it is not known yet whether an operator has named node {node}: {cause}");
        Rejection::new("no-leader", message)
    };
    let raft = raft.founded().map_err(|error| unknown(error.to_string()))?;
    let newest_refounding = raft.refoundings().await.into_iter().next();
    if newest_refounding.is_some_and(|newest| newest.voters.contains(&node)) {
        return Ok(());
    }
    let view = raft
        .membership()
        .await
        .map_err(|error| unknown(error.to_string()))?;
    // The leader refuses a removed node itself, and says why.
    if view.removed.contains(&node) || view.members.iter().any(|member| member.node == node) {
        return Ok(());
    }
    let message = format!(
        "the cluster admits only named nodes (`raft.admit`); if node {node} is yours, run `rivven-node member add {node}`"
    );
    Err(Rejection::new(ProblemKind::NotLetIn.code(), message))
}
