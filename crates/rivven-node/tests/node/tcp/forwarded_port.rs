//! A client and the commands, which reach three nodes through a single forwarded port.
//!
//! A client tries the advertised address of a node before it asks for a relay, and on loopback that would always
//! succeed. So each node advertises an address at which nothing answers. The nodes still reach one another, at the
//! addresses in `raft.peers`, which a client never learns.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use anyhow::{Context as _, ensure};
use cluster_rig::Rig;
use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use rivven_admin::{AdminOptions, AdminService, AdminToken};
use rivven_cluster::{
    Carrier, Client, ClientConfig, Cluster, ClusterConfig, Consistency, NodeId, PeerAddr, Profile, TopicSpec,
    raft::features::RIVVEN_LEVEL,
};
use rivven_consumer::{Consumer, ConsumerOptions};
use rivven_log::{Log, LogClient, LogOptions, PartitionLog, SegmentStore};
use rivven_state::prelude::*;
use rivven_transport::identity::dns_name;
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional},
    net::{TcpListener, TcpSocket, TcpStream},
    task::JoinSet,
    time::timeout,
};

use crate::support::{LIMIT, prints, program, until};

#[tokio::test(flavor = "multi_thread")]
async fn keys_states_records_and_groups_work_through_one_port_that_leads_to_a_follower() {
    let rig = Rig::new(3);
    let dir = rig.path();
    let mut nodes = Vec::new();
    for node in rig.founders() {
        nodes.push(Box::pin(HiddenNode::start(dir, rig.config(node))).await);
    }
    create_topic(&nodes).await;
    let leader = until("a node leads", async || {
        nodes[0].cluster.status().controller.context("no leader")
    })
    .await;
    let entry = nodes.iter().find(|node| node.cluster.node_id() != leader);
    let entry = entry.unwrap();
    let mut forwarder = Forwarder::start(rig.quic(entry.cluster.node_id())).await;

    let mut config = ClientConfig::new(dir.join("certs/client-app"), [PeerAddr::from(forwarder.address)]);
    config.carrier = Carrier::Tcp;
    config.connect_timeout = LIMIT;
    let client = Client::connect(config).await.unwrap();
    assert_eq!(client.carrier(), Carrier::Tcp);
    use_keys_and_state(&client).await;
    let logs = LogClient::from(&client).with_timeout(LIMIT);
    let partitions = logs.partitions("orders").await.unwrap();
    let mut leaders = BTreeSet::new();
    for log in &partitions {
        assert_eq!(log.append("pizza").await.unwrap(), 0);
        leaders.insert(client.leader_of("orders", log.partition()).await.unwrap().node);
    }
    assert!(leaders.len() > 1, "{leaders:?} leads all partitions");
    Box::pin(consume(&client)).await;

    leaders.insert(leader);
    leaders.remove(&entry.cluster.node_id());
    for node in leaders {
        assert!(forwarder.was_asked_for(node), "no connection to node {node}");
    }
    run_commands(dir, forwarder.address);

    forwarder.task.shutdown().await;
    assert_cut_off(&client, &partitions).await;
    client.shutdown().await;
    for node in &nodes {
        node.cluster.kill().await;
    }
}

/// Waits until all nodes can take replicas and run states, and creates the topic `orders` of three partitions.
async fn create_topic(nodes: &[HiddenNode]) {
    for node in nodes {
        node.cluster.wait_ready(LIMIT).await.unwrap();
        until("the level is finalised", async || {
            ensure!(node.cluster.has_feature_level(RIVVEN_LEVEL).await);
            Ok(())
        })
        .await;
    }
    let topics = nodes[0].cluster.partitions();
    until("all nodes are active", async || {
        let map = topics.assignments();
        let active = map.nodes().filter(|node| node.status.as_str() == "active");
        ensure!(active.count() == nodes.len());
        Ok(())
    })
    .await;
    let spec = TopicSpec::new(3).replication_factor(3);
    topics.create_topic("orders", spec).await.unwrap();
}

async fn use_keys_and_state(client: &Client) {
    let kv = client.kv().with_timeout(LIMIT);
    kv.put("greeting", "hello").await.unwrap();
    let entry = kv.get("greeting", Consistency::Linearizable).await.unwrap();
    assert_eq!(entry.unwrap().value, "hello");

    let visits = client.state::<Counter>("visits").unwrap().with_timeout(LIMIT);
    assert_eq!(visits.propose(2).await.unwrap().answer, 2);
    assert_eq!(visits.query(Linearizable, ()).await.unwrap(), 2);
}

/// Reads the record of each partition in the group `billing`, and commits.
async fn consume(client: &Client) {
    let joined = Consumer::join(client, "billing", ["orders"], ConsumerOptions::default());
    let mut consumer = joined.await.unwrap();
    let mut partitions = BTreeSet::new();
    for _ in 0..3 {
        let message = timeout(LIMIT, consumer.next()).await.unwrap().unwrap();
        assert_eq!(message.record.value, "pizza");
        partitions.insert(message.partition);
    }
    assert_eq!(partitions, BTreeSet::from([0, 1, 2]));
    consumer.commit().await.unwrap();
    consumer.close().await.unwrap();
}

