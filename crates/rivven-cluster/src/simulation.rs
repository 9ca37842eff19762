//! Access to simulated nodes of this process. For the crate `rivven-sim`; not covered by the promises of the public
//! API.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_cluster_client::{Client, ClientError};
use rivven_cluster_partitions::Lead;
use rivven_transport::Transport;
use rivven_types::{PeerAddr, internal::lock};

use crate::{Cluster, WeakCluster};

pub use crate::machines::set_machine;
pub use rivven_cluster_runtime::machine::Machine;

/// Handles of the simulated nodes, by data directory.
static OBSERVED: Mutex<BTreeMap<PathBuf, Arc<Observed>>> = Mutex::new(BTreeMap::new());

/// Handles of the next node that starts in `data_dir`, which is on a simulated disk.
#[must_use]
pub fn observe(data_dir: &Path) -> Arc<Observed> {
    let observed = Arc::default();
    lock(&OBSERVED).insert(data_dir.to_path_buf(), Arc::clone(&observed));
    observed
}

/// Receiver of each leadership that the data plane is given.
type LeadObserver = Box<dyn Fn(&Lead) + Send + Sync>;

/// Fills the handles of a node that has started, if it is simulated.
pub(crate) fn started(cluster: &Cluster) -> Option<LeadObserver> {
    let observed = lock(&OBSERVED).get(&cluster.0.context.config.data_dir).cloned()?;
    *lock(&observed.cluster) = Some(cluster.downgrade());
    Some(Box::new(move |lead| observed.leads_now(lead)))
}

/// Handles of a simulated node.
#[derive(Debug, Default)]
pub struct Observed {
    cluster: Mutex<Option<WeakCluster>>,
    leads: Mutex<Vec<Lead>>,
}

impl Observed {
    /// Handle of the node, while it runs.
    #[must_use]
    pub fn cluster(&self) -> Option<Cluster> {
        lock(&self.cluster).as_ref().and_then(WeakCluster::upgrade)
    }

    /// Leaderships that the node's data plane was given.
    #[must_use]
    pub fn leads(&self) -> Vec<Lead> {
        lock(&self.leads).clone()
    }

    fn leads_now(&self, lead: &Lead) {
        let mut leads = lock(&self.leads);
        // One that was replaced is never valid again.
        leads.retain(|known| known.replica() != lead.replica());
        leads.push(lead.clone());
    }
}

/// Ends a node like a power cut: calls in flight get no answer.
pub async fn kill(cluster: &Cluster) {
    cluster.0.context.transport.shutdown(Duration::ZERO).await;
    cluster.kill().await;
}

/// Client of simulated nodes, over a transport of their network.
///
/// # Errors
/// No node answers.
pub async fn connect(transport: Transport, nodes: &[PeerAddr]) -> Result<Client, ClientError> {
    Client::over(transport, nodes).await
}
