//! Several nodes in one process on loopback, with real certificates, disks and sockets.

use std::{
    net::{SocketAddr, UdpSocket},
    path::{Path, PathBuf},
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use rivven_cluster::{
    Client, ClientConfig, Cluster, ClusterConfig, NodeId, Profile, StartError, TopicRef,
    identity::{self, Label, SanTemplate, Subject},
};
use tempfile::TempDir;

/// Maximum wait for any condition; typically a second or two.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Directories and addresses of the nodes 1 to `n`.
pub(crate) struct Nodes {
    dir: TempDir,
    /// Number of founders; the other nodes join.
    founders: usize,
    quic: Vec<SocketAddr>,
    gossip: Vec<SocketAddr>,
}

impl Nodes {
    pub(crate) fn new(count: u64) -> Self {
        Self::with_newcomers(count, 0)
    }

    /// Creates a test cluster with founders and joining nodes.
    pub(crate) fn with_newcomers(founders: u64, newcomers: u64) -> Self {
        let count = founders + newcomers;
        let dir = tempfile::tempdir().unwrap();
        let ids: Vec<NodeId> = (1..=count).collect();
        identity::write_cluster(&dir.path().join("certs"), &ids).unwrap();
        let ports = free_addrs(2 * ids.len());
        let (quic, gossip) = ports.split_at(ids.len());
        Self {
            dir,
            founders: usize::try_from(founders).unwrap(),
            quic: quic.to_vec(),
            gossip: gossip.to_vec(),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn tls_dir(&self, node: NodeId) -> PathBuf {
        self.path().join(format!("certs/node-{node}"))
    }

    pub(crate) fn quic(&self, node: NodeId) -> SocketAddr {
        self.quic[usize::try_from(node).unwrap() - 1]
    }

    pub(crate) fn gossip(&self, node: NodeId) -> SocketAddr {
        self.gossip[usize::try_from(node).unwrap() - 1]
    }

    pub(crate) fn config(&self, node: NodeId) -> ClusterConfig {
        let at = usize::try_from(node).unwrap() - 1;
        let mut config = ClusterConfig::new(node);
        config.profile = Profile::Local;
        // Several tests with up to six nodes share two cores: shorter timeouts would cause elections by CPU contention
        // alone.
        config.raft.election_timeout_min_ms = Some(300);
        // Not the default, so that a test notices where the setting is ignored.
        config.partitioning.virtual_nodes = 16;
        config.bind_address = self.quic[at];
        config.gossip.bind_port = self.gossip[at].port();
        config.data_dir = Some(self.path().join(format!("data-{node}")));
        config.tls_dir = Some(self.tls_dir(node));
        // The list contains every founder, including this node, like a list that an operator copies to all nodes.
        let founders = self.quic.iter().take(self.founders);
        config.raft.peers = founders.map(|addr| (*addr).into()).collect();
        let founders = self.gossip.iter().take(self.founders);
        config.gossip.known_peers = founders.map(|addr| (*addr).into()).collect();
        config
    }

    pub(crate) async fn start(&self, node: NodeId) -> Cluster {
        Cluster::start(self.config(node)).await.unwrap()
    }

    /// Connects a client that knows the original address of `node` only.
    pub(crate) async fn client(&self, node: NodeId) -> Client {
        let certs = self.path().join("certs");
        let tls_dir = certs.join("client-app");
        if !tls_dir.exists() {
            let app = Subject::Client(Label::new("app").unwrap());
            identity::issue_to(&certs, &app, &SanTemplate::default()).unwrap();
        }
        let config = ClientConfig::new(tls_dir, [self.quic(node).into()]);
        Client::connect(config).await.unwrap()
    }

    pub(crate) async fn start_all(&self) -> Vec<Cluster> {
        let mut nodes = Vec::new();
        for node in 1..=self.founders as u64 {
            nodes.push(self.start(node).await);
        }
        ready(&nodes).await;
        nodes
    }
}

/// Waits until every node is ready.
pub(crate) async fn ready(nodes: &[Cluster]) {
    for node in nodes {
        if let Err(error) = node.wait_ready(TIMEOUT).await {
            panic!("node {}: {error}\n{:?}", node.node_id(), node.status());
        }
    }
}

/// Waits until `holds` returns `true`; panics with `what` and the status of every node after the timeout.
pub(crate) async fn eventually(nodes: &[Cluster], what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while !holds() {
        if tokio::time::Instant::now() >= deadline {
            for node in nodes {
                eprintln!("{:?}\n{:?}", node.status(), node.members().list());
            }
            if let Some(map) = nodes.first().map(|node| node.partitions().assignments()) {
                map.nodes().for_each(|node| eprintln!("{node:?}"));
                for partition in map.topics().flat_map(|topic| topic.partitions()).take(12) {
                    let in_sync: Vec<_> = partition.in_sync().collect();
                    eprintln!(
                        "leader {:?}, {:?}, in sync {in_sync:?}",
                        partition.leader(),
                        partition.leader_epoch()
                    );
                }
            }
            panic!("not in time: {what}");
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Returns whether every node sees every other one alive.
pub(crate) fn all_alive(nodes: &[Cluster]) -> bool {
    let alive = |node: &Cluster| {
        node.members()
            .list()
            .iter()
            .filter(|m| m.state == "alive")
            .count()
    };
    nodes.iter().all(|node| alive(node) == nodes.len())
}

/// Message of the problem `code` that a node reports.
pub(crate) fn problem(node: &Cluster, code: &str) -> Option<String> {
    let problems = node.status().problems.into_iter();
    let mut found = problems.filter(|problem| problem.code == code);
    found.next().map(|problem| problem.message)
}

/// Leaders of the partitions of `topic` as seen by `node`, one entry per partition with a leader.
pub(crate) fn leaders(node: &Cluster, topic: &str) -> Vec<NodeId> {
    let map = node.partitions().assignments();
    let partitions = map.topic(topic).into_iter().flat_map(TopicRef::partitions);
    partitions.filter_map(|partition| partition.leader()).collect()
}

/// Free loopback addresses, each returned only once by this process.
///
/// Outside the range from which the system assigns ports, so that a port stays free while its node is down.
pub(crate) fn free_addrs(count: usize) -> Vec<SocketAddr> {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let offset = std::process::id().wrapping_mul(101);
    let candidates = std::iter::repeat_with(|| {
        let step = NEXT.fetch_add(1, Ordering::Relaxed);
        let port = 20_000 + offset.wrapping_add(step) % 12_000;
        SocketAddr::from(([127, 0, 0, 1], u16::try_from(port).unwrap()))
    });
    candidates
        .filter(|addr| UdpSocket::bind(addr).is_ok())
        .take(count)
        .collect()
}

/// Code and message of a start that must fail.
pub(crate) async fn refused(config: ClusterConfig) -> (&'static str, String) {
    match Cluster::start(config).await {
        Ok(node) => panic!("node {} started", node.node_id()),
        Err(error) => (StartError::code(&error), error.to_string()),
    }
}
