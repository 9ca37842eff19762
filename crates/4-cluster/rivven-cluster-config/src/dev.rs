//! Configurations of nodes on one machine, for tests and first tries.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    path::{Path, PathBuf},
    process,
    sync::atomic::{AtomicU16, Ordering},
};

use rivven_cluster_client::client::dev::PortsFile;
use rivven_transport::identity::{self, Label, SanTemplate, Subject};
use rivven_types::NodeId;

use super::{ClusterConfig, Profile};

/// First port for tests, and their number. Outside the range from which the system assigns ports, so that a port stays
/// free while its node is down.
const PORTS: (u16, u16) = (10_000, 10_000);

impl ClusterConfig {
    /// Configuration of a one-node cluster on loopback with its data in `dir` and with free ports.
    ///
    /// Certificates are expected in `dir/tls`.
    #[must_use]
    pub fn dev(dir: impl Into<PathBuf>) -> Self {
        let mut config = Self::new(1);
        config.bind_address = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 0);
        config.data_dir = Some(dir.into());
        config.profile = Profile::Local;
        config.gossip.bind_port = 0;
        config.partitioning.replication_factor = 1;
        config
    }

    /// Configurations of a cluster on loopback with the nodes 1 to `nodes`, for tests and first tries. Start all of
    /// them, in this process or in several.
    ///
    /// Creates certificates in `dir/certs`, also for a [client](rivven_cluster_client::ClientConfig::dev), and chooses
    /// free ports. Data is stored in `dir/data-1` and so on. For the same `dir` it returns the same configurations
    /// again, also in another process.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    /// use rivven_cluster::{Cluster, ClusterConfig};
    ///
    /// let dir = tempfile::tempdir()?;
    /// let mut nodes = Vec::new();
    /// for config in ClusterConfig::dev_cluster(dir.path(), 3)? {
    ///     nodes.push(Cluster::start(config).await?);
    /// }
    /// for node in &nodes {
    ///     node.wait_ready(Duration::from_secs(30)).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `dir` cannot be written, or has a cluster with another number of nodes.
    pub fn dev_cluster(dir: impl AsRef<Path>, nodes: u64) -> io::Result<Vec<Self>> {
        let dir = dir.as_ref();
        crate::check_expanded(dir).map_err(|help| io::Error::new(io::ErrorKind::InvalidInput, help))?;
        let ids: Vec<NodeId> = (1..=nodes).collect();
        let ports = PortsFile::of(dir);
        if !ports.exists() {
            create(dir, &ids)?;
        }
        let (quic, gossip) = ports.addresses()?;
        if quic.len() != ids.len() {
            let message = "the directory has a cluster with another number of nodes; use another one";
            return Err(io::Error::other(message));
        }
        let peers = |addrs: &[SocketAddr]| addrs.iter().map(|addr| (*addr).into()).collect();
        let configs = ids.iter().zip(&quic).zip(&gossip).map(|((id, addr), port)| {
            let mut config = Self::dev(dir.join(format!("data-{id}")));
            config.node_id = *id;
            config.tls_dir = Some(dir.join(format!("certs/node-{id}")));
            config.bind_address = *addr;
            config.tcp_clients = Some(true);
            config.raft.peers = peers(&quic);
            config.gossip.bind_port = port.port();
            config.gossip.known_peers = peers(&gossip);
            config.partitioning.replication_factor = u32::try_from(nodes.min(3)).unwrap_or(3);
            config
        });
        Ok(configs.collect())
    }
}

/// Creates certificates for the nodes and a client, and chooses the ports.
fn create(dir: &Path, ids: &[NodeId]) -> io::Result<()> {
    let certs = dir.join("certs");
    identity::write_cluster(&certs, ids).map_err(io::Error::other)?;
    let client = Subject::Client(Label::new("app").map_err(io::Error::other)?);
    identity::issue_to(&certs, &client, &SanTemplate::default()).map_err(io::Error::other)?;
    PortsFile::of(dir).write(&free_ports(2 * ids.len()))
}

/// Free ports of loopback, each returned only once by this process.
fn free_ports(count: usize) -> Vec<u16> {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let (first, number) = PORTS;
    // Processes start at different ports, because a port that another one has chosen may not be in use yet.
    let offset = process::id().wrapping_mul(101) % u32::from(number);
    let candidates = std::iter::repeat_with(|| {
        let step = u32::from(NEXT.fetch_add(1, Ordering::Relaxed));
        let at = u16::try_from((offset + step) % u32::from(number));
        first + at.unwrap_or_default()
    });
    let is_free = |port: &u16| {
        let addr = (Ipv4Addr::LOCALHOST, *port);
        UdpSocket::bind(addr).is_ok() && TcpListener::bind(addr).is_ok()
    };
    candidates.filter(is_free).take(count).collect()
}
