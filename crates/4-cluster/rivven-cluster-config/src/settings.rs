//! [`ClusterConfig`]: every setting of a node, with its default.

pub(super) mod anonymous;
pub(super) mod audit;
pub(super) mod backup;
pub(super) mod founding;
pub(super) mod records;

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
};

use rivven_partition::NORMAL_WEIGHT;
use rivven_raft::membership::{DEFAULT_PRIORITY, MemberRole, Replace};
use rivven_transport::{Provider, identity::SanTemplate};
use rivven_types::{NodeId, PeerAddr};

use crate::{
    AnonymousAccess, AuditSection, BackupSection, RecordsSection, error::origin::Origins, yaml::value::Choice,
};

pub use audit::{AuditConfig, AuditOutput};
pub use founding::Rule;

/// Default QUIC port.
const DEFAULT_PORT: u16 = 9093;

/// Default gossip port.
const DEFAULT_GOSSIP_PORT: u16 = 7946;

/// Settings of a node.
///
/// A field that is `None` is derived from others; [`Self::effective`] shows the result. Fields can be set directly;
/// [`Self::set`] and [`Self::apply_env`] also record the source of a value, so that errors point at it.
///
/// ```
/// use rivven_cluster::ClusterConfig;
/// let mut config = ClusterConfig::from_yaml_str("cluster: { node_id: 1 }", "node1.yaml")?;
/// config.apply_env([("RIVVEN_CLUSTER__RAFT__ELECTION_TIMEOUT_MIN_MS", "200")])?;
/// config.validate()?;
/// assert_eq!(config.effective().raft.election_timeout_max_ms, Some(400));
/// # Ok::<(), rivven_cluster::configuration::ConfigError>(())
/// ```
#[derive(Clone, Debug, PartialEq)]
pub struct ClusterConfig {
    /// Id of this node: unique in the cluster, 1 or higher, and equal to the id in its certificate.
    ///
    /// Never reuse an id with an empty disk. No default; 0 means "not given" and is refused. Files, variables and
    /// [`Self::set`] also accept `from-hostname`: the host name then ends in a hyphen and a number counted from 0, so
    /// that the pods `rivven-0` and `rivven-1` of a StatefulSet are nodes 1 and 2.
    pub node_id: NodeId,
    /// UDP address that QUIC listens on. Default `0.0.0.0:9093`. Port 0 picks any free port, for tests.
    pub bind_address: SocketAddr,
    /// Address that peers dial, if it differs from `bind_address`: behind NAT or in a container.
    ///
    /// Default: `bind_address` if it is specific, else the source address that peers observe.
    pub advertise_address: Option<PeerAddr>,
    /// Directory for everything the node stores. Default `./rivven-data/<node_id>`. One process at a time.
    pub data_dir: Option<PathBuf>,
    /// Directory with `ca.pem`, `node.pem`, `node.key`, and optionally the initial `gossip.key` of the cluster. Default
    /// `<data_dir>/tls`.
    pub tls_dir: Option<PathBuf>,
    /// Cryptography provider: `rust-crypto`, the default, or `ring` or `aws-lc-rs` in a program built with the feature
    /// `crypto-ring` or `crypto-aws-lc-rs`. Nodes with different providers interoperate.
    pub tls_provider: String,
    /// Renewal and issuing of certificates.
    pub tls: TlsSection,
    /// Failure domain of this node; the replicas of a partition are spread across zones. Default: none, as with
    /// an empty name.
    pub zone: Option<String>,
    /// Role when joining a running cluster: `auto`, the default, becomes a voter if one is needed and a learner
    /// otherwise; `voter` becomes a voter even beyond `raft.voter_target`; `observer` never votes.
    pub role: MemberRole,
    /// Share of partitions and leaderships that this node takes, in percent of a normal node. Default 100, from 0 to
    /// 10,000.
    ///
    /// Applies to new topics and to the next rebalance; 0 drains the node over time. A weight that an operator sets on
    /// the running cluster takes precedence.
    pub weight: u16,
    /// Application addresses by name, as clients reach them. At most 16; default none.
    ///
    /// Registered with the node, so that a client that knows the leader of a partition can connect to it. The cluster
    /// itself never dials them.
    pub endpoints: BTreeMap<String, PeerAddr>,
    /// Preset for the timeouts that are not given. Default [`Profile::Lan`].
    pub profile: Profile,
    /// Log filter of `rivven-node`, such as `info,rivven_raft=debug`; its environment variable `RIVVEN_LOG` takes
    /// precedence. Default `info,openraft=error`. Reloaded on SIGHUP. The library alone writes no log.
    pub log: Option<String>,
    /// Maximum number of connections of clients and operators. One certificate may have three quarters of them.
    /// Default: 8,000.
    pub max_client_connections: Option<u64>,
    /// Whether clients and operators can also connect over TLS and TCP, at the port of `bind_address`. Default `false`.
    /// Set it on all nodes.
    pub tcp_clients: Option<bool>,
    /// Memory that the node plans with, in MiB, unless the system has a lower limit. Set it in a container that hides its
    /// limit, and in a program that needs memory beside the node. Default: the limit of the process.
    pub memory_limit_mib: Option<u64>,
    /// Raft consensus.
    pub raft: RaftSection,
    /// Gossip membership.
    pub gossip: GossipSection,
    /// Partition placement.
    pub partitioning: PartitioningSection,
    /// Records and consumer groups of `rivven-node`.
    pub records: RecordsSection,
    /// Scheduled backups.
    pub backup: BackupSection,
    /// Audit log.
    pub audit: AuditSection,
    /// HTTP interface of `rivven-node`; the library alone opens none.
    pub admin: AdminSection,
    /// Host name without an ordinal, set when `node_id` is `from-hostname`.
    pub(super) bad_hostname: Option<String>,
    pub(super) origins: Origins,
}

