//! [`Replicas`]: all replicas of a node.

use std::{collections::BTreeMap, sync::Arc};

use rivven_cluster::NodeId;
use rivven_cluster_runtime::bootstrap::HostParts;
use rivven_types::codes;

use super::{redirect::Redirect, watches::Watches};
use crate::{error::StateError, replica::Replica, wire::check_name};

pub(super) struct Replicas {
    pub(super) node: Arc<HostParts>,
    /// Replicas by the name of their state.
    pub(super) all: BTreeMap<String, Arc<Replica>>,
    pub(super) watches: Watches,
    pub(super) redirect: Redirect,
}

impl Replicas {
    pub(super) fn me(&self) -> NodeId {
        self.node.context.local.node
    }

    /// Node that a client should talk to: this one, or the leader of a state once this node redirects its callers.
    pub(super) fn contact(&self) -> Option<NodeId> {
        if !self.redirect.has_begun() {
            return Some(self.me());
        }
        let groups = self.all.values().filter_map(|replica| replica.group.raft());
        groups
            .filter_map(|raft| raft.watch().leadership().leader)
            .find(|leader| *leader != self.me())
    }

    /// Whether the cluster must not remove `member` yet, because it is up and still votes in the Raft group of some
    /// state. Removing the member could cost that group its quorum or its data.
    pub(super) fn needs(&self, member: NodeId) -> bool {
        self.all.values().any(|replica| {
            let votes = replica
                .group
                .raft()
                .is_some_and(|raft| raft.status().voters.contains(&member));
            votes && !replica.local.is_down(member)
        })
    }

    /// Finds the replica of the state `name`, for a request from a handle.
    pub(super) fn find(&self, name: &str) -> Result<Arc<Replica>, StateError> {
        check_name(name).map_err(|rule| StateError::new(codes::STATE_UNKNOWN, "?", rule))?;
        let replica = self.all.get(name).cloned();
        replica.ok_or_else(|| {
            let me = self.me();
            let names = Vec::from_iter(self.all.keys());
            StateError::new(
                codes::STATE_UNKNOWN,
                name,
                format!("the program of node {me} runs only {names:?}"),
            )
        })
    }
}