/// Continues the work of the client with the commands.
fn run_commands(dir: &Path, server: SocketAddr) {
    prints(program("cert issue --ca certs --operator me".split(' ')).current_dir(dir));
    let input = dir.join("input");
    fs::write(&input, "pasta\n").unwrap();
    let run = |words: &str| {
        let line = format!("{words} --server {server} --carrier tcp --tls-dir certs/operator-me");
        let mut command = program(line.split(' '));
        prints(command.current_dir(dir).stdin(File::open(&input).unwrap()))
    };
    assert_eq!(run("kv get greeting --timeout 30s"), "hello");
    assert_eq!(run("state propose visits 3"), "5\n");
    assert_eq!(run("state query visits"), "5\n");
    for partition in 0..3 {
        run(&format!("produce orders -p {partition} --timeout 30s"));
    }
    // The group has committed the earlier records.
    assert_eq!(
        run("consume orders --group billing --exit --timeout 30s"),
        "pasta\n".repeat(3)
    );
}

/// Checks that the client reaches neither the Raft leader nor the leader of any partition.
async fn assert_cut_off(client: &Client, partitions: &[PartitionLog]) {
    let wait = Duration::from_millis(500);
    let kv = client.kv();
    let key = timeout(wait, kv.get("greeting", Consistency::Linearizable)).await;
    assert!(
        !matches!(key, Ok(Ok(_))),
        "the client has another way to the keys"
    );
    let calls = partitions.iter().map(|log| timeout(wait, log.offsets()));
    for offsets in join_all(calls).await {
        assert!(
            !matches!(offsets, Ok(Ok(_))),
            "the client has another way to a partition"
        );
    }
}

#[derive(Serialize, Deserialize)]
struct Counter(u64);

impl State for Counter {
    type Command = u64;
    type Answer = u64;
    type Query = ();
    type Reply = u64;
    const SERVES_JSON: bool = true;

    fn apply(&mut self, add: u64) -> u64 {
        self.0 += add;
        self.0
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}

/// Node with records, groups and a state, which does not answer at its advertised address. It runs in this process,
/// because the program `rivven-node` has no states.
struct HiddenNode {
    cluster: Cluster,
    _admin: AdminService,
    /// Sockets that keep other tests from taking the advertised address.
    _advertised: (TcpSocket, UdpSocket),
}

impl HiddenNode {
    async fn start(dir: &Path, mut config: ClusterConfig) -> Self {
        let (tcp, udp) = (0..100).find_map(|_| reserve_port().ok()).unwrap();
        config.advertise_address = Some(udp.local_addr().unwrap().into());
        // A busy machine would not renew the short leases of the local profile in time.
        config.profile = Profile::Lan;
        let store = SegmentStore::open(dir.join(format!("records-{}", config.node_id))).unwrap();
        let log = Log::open(store, LogOptions::default()).unwrap();
        let builder = Cluster::builder(config).data_plane(log);
        let cluster = builder.state("visits", Counter(0)).start().await.unwrap();
        rivven_group::serve(&cluster).unwrap();
        let options = AdminOptions {
            token: AdminToken::from_random([7; 32]),
            host_names: Vec::new(),
            metrics: None,
        };
        let admin = AdminService::new(cluster.clone(), options).with_remote_operators();
        Self {
            cluster,
            _admin: admin,
            _advertised: (tcp, udp),
        }
    }
}

/// Binds one port for TCP and UDP, without listening. Fails if the chosen port is in use for UDP.
fn reserve_port() -> io::Result<(TcpSocket, UdpSocket)> {
    let tcp = TcpSocket::new_v4()?;
    tcp.bind((Ipv4Addr::LOCALHOST, 0).into())?;
    let udp = UdpSocket::bind(tcp.local_addr()?)?;
    Ok((tcp, udp))
}

/// TCP port that leads to one node, as `ssh -L` opens it.
struct Forwarder {
    address: SocketAddr,
    /// First bytes of all connections. Each begins with a TLS `ClientHello`, which names the wanted node in plain text.
    hellos: Arc<Mutex<String>>,
    /// Task that owns the port and all its connections.
    task: JoinSet<()>,
}

impl Forwarder {
    async fn start(to: SocketAddr) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let hellos = Arc::new(Mutex::new(String::new()));
        let mut task = JoinSet::new();
        task.spawn(forward_all(listener, to, Arc::clone(&hellos)));
        Self {
            address,
            hellos,
            task,
        }
    }

    fn was_asked_for(&self, node: NodeId) -> bool {
        self.hellos.lock().unwrap().contains(&dns_name(node))
    }
}

async fn forward_all(listener: TcpListener, to: SocketAddr, hellos: Arc<Mutex<String>>) {
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            accepted = listener.accept() => {
                let (client, _) = accepted.unwrap();
                connections.push(forward(client, to, Arc::clone(&hellos)));
            }
            Some(_) = connections.next() => {}
        }
    }
}

async fn forward(mut client: TcpStream, to: SocketAddr, hellos: Arc<Mutex<String>>) -> io::Result<()> {
    let mut node = TcpStream::connect(to).await?;
    client.set_nodelay(true)?;
    node.set_nodelay(true)?;
    let mut hello = Vec::<u8>::with_capacity(16 << 10);
    client.read_buf(&mut hello).await?;
    hellos.lock().unwrap().push_str(&String::from_utf8_lossy(&hello));
    node.write_all(&hello).await?;
    copy_bidirectional(&mut client, &mut node).await?;
    Ok(())
}