impl ClusterConfig {
    /// Creates the default configuration of node `node_id`.
    #[must_use]
    pub fn new(node_id: NodeId) -> Self {
        Self {
            node_id,
            bind_address: SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), DEFAULT_PORT),
            advertise_address: None,
            data_dir: None,
            tls_dir: None,
            tls_provider: Provider::default().name().to_owned(),
            tls: TlsSection::default(),
            zone: None,
            role: MemberRole::Auto,
            weight: NORMAL_WEIGHT,
            endpoints: BTreeMap::new(),
            profile: Profile::default(),
            log: None,
            max_client_connections: None,
            tcp_clients: None,
            memory_limit_mib: None,
            raft: RaftSection::default(),
            gossip: GossipSection::default(),
            partitioning: PartitioningSection::default(),
            records: RecordsSection::default(),
            backup: BackupSection::default(),
            audit: AuditSection::default(),
            admin: AdminSection::default(),
            bad_hostname: None,
            origins: Origins::default(),
        }
    }
}

/// Renewal of the node's certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Renewal {
    /// The node requests a new certificate from an issuer after two thirds of its certificate's lifetime. With an
    /// expired certificate it still starts, for up to a year after expiry, but can only renew it.
    #[default]
    Automatic,
    /// An operator replaces the files; a node with an expired certificate does not start.
    Manual,
}

impl Choice for Renewal {
    const ALL: &'static [(&'static str, Self)] = &[("automatic", Self::Automatic), ("manual", Self::Manual)];
}

/// Certificate settings.
#[derive(Clone, Debug, PartialEq)]
pub struct TlsSection {
    /// Template of the URI in the subject alternative name, with `{cluster}`, `{role}` and `{id}` as whole segments.
    /// Default `rivven://{cluster}/{role}/{id}`; with SPIFFE, for instance,
    /// `spiffe://example.org/rivven/{cluster}/{role}/{id}`.
    ///
    /// Must be the same on all nodes: a certificate with another template identifies no node. To change it, create a
    /// new certificate for every node and restart them all with it.
    pub name_template: String,
    /// Renewal of this node's certificate. Default [`Renewal::Automatic`].
    pub renewal: Renewal,
    /// Time in days after the expiry of a member's certificate in which this node still
    /// renews it, or has it renewed. Default 365, from 0 to 3,650.
    ///
    /// A cluster that was stopped for longer than its certificates last can form again within this time. 0 refuses
    /// every expired certificate. Equal on all nodes.
    pub expired_grace_days: Option<u64>,
    /// Settings that make this node an issuer of certificates.
    pub issuer: IssuerSection,
}

impl Default for TlsSection {
    fn default() -> Self {
        Self {
            name_template: SanTemplate::default().to_string(),
            renewal: Renewal::default(),
            expired_grace_days: None,
            issuer: IssuerSection::default(),
        }
    }
}

/// Settings of an issuer: a node that renews the certificates of members and lets nodes join with a token.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct IssuerSection {
    /// Private key of the certificate authority, `ca.key` from `cert init`, mode 600. Default: none; the node is no
    /// issuer.
    ///
    /// Anyone who can read this key can impersonate any node: give it to one or two nodes, not to all.
    pub ca_key: Option<PathBuf>,
    /// Lifetime in days of issued certificates, 1 to 365. Default 30. Only with `ca_key`.
    ///
    /// Certificates are renewed after two thirds of their lifetime: the last third is the longest tolerable outage of
    /// all issuers.
    pub certificate_life_days: Option<u64>,
}

