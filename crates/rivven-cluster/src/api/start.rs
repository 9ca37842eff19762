//! Starts a node, with or without a [`DataPlane`].

use std::{fmt, sync::Arc};

use rivven_cluster_config::ClusterConfig;
use rivven_cluster_partitions::{
    data_plane::{AnyPlane, Driver},
    registration::DataPlaneKind,
};
use rivven_cluster_runtime::{Service, ServiceNode, StartError, bootstrap::HostParts};

use crate::{
    Cluster, DataPlane, WeakCluster, data_plane::Erased, duties::MetadataOnly, node::LocalNode, states,
};

/// Settings of a node beyond its configuration. From [`Cluster::builder`]; the crate `rivven-state` adds `state` to it.
#[must_use]
pub struct ClusterBuilder<D = MetadataOnly> {
    config: ClusterConfig,
    plane: D,
    services: Vec<Arc<dyn Service>>,
    register: Option<Register>,
}

/// Function that registers a program's handlers and jobs, before its node takes part in the cluster.
type Register = Box<dyn FnOnce(&Cluster) -> Result<(), StartError> + Send + Sync>;

impl From<&ServiceNode> for WeakCluster {
    #[expect(
        clippy::expect_used,
        reason = "only `Cluster::start_services` creates a `ServiceNode`"
    )]
    fn from(node: &ServiceNode) -> Self {
        let cluster = node.as_ref().downcast_ref::<Self>();
        cluster.expect("a service's node holds its cluster").clone()
    }
}

impl<D> fmt::Debug for ClusterBuilder<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterBuilder")
            .field("config", &self.config)
            .finish_non_exhaustive()
    }
}

impl Cluster {
    /// Notes the `names` of the replicated states that the program runs, and returns the parts that they need.
    #[doc(hidden)]
    pub fn host_states(&self, names: Vec<String>) -> HostParts {
        self.0.hosted_states.get_or_init(|| names);
        self.0.host_parts()
    }

    /// Begins the settings of a node that runs more than keys and partitions.
    pub const fn builder(config: ClusterConfig) -> ClusterBuilder {
        ClusterBuilder {
            config,
            plane: MetadataOnly,
            services: Vec::new(),
            register: None,
        }
    }

    /// Adds `service` to this node's status, backups and shutdown. A scheduled backup that is due may run before this
    /// call, so add a service with data through [`ClusterBuilder::service`].
    ///
    /// # Errors
    /// [`StartError::InvalidService`]: its name is not valid or in use, the node has 16 services or has stopped, or
    /// [`Service::start_on`] has failed.
    pub fn add_service(&self, service: Arc<dyn Service>) -> Result<(), StartError> {
        self.start_services(vec![service])
    }

    fn start_services(&self, services: Vec<Arc<dyn Service>>) -> Result<(), StartError> {
        self.0.context.services.start(
            services,
            self.router(),
            self.0.tasks.clone(),
            Box::new(self.downgrade()),
        )
    }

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
        Self::builder(config).data_plane(plane).start().await
    }
}

impl<D: DataPlane> ClusterBuilder<D> {
    /// Lets `plane` manage the data of the partition replicas, as [`Cluster::start_with`] does.
    pub fn data_plane<P: DataPlane>(self, plane: P) -> ClusterBuilder<P> {
        ClusterBuilder {
            config: self.config,
            plane,
            services: self.services,
            register: self.register,
        }
    }

    /// Starts the node with `service`, which is then in each of its backups. See [`Cluster::add_service`].
    pub fn service(mut self, service: Arc<dyn Service>) -> Self {
        self.services.push(service);
        self
    }

    /// Calls `register` once the services have started, and before the node takes part in the cluster. Its error ends
    /// the start.
    #[doc(hidden)]
    pub fn before_joining(mut self, register: Register) -> Self {
        self.register = Some(register);
        self
    }

    /// Starts the node, like [`Cluster::start`].
    ///
    /// # Errors
    /// Same as [`Cluster::start`].
    pub async fn start(self) -> Result<Cluster, StartError> {
        let Self {
            config,
            plane,
            services,
            register,
        } = self;
        let plane_kind = DataPlaneKind {
            holds_data: D::HOLDS_DATA,
            keeps_minimum: D::KEEPS_MINIMUM,
            restart: None,
        };
        let plane = Arc::new(plane);
        let erased = D::HOLDS_DATA.then(|| Arc::new(Erased(Arc::clone(&plane))) as Arc<dyn AnyPlane>);
        let add_services = Box::new(|node: &Arc<LocalNode>| {
            let parts = states::add_services(node)?;
            let cluster = Cluster(Arc::clone(node));
            cluster.start_services(services)?;
            if node.hosted_states.get().is_none() {
                states::locator::serve(&parts);
            }
            register.map_or(Ok(()), |register| register(&cluster))
        });
        let node = LocalNode::start(config, plane_kind, erased, add_services).await?;
        let cluster = Cluster(node);
        let node = &cluster.0;
        let node_id = cluster.node_id();
        let observer = cfg_select! {
            feature = "simulation" => { crate::simulation::started(&cluster) }
            _ => { None }
        };
        if let Some(host) = node.plane() {
            let driver = Driver::new(host, &node.duties, observer);
            plane.started(&cluster.downgrade()).await;
            node.tasks.spawn_loop("data-plane", driver.run());
        } else {
            tracing::info!(
                node_id,
                "replicas hold only metadata, so every live replica counts as in sync"
            );
        }
        Ok(cluster)
    }
}
