//! Process-local network, on which the nodes of a process find each other.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, Weak},
};

use rivven_raft_client::StartError;
use rivven_raft_store::NodeDir;
use rivven_transport_rpc::{LocalIdentity, MemoryNetwork, MemoryNetworkError, Router, Transport};
use rivven_types::{BootEpoch, ClusterId, InstanceId, NodeId, PeerAddr, internal::lock};
use tokio::runtime;

use crate::runtime::scope::entropy;

/// Network inside this process that nodes join by id. Clones refer to the same network.
///
/// [`RaftNode::new`](crate::RaftNode::new) selects a fabric by the name of the cluster and the tokio runtime, so
/// parallel tests do not interfere. Give nodes an explicit fabric to separate them otherwise, or to [cut its
/// links](Self::network).
#[derive(Clone, Debug, Default)]
pub struct Fabric(Arc<FabricInner>);

#[derive(Debug)]
struct FabricInner {
    network: MemoryNetwork,
    cluster: ClusterId,
    /// Founding voters named by the first node. All other nodes must name the same.
    voters: Mutex<Option<BTreeSet<NodeId>>>,
}

impl Default for FabricInner {
    fn default() -> Self {
        Self {
            network: MemoryNetwork::new(),
            cluster: ClusterId::from_random(random_bytes()),
            voters: Mutex::default(),
        }
    }
}

struct NamedFabric {
    cluster: String,
    runtime: runtime::Id,
    fabric: Weak<FabricInner>,
}

/// Fabrics in use. A fabric exists while a node uses it.
static NAMED: Mutex<Vec<NamedFabric>> = Mutex::new(Vec::new());

fn random_bytes() -> [u8; 16] {
    let high = u128::from(entropy());
    let low = u128::from(entropy());
    (high << 64 | low).to_le_bytes()
}

impl Fabric {
    /// Creates a network without nodes.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the network of `cluster` on the calling runtime, and creates it if there is none.
    pub(crate) fn named(cluster: &str) -> Self {
        let runtime = runtime::Handle::current().id();
        let mut named = lock(&NAMED);
        named.retain(|entry| entry.fabric.strong_count() > 0);
        let found = named
            .iter()
            .filter(|entry| entry.cluster == cluster && entry.runtime == runtime);
        if let Some(fabric) = found.into_iter().find_map(|entry| entry.fabric.upgrade()) {
            return Self(fabric);
        }
        let fabric = Self::new();
        named.push(NamedFabric {
            cluster: cluster.to_owned(),
            runtime,
            fabric: Arc::downgrade(&fabric.0),
        });
        fabric
    }

    /// Links between the nodes, which tests can cut and heal.
    #[must_use]
    pub fn network(&self) -> &MemoryNetwork {
        &self.0.network
    }

    /// Adds a node. A founder must name the same founders as the others. The instance id comes from the data
    /// directory; without one it is new at every start.
    pub(crate) fn join(
        &self,
        (node, cluster_name): (NodeId, &str),
        disk: Option<&NodeDir>,
        voters: Option<&BTreeSet<NodeId>>,
        router: Router,
    ) -> Result<Transport, StartError> {
        let mut founders = lock(&self.0.voters);
        let differ = founders
            .as_ref()
            .zip(voters)
            .filter(|(there, here)| there != here);
        if let Some((there, here)) = differ {
            return Err(StartError::DifferentVoters {
                node,
                here: here.iter().copied().collect(),
                there: there.iter().copied().collect(),
            });
        }
        let identity = LocalIdentity {
            cluster: self.0.cluster,
            node,
            instance: disk.map_or_else(|| InstanceId::from_random(random_bytes()), NodeDir::instance),
            boot_epoch: disk.map_or(BootEpoch(1), NodeDir::boot_epoch),
        };
        let transport = self
            .0
            .network
            .join(identity, router)
            .map_err(|error| match error {
                MemoryNetworkError::DuplicateNode(node) => StartError::DuplicateNode {
                    node,
                    cluster: cluster_name.to_owned(),
                },
                other => StartError::Core {
                    cause: other.to_string(),
                },
            })?;
        if let Some(voters) = voters {
            *founders = Some(voters.clone());
        }
        Ok(transport)
    }
}

/// Address of a node on a fabric. The membership requires one, but no connection uses it.
pub(crate) fn fabric_addr(node: NodeId) -> PeerAddr {
    let mut text = String::from("fabric-node-");
    text.push_str(&node.to_string());
    text.push_str(":0");
    // Letters, digits and hyphens are always a valid host name.
    text.parse()
        .unwrap_or_else(|_| std::net::SocketAddr::from(([127, 0, 0, 1], 0)).into())
}
