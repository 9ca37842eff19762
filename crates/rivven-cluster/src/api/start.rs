//! Starts a node, with or without a [`DataPlane`].

use std::sync::Arc;

use rivven_cluster_config::ClusterConfig;
use rivven_cluster_controller::{
    data_plane::{AnyPlane, Driver},
    registration::DataPlaneKind,
};
use rivven_cluster_runtime::StartError;

use crate::{Cluster, DataPlane, MetadataOnly, data_plane::Erased, node::LocalNode};

/// Target of the log lines, which the log filters of operators may name.
const LOG_TARGET: &str = "rivven_cluster::start";

impl Cluster {
    /// Starts a node.
    ///
    /// Returns once its ports are open and its data is loaded. Founding the cluster, joining gossip and finding a
    /// leader continue in the background without a time limit, since peers may start later: [`Self::wait_ready`] waits
    /// for them, [`Self::status`] shows the progress.
    ///
    /// # Errors
    /// [`StartError`] names the cause and the remedy. No task keeps running, and data on disk is unharmed.
    pub async fn start(config: ClusterConfig) -> Result<Self, StartError> {
        Self::start_with(config, MetadataOnly).await
    }

    /// Starts a node whose partition replicas hold data, managed by `plane`.
    ///
    /// # Errors
    /// Same as [`Self::start`].
    pub async fn start_with<D: DataPlane>(config: ClusterConfig, plane: D) -> Result<Self, StartError> {
        let plane_kind = DataPlaneKind {
            holds_data: D::HOLDS_DATA,
            keeps_minimum: D::KEEPS_MINIMUM,
            restart: None,
        };
        let plane = Arc::new(plane);
        let erased = D::HOLDS_DATA.then(|| Arc::new(Erased(Arc::clone(&plane))) as Arc<dyn AnyPlane>);
        let node = LocalNode::start(config, plane_kind, erased).await?;
        let cluster = Self(Arc::new(node));
        let (node, node_id) = (&cluster.0, cluster.node_id());
        #[cfg(feature = "simulation")]
        let observer = crate::simulation::started(&cluster);
        #[cfg(not(feature = "simulation"))]
        let observer = None;
        if let Some(host) = node.plane() {
            let driver = Driver::new(host, &node.duties, observer);
            plane.started(&cluster.downgrade()).await;
            node.tasks.spawn(driver.run());
        } else {
            tracing::info!(
                target: LOG_TARGET,
                node_id,
                "replicas hold only metadata, so every live replica counts as in sync"
            );
        }
        Ok(cluster)
    }
}
