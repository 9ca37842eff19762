//! Coordination for distributed systems: leader election, membership, partition assignment.
//!
//! A [`Cluster`] is one node. From a [`ClusterConfig`] it finds its peers over QUIC with mutual TLS, replicates a
//! key-value map and the partition assignments with Raft, and detects failed members with SWIM.
//!
//! | Task | Start with | Example |
//! |---|---|---|
//! | Run a node | [`Cluster::start`], [`ClusterConfig`], [`ClusterStatus`] | `embed` |
//! | Store data in partitions, with a leader for each | [`DataPlane`], [`Lead`], [`Follow`] | `broker` |
//! | Create topics, find and watch leaders | [`PartitionManager`], [`TopicSpec`], [settings](PartitionManager#settings) | `embed` |
//! | Use a cluster from another program | [`Client`] | `embed` |
//! | Share keys | [`Kv`], [`KvTxn`], [`KvWatch`] | `counter` |
//! | Run a job on one node only | [`Cluster::singleton`] | `singleton` |
//! | Take turns, or elect one of several programs | [`Lock`], [`Election`] | `lock` |
//! | Call other nodes, and send them bulk data | [`Cluster::router`], [`Cluster::call`], [`Cluster::send_stream`] | `calls` |
//! | Judge the health of the whole cluster | [`Cluster::health`], [`ProblemKind`] | |
//! | Follow members, add and remove them | [`Members`], [`Cluster::membership`] | |
//! | Stop a node without an interruption | [`Cluster::drain`], [`Cluster::shutdown`] | |
//! | Replicate a state machine of your own | [`RaftNode`], [`StateMachine`] | `state_machine` |
//! | Detect failures without consensus | [`SwimNode`] | `membership` |
//! | Distribute keys without messages | [`HashRing`] | `ring` |
//! | Back up, recover a lost quorum | [`Cluster::backup`], [`offline`] | |
//! | Test with several nodes in one process | [`ClusterConfig::dev_cluster`] | all |
//!
//! The examples are in the repository: `cargo run --example singleton`.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use std::time::Duration;
//! use rivven_cluster::{Cluster, ClusterConfig, Consistency, TopicSpec};
//!
//! # let dir = tempfile::tempdir()?;
//! // A cluster of one node, with certificates made in code.
//! let config = ClusterConfig::dev_cluster(dir.path(), 1)?.remove(0);
//! let cluster = Cluster::start(config).await?;
//! cluster.wait_ready(Duration::from_secs(10)).await?;
//!
//! let revision = cluster.kv().put("greeting", "hello").await?;
//! let entry = cluster.kv().get("greeting", Consistency::Linearizable).await?.ok_or("lost")?;
//! assert_eq!((entry.value, entry.mod_revision), ("hello".into(), revision));
//!
//! cluster.partitions().create_topic("orders", TopicSpec::new(12)).await?;
//! let leader = cluster.partitions().leader("orders", 0)?;
//! assert_eq!(leader.node, cluster.node_id());
//! cluster.shutdown().await;
//! # Ok(())
//! # }
//! ```
#![cfg_attr(doctest, doc = include_str!("../README.md"))]

mod api;
mod cluster;
mod data_plane;
mod node;
pub mod offline;
#[doc(hidden)]
pub mod simulation;

pub use api::{backup::BackupError, features::FeatureError};
pub use cluster::{Cluster, NotReady, WeakCluster};
pub use data_plane::{DataPlane, MetadataOnly};

