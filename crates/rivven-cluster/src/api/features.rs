//! Feature levels: the log formats that the cluster may use, limited to those that every member understands.

use rivven_raft::features::{FeatureView, FinalizeError};
use rivven_types::explain;

use crate::Cluster;

/// Failure to read or finalise feature levels.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FeatureError {
    /// The cluster is not founded yet, or this node is stopping. Not done; wait, or ask another node.
    NotReady {
        /// Condition that the node waits for.
        cause: String,
    },
    /// A member does not support the level or does not answer, or the level could not be committed.
    #[error(transparent)]
    Finalize(#[from] FinalizeError),
}

explain! {
    impl FeatureError -> &'static str {
        Self::NotReady { cause } => NOT_READY("this node cannot read the feature levels: {cause}"),
        Self::Finalize(error) => from(error),
    }
}

fn not_ready(cause: String) -> FeatureError {
    FeatureError::NotReady { cause }
}

impl Cluster {
    /// Finalised feature levels, and the levels that every member supports.
    ///
    /// # Errors
    /// [`FeatureError::NotReady`].
    pub async fn features(&self) -> Result<FeatureView, FeatureError> {
        let raft = self.raft().running().map_err(not_ready)?;
        Ok(raft.features().await)
    }

    /// Whether this node knows that `level` of the feature `rivven` is finalised. Asks no other node.
    pub async fn has_feature_level(&self, level: u32) -> bool {
        self.raft().has_level(level).await
    }

    /// Finalises `level` of `feature`, which every member must support. Cannot be undone: no member can be downgraded
    /// to a release without it afterwards.
    ///
    /// Returns the finalised level, which is higher than `level` if a higher one was finalised before. Cancel safety: a
    /// dropped future may have finalised the level; repeating the call is harmless.
    ///
    /// # Errors
    /// [`FeatureError`].
    pub async fn finalize_feature(&self, feature: &str, level: u32) -> Result<u32, FeatureError> {
        let raft = self.raft().running().map_err(not_ready)?;
        let level = raft.finalize_feature(feature, level).await?;
        self.raft().catch_up().await;
        Ok(level)
    }
}