/// Raft settings: peers, voters, priorities and timeouts.
#[derive(Clone, Debug, PartialEq)]
pub struct RaftSection {
    /// Addresses of the other founders; this node's own address is ignored. Default: none, which makes this node the
    /// only founder.
    ///
    /// Every founder must list the same set, one address each, unless [`Self::founders`] names the founders.
    /// A node with an empty disk that reaches an existing cluster asks to join it instead. Once the cluster exists,
    /// these are only addresses to contact.
    pub peers: Vec<PeerAddr>,
    /// Number of founders: the nodes with ids from 1 to this number found the cluster together, once all of them have
    /// accepted; every other node joins. From 1 to 15, the same on every node.
    ///
    /// Entries of `peers` are then only addresses to contact, and one name may resolve to several nodes. Default: none;
    /// the founders are this node and the nodes in `peers`, one address each.
    pub founders: Option<u32>,
    /// Target number of voters. Default 5; 1 to 9.
    ///
    /// Caught-up learners are promoted to voters up to the target, spread across zones, keeping the number odd; the
    /// rest remain learners. More voters survive more failures, but every write waits for more disks. The leader's
    /// setting applies.
    pub voter_target: Option<u32>,
    /// Time in ms that a voter may be silent before a learner replaces it. Default 600,000, 10 min.
    ///
    /// A value shorter than a restart replaces voters needlessly. The leader's setting applies.
    pub voter_replace_after_ms: Option<u64>,
    /// Priority of this node as Raft leader, and so as controller. Default 100, from 0 to 1,000.
    ///
    /// A leader transfers leadership to a voter of higher priority that has been alive for `priority_hold_ms`. A node
    /// of priority 0 leads only while no other node can.
    pub priority: u16,
    /// Time in ms that a voter of higher priority must have been alive without interruption before it receives
    /// leadership. Default 30,000; from 1,000 to 3,600,000, an hour.
    ///
    /// Doubles for each interruption during the last hour, so that a flapping node does not take leadership each time
    /// it returns. The leader's setting applies.
    pub priority_hold_ms: Option<u64>,
    /// Handling of a member that returns with an empty disk: `refuse`, the default, or `auto`.
    ///
    /// `refuse` rejects it until an operator confirms that the disk is lost. With `auto` the Raft leader removes the
    /// old data directory from the membership and lets the node learn and vote again, once that directory has been
    /// silent for a while and as long as all other voters answer. Meant for nodes whose disks are replaced with their
    /// machines; leave it off where a second process might be started with the same id by mistake. The leader's setting
    /// applies.
    pub replace: Replace,
    /// Minimum election timeout in ms: the time from the last message of the Raft leader to an election.
    ///
    /// Default from the profile. Below about ten times the disk's sync time, elections start needlessly.
    pub election_timeout_min_ms: Option<u64>,
    /// Maximum election timeout in ms. Default: twice the minimum. Must exceed the minimum.
    pub election_timeout_max_ms: Option<u64>,
    /// Interval in ms between heartbeats of the Raft leader. Default: by profile, or a third of a minimum election
    /// timeout that differs from that of the profile.
    ///
    /// Must be at most half of the minimum election timeout, or one lost packet causes an election.
    pub heartbeat_interval_ms: Option<u64>,
    /// Enables [`Consistency::Lease`](rivven_raft::Consistency::Lease) reads without a round trip to a quorum. Default
    /// `false`.
    ///
    /// Assumes that the clock rates of any two nodes differ by at most a tenth, and that clocks keep running while a
    /// process or its machine is paused: not true on machines that are suspended, or migrated while paused. If the
    /// assumption is broken, a lease read may miss writes. While enabled, the death of the Raft leader's process is
    /// detected by the election timeout alone. The leader relies only on voters that run with it, each for the
    /// lease of its own election timeout; without a quorum of them it asks a quorum.
    pub lease_reads: bool,
    /// Time in ms after which feature levels that every member supports are finalised automatically. Default: only by
    /// hand. At most 2,592,000,000, 30 days.
    ///
    /// Before finalisation any node can be downgraded to its earlier release, afterwards none can. A member that does
    /// not answer restarts the period. The leader's setting applies.
    pub auto_finalize_after_ms: Option<u64>,
    /// Maximum rate in bytes per second at which this node sends snapshots, to all nodes together. Default: no limit;
    /// 65,536 or more.
    ///
    /// Without a limit snapshots yield to other messages and use the remaining bandwidth. With a low one a lagging node
    /// may never catch up: the rate must exceed the rate at which the log is written, multiplied by the size of the
    /// state divided by 256 MiB if the state is larger than that. Applies on the Raft leader, so set it on every node.
    pub max_snapshot_rate: Option<u64>,
}

