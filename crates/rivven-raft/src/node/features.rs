//! Feature levels as an operator sees them: the finalised ones, and those that the members support.

mod auto;
mod base_level;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{
    FutureExt,
    future::{BoxFuture, join_all},
};
use rivven_raft_client::submit::Proposer;
use rivven_raft_client::{
    FinalizeError, StateMachine,
    system::{Levels, SystemCommand, SystemResponse},
};
use rivven_transport_rpc::CallCtx;
use rivven_types::NodeId;

use crate::{
    RaftNode,
    node::{Inner, sessions::SYSTEM_DEADLINE},
    wire::SupportedLevels,
};

pub(crate) use self::{auto::finalize_when_agreed, base_level::reach_base_level};

/// The feature levels of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeatureView {
    /// All features that are finalised or supported by a member.
    pub features: BTreeMap<String, FeatureLevels>,
    /// Members that did not report their levels. No level can be finalised before they do.
    pub silent: BTreeSet<NodeId>,
}

/// The levels of one feature.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeatureLevels {
    /// Finalised level, as far as the asked node has applied the log; 0 if none.
    pub finalized: u32,
    /// Highest level that each member supports; 0 if it does not know the feature. Silent members are missing.
    pub supported: BTreeMap<NodeId, u32>,
}

impl FeatureLevels {
    /// Highest level that all members with an answer support.
    #[must_use]
    pub fn common(&self) -> u32 {
        self.supported.values().copied().min().unwrap_or(0)
    }
}

/// Combines the finalised levels with the answers of the members.
fn view(finalized: Levels, said: Vec<MemberLevels>) -> FeatureView {
    let mut view = FeatureView::default();
    for (name, level) in finalized {
        view.features.entry(name).or_default().finalized = level;
    }
    for name in said
        .iter()
        .filter_map(|(_, levels)| levels.as_ref().ok())
        .flat_map(Levels::keys)
    {
        view.features.entry(name.clone()).or_default();
    }
    for (node, levels) in said {
        let Ok(levels) = levels else {
            view.silent.insert(node);
            continue;
        };
        for (name, feature) in &mut view.features {
            let level = levels.get(name).copied().unwrap_or(0);
            feature.supported.insert(node, level);
        }
    }
    view
}

impl<S: StateMachine> RaftNode<S> {
    /// Finalised levels, and the levels that each member supports. Asks all members, for at most 2 s.
    pub async fn features(&self) -> FeatureView {
        self.inner().features().await
    }

    /// Finalises `level` of `feature`, so that commands may depend on it. Requires that every member supports it.
    /// Cannot be undone: afterwards no member can return to a release without support for the level.
    ///
    /// Returns the finalised level, which may be higher than `level` if a higher one was finalised before.
    /// [`RaftBuilder::auto_finalize`](crate::RaftBuilder::auto_finalize) finalises levels automatically.
    ///
    /// # Errors
    /// A member does not support the level or cannot be asked, or the proposal failed.
    pub async fn finalize_feature(&self, feature: &str, level: u32) -> Result<u32, FinalizeError> {
        self.inner().finalize_feature(feature, level).await
    }

    /// Whether `node` runs its part of this group. Asks it, for at most 2 s.
    #[doc(hidden)]
    pub async fn is_started_on(&self, node: NodeId) -> bool {
        self.inner().supported_by(node).boxed().await.is_ok()
    }

    /// Highest level of each feature that this node supports.
    #[must_use]
    pub fn supported_features(&self) -> BTreeMap<String, u32> {
        self.inner().supported.clone()
    }

    /// Finalised levels by feature, as far as this node has applied the log.
    pub async fn finalized_features(&self) -> BTreeMap<String, u32> {
        self.inner().finalized_features().await
    }
}

impl Inner {
    fn features(&self) -> BoxFuture<'_, FeatureView> {
        async move { view(self.finalized_features().await, self.ask_levels().await) }.boxed()
    }

    fn finalized_features(&self) -> BoxFuture<'_, Levels> {
        async move {
            let read = self
                .shared
                .read_system(|system| system.features.finalized().clone());
            read.await
        }
        .boxed()
    }

    fn finalize_feature<'a>(
        self: &'a Arc<Self>,
        feature: &'a str,
        level: u32,
    ) -> BoxFuture<'a, Result<u32, FinalizeError>> {
        async move {
            // The leader checks this too, but its refusal has no field for the member.
            check_members(&self.ask_levels().await, feature, level)?;
            let command = SystemCommand::Finalize {
                feature: feature.to_owned(),
                level,
                checked: false,
            };
            match <dyn Proposer>::submit_system(&**self, &command, SYSTEM_DEADLINE).await? {
                SystemResponse::Finalized { level } => Ok(level),
                other => Err(other.unexpected().into()),
            }
        }
        .boxed()
    }
}

/// Time limit for a member to report its supported levels.
const LEVELS_TIMEOUT: Duration = Duration::from_secs(2);

/// Levels that a member supports, or the reason why it did not answer.
pub(crate) type MemberLevels = (NodeId, Result<Levels, String>);

/// Checks that every member supports a level.
pub(crate) fn check_members(said: &[MemberLevels], feature: &str, level: u32) -> Result<(), FinalizeError> {
    for (node, levels) in said {
        let levels = levels.as_ref().map_err(|cause| FinalizeError::Unreachable {
            node: *node,
            cause: cause.clone(),
        })?;
        let supported = levels.get(feature).copied().unwrap_or(0);
        if supported < level {
            return Err(FinalizeError::Unsupported {
                node: *node,
                feature: feature.to_owned(),
                level,
                supported,
            });
        }
    }
    Ok(())
}

impl Inner {
    /// Asks all members for their supported levels, for at most 2 s.
    pub(crate) fn ask_levels(&self) -> BoxFuture<'_, Vec<MemberLevels>> {
        async move {
            let status = self.status();
            let members = status.voters.into_iter().chain(status.learners);
            join_all(members.map(|node| async move { (node, self.supported_by(node).await) })).await
        }
        .boxed()
    }

    /// Levels that a member supports.
    async fn supported_by(&self, node: NodeId) -> Result<Levels, String> {
        if node == self.node_id {
            return Ok(self.supported.clone());
        }
        let ctx = CallCtx::timeout(LEVELS_TIMEOUT);
        let said = self.transport.call::<SupportedLevels>(node, &(), ctx).await;
        said.map_err(|error| error.to_string())
    }
}