pub use rivven_cluster_access::{
    ApiTokenError, CertificateState, Certificates, IssuerKey, JoinTokenError, MemberTrust, PresentedToken,
    RevokeError, TrustChange,
};
pub use rivven_cluster_client::{
    API_TOKEN_LIFE, ApiToken, ApiTokenRefusal, Client, ClientConfig, ClientError, Election, ElectionGuard,
    ElectionLeader, ElectionWatch, Kv, KvCommitted, KvListing, KvWatch, KvWritten, Lapsed, LeaderError,
    LeaderWatch, Lock, LockError, LockGuard, LockLost, MAX_API_TOKENS, MAX_LOCK_NAME_BYTES, PartitionLeader,
    ReadError, Revocation, Revoke, RevokeRefusal, Swap, TopicLeaders, WriteError, clock::unix_ms,
};
pub use rivven_cluster_config::{
    AdminSection, AnonymousAccess, ApiAccessSection, AuditSection, AuditTarget, BackupSection, ClusterConfig,
    ConfigError, ConfigErrorKind, Found, FoundingSection, GossipSection, IssuerSection, MAX_CONFIG_BYTES,
    PartitioningSection, Profile, RaftSection, Renewal, TlsSection,
};
pub use rivven_cluster_controller::{
    AssignmentUpdate, AssignmentWatch, DrainBlocker, DrainStatus, Duties, Duty, Extent, Failure,
    FailureCause, Fence, Follow, LEADER_LEASE, Lead, PartitionManager, RebalanceAction, Release, Replica,
    ReportError, ShutdownReport, Singleton, SingletonRun, TopicChange,
};
pub use rivven_cluster_health::{
    ClusterHealth, ClusterWatch, Diagnosis, FailureLimit, FailureTolerance, HealthFinding, HealthProblem,
    Measurements, NodeHealth, PartitionCounts, PartitionHealth,
};
pub use rivven_cluster_runtime::{
    AuditEntry, AuditLog, AuditOutcome, BackupStatus, Check, ClientUse, ClusterStatus, HealthState, Member,
    Members, MembershipError, Phase, Problem, ProblemKind, Resources, RotateError, SavedBackup, StartError,
    TotalUse, TransferError,
};
pub use rivven_hashring::{HashRing, RingError, RingReader};
pub use rivven_partition::{
    Changes, Compacted, Effective, Imbalance, KEYS as SETTING_KEYS, Key as SettingKey, LeaderEpoch, Node,
    NodeStatus, Partition, PartitionEpoch, PartitionError, PartitionMap, Plan, PlanOptions, PlanSummary,
    Position, Rebalance, RebalanceStatus, Settings, Start, Topic, TopicId, TopicName, TopicRef, TopicSpec,
    UncleanElection, ZoneRule,
};
pub use rivven_raft::{
    CompareTarget, Comparison, Consistency, DEFAULT_PRIORITY, Fabric, FeatureLevels, FeatureView,
    FinalizeError, KeyRange, KvCommand, KvCompare, KvEntry, KvEvent, KvLease, KvOp, KvOpResult, KvReadError,
    KvResponse, KvStore, KvTxn, KvUpdate, KvWatchError, LeaseId, Lifetime, MAX_KEY_BYTES, MAX_VALUE_BYTES,
    MemberChange, MemberChanged, MemberError, MemberInfo, MemberOptions, MemberRefusal, MemberRole,
    MemberStanding, MemberStep, MembershipEvent, MembershipEventKind, MembershipPlan, MembershipView,
    Outcome, QuorumState, RaftConfig, RaftNode, RaftStatus, Read, Refusal, Replace, Role, SessionId,
    StateMachine, StepBlocker, WatchFrom,
};
pub use rivven_swim::{MemberEvent, MemberEvents, SwimConfig, SwimNode};
pub use rivven_transport::{TraceContext, identity, join};
pub use rivven_types::{BootEpoch, ClusterId, InstanceId, NodeId, PeerAddr};

#[expect(deprecated, reason = "programs may use the former names")]
pub use rivven_partition::{Goal, Spread};
#[expect(deprecated, reason = "programs may use the former name")]
pub use rivven_raft::MemberHold;
/// The layers, for everything that is not exported above.
pub use {
    rivven_disk as disk, rivven_hashring as hashring, rivven_partition as partition, rivven_raft as raft,
    rivven_swim as swim, rivven_transport as transport,
};