impl Default for RaftSection {
    fn default() -> Self {
        Self {
            peers: Vec::new(),
            founders: None,
            voter_target: None,
            voter_replace_after_ms: None,
            priority: DEFAULT_PRIORITY,
            priority_hold_ms: None,
            replace: Replace::Refuse,
            election_timeout_min_ms: None,
            election_timeout_max_ms: None,
            heartbeat_interval_ms: None,
            lease_reads: false,
            auto_finalize_after_ms: None,
            max_snapshot_rate: None,
        }
    }
}

/// Gossip settings: SWIM over encrypted UDP datagrams.
#[derive(Clone, Debug, PartialEq)]
pub struct GossipSection {
    /// UDP port of gossip. Default 7946. Port 0 picks any free port, for tests.
    pub bind_port: u16,
    /// IP address that gossip listens on. Default: the IP address of `cluster.bind_address`.
    pub bind_address: Option<IpAddr>,
    /// Address that members send gossip to. Default: the bind address if it is specific, else the source address that
    /// members observe.
    pub advertise_address: Option<PeerAddr>,
    /// Members to join through; one that answers is enough. Names are resolved again on every attempt. Default: the
    /// hosts of `raft.peers` at this node's `bind_port`.
    pub known_peers: Vec<PeerAddr>,
    /// SWIM protocol period in ms: the interval between probes. Default from the profile. Detecting a failure takes a
    /// few periods.
    pub protocol_period_ms: Option<u64>,
    /// Time in ms that a silent member stays suspect before it is declared dead. Default: five periods.
    pub suspect_timeout_ms: Option<u64>,
    /// Interval in hours at which the gossip encryption keys are rotated. Default 24; 1 to 8,760, a year.
    ///
    /// A stolen key can read and forge gossip until it is rotated. A rotation costs a few calls per member. The
    /// controller's setting applies.
    pub key_rotation_hours: u64,
}

/// Partition placement settings.
#[derive(Clone, Debug, PartialEq)]
pub struct PartitioningSection {
    /// Virtual nodes of each node on the hash ring. Default 128. All nodes must agree.
    ///
    /// The ring routes keys (`Cluster::ring`), and chooses between nodes with equal shares when
    /// partitions are placed. Partitions that exist stay where they are.
    pub virtual_nodes: u32,
    /// Replication factor of topics that specify none. Default 3.
    pub replication_factor: u32,
}

/// HTTP interface of `rivven-node`.
#[derive(Clone, Debug, PartialEq)]
pub struct AdminSection {
    /// Address of the interface. Default `127.0.0.1:9640`.
    pub address: SocketAddr,
    /// Address that serves health checks and metrics only, for a kubelet or a scraper. Default `127.0.0.1:9641`.
    pub health_address: SocketAddr,
    /// Allows `address` to be reachable from other machines without TLS. Anyone who can connect to it can then read the
    /// cluster, and change it with the token. Default `false`.
    pub insecure: bool,
    /// Permissions of requests without a token or certificate. Default [`AnonymousAccess::Metrics`].
    pub anonymous: AnonymousAccess,
}

impl Default for GossipSection {
    fn default() -> Self {
        Self {
            bind_port: DEFAULT_GOSSIP_PORT,
            bind_address: None,
            advertise_address: None,
            known_peers: Vec::new(),
            protocol_period_ms: None,
            suspect_timeout_ms: None,
            key_rotation_hours: 24,
        }
    }
}

impl Default for PartitioningSection {
    fn default() -> Self {
        Self {
            virtual_nodes: 128,
            replication_factor: 3,
        }
    }
}

impl Default for AdminSection {
    fn default() -> Self {
        Self {
            address: SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 9640),
            health_address: SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 9641),
            insecure: false,
            anonymous: AnonymousAccess::default(),
        }
    }
}

/// Network between the nodes; determines the timeouts that are not given.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Profile {
    /// One machine: election timeout 150–300 ms, probes every 200 ms.
    Local,
    /// One data centre: election timeout 500–1,000 ms, probes every second.
    ///
    /// The default, because cloud disks commonly stall for 200 ms, which must not cause an election.
    #[default]
    Lan,
    /// Several regions: election timeout 2–4 s, probes every two seconds.
    Wan,
}

impl Profile {
    /// Minimum election timeout and heartbeat interval, in ms.
    pub(super) const fn raft_ms(self) -> (u64, u64) {
        match self {
            Self::Local => (150, 50),
            Self::Lan => (500, 100),
            Self::Wan => (2_000, 400),
        }
    }

    /// Protocol period of gossip, in ms.
    pub(super) const fn period_ms(self) -> u64 {
        match self {
            Self::Local => 200,
            Self::Lan => 1_000,
            Self::Wan => 2_000,
        }
    }
}

impl Choice for Profile {
    const ALL: &'static [(&'static str, Self)] =
        &[("local", Self::Local), ("lan", Self::Lan), ("wan", Self::Wan)];
}
