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

mod api_token_book;
mod api_token_uses;
mod api_token_watch;
mod api_tokens;
mod audit;
mod authorities;
mod authority_change;
mod backup;
mod catalogue;
mod certificate_book;
mod certificate_watch;
mod certificates;
#[cfg(test)]
mod chance;
mod client;
mod client_quotas;
mod client_use;
mod clock;
mod cluster;
mod cluster_health;
mod config;
mod contacts;
mod context;
mod controller;
mod damaged_file;
mod data_plane;
mod doctor;
mod drain;
mod duty;
mod error;
mod failure_detector;
mod features;
mod fitness;
mod founding;
mod gossip_keys;
mod health;
mod issued_tokens;
mod join_tokens;
mod joining;
mod kv;
mod liveness;
mod local_raft;
mod machine;
mod measurements;
mod member_watch;
mod members;
mod membership;
mod monitor;
mod node;
mod node_watch;
pub mod offline;
mod own_address;
mod partitions;
mod probe;
mod problems;
mod published;
mod rebalance;
mod registration;
mod revocation;
mod ring_meta;
mod running_jobs;
mod running_writes;
mod shutdown;
#[doc(hidden)]
pub mod simulation;
mod singleton;
mod slow_links;
mod stalls;
mod start;
mod state;
mod status;
mod status_watch;
mod sync;
mod tokens;

pub use api_token_book::{API_TOKEN_LIFE, ApiToken, ApiTokenRefusal, MAX_API_TOKENS};
pub use api_tokens::{ApiTokenError, PresentedToken};
pub use audit::{AuditEntry, AuditLog, AuditOutcome};
pub use authorities::{IssuerKey, MemberTrust, TrustChange};
pub use backup::{
    BackupError,
    status::{BackupStatus, SavedBackup},
};
pub use catalogue::ProblemKind;
pub use certificate_book::{Revocation, Revoke, RevokeRefusal};
pub use client::{Client, ClientConfig, ClientError, LeaderWatch, TopicLeaders};
pub use client_quotas::{Resources, TotalUse};
pub use client_use::ClientUse;
pub use cluster::{Cluster, NotReady, WeakCluster};
pub use cluster_health::{
    ClusterHealth, FailureLimit, FailureTolerance, HealthFinding, HealthProblem, HealthState, NodeHealth,
    PartitionHealth,
};
pub use config::{
    AdminSection, AnonymousAccess, ApiAccessSection, AuditSection, AuditTarget, BackupSection, ClusterConfig,
    ConfigError, ConfigErrorKind, Found, FoundingSection, GossipSection, IssuerSection, MAX_CONFIG_BYTES,
    PartitioningSection, Profile, RaftSection, Renewal, TlsSection,
};
pub use data_plane::{DataPlane, MetadataOnly};
pub use doctor::Diagnosis;
pub use drain::{DrainBlocker, DrainStatus};
pub use duty::{
    Duties, Duty, Failure, FailureCause, Fence, Follow, LEADER_LEASE, Lapsed, Lead, Release, Replica,
    ReportError,
};
pub use error::{ReadError, RotateError, StartError, TransferError, WriteError};
pub use features::FeatureError;
pub use join_tokens::JoinTokenError;
pub use kv::{
    Election, ElectionGuard, ElectionLeader, ElectionWatch, Kv, KvCommitted, KvListing, KvWatch, KvWritten,
    Lock, LockError, LockGuard, LockLost, MAX_LOCK_NAME_BYTES, Swap,
};
pub use measurements::{Measurements, PartitionCounts};
pub use members::{Member, MemberEvent, MemberEvents, Members};
pub use membership::MembershipError;
pub use partitions::{AssignmentUpdate, AssignmentWatch, LeaderError, PartitionLeader, PartitionManager};
pub use rebalance::{RebalanceAction, TopicChange};
pub use revocation::{CertificateState, Certificates, RevokeError};
pub use shutdown::ShutdownReport;
pub use singleton::{Singleton, SingletonRun};
pub use status::{Check, ClusterStatus, Phase, Problem};
pub use status_watch::ClusterWatch;

pub use rivven_hashring::{HashRing, RingError, RingReader};
pub use rivven_partition::{
    Changes, Compacted, Effective, Imbalance, KEYS as SETTING_KEYS, Key as SettingKey, LeaderEpoch, Node,
    NodeStatus, Partition, PartitionEpoch, PartitionError, PartitionMap, Plan, PlanOptions, PlanSummary,
    Position, Rebalance, RebalanceStatus, Settings, Start, Topic, TopicId, TopicName, TopicRef, TopicSpec,
    UncleanElection, ZoneRule,
};
#[expect(deprecated, reason = "programs may use the former names")]
pub use rivven_partition::{Goal, Spread};
#[expect(deprecated, reason = "programs may use the former name")]
pub use rivven_raft::MemberHold;
pub use rivven_raft::{
    CompareTarget, Comparison, Consistency, DEFAULT_PRIORITY, Fabric, FeatureLevels, FeatureView,
    FinalizeError, KeyRange, KvCommand, KvCompare, KvEntry, KvEvent, KvLease, KvOp, KvOpResult, KvReadError,
    KvResponse, KvStore, KvTxn, KvUpdate, KvWatchError, LeaseId, Lifetime, MAX_KEY_BYTES, MAX_VALUE_BYTES,
    MemberChange, MemberChanged, MemberError, MemberInfo, MemberOptions, MemberRefusal, MemberRole,
    MemberStanding, MemberStep, MembershipEvent, MembershipEventKind, MembershipPlan, MembershipView,
    Outcome, QuorumState, RaftConfig, RaftNode, RaftStatus, Read, Refusal, Replace, Role, SessionId,
    StateMachine, StepBlocker, WatchFrom,
};
pub use rivven_swim::{SwimConfig, SwimNode};
pub use rivven_transport::{TraceContext, identity, join};
pub use rivven_types::{BootEpoch, ClusterId, InstanceId, NodeId, PeerAddr};
/// The layers, for everything that is not exported above.
pub use {
    rivven_disk as disk, rivven_hashring as hashring, rivven_partition as partition, rivven_raft as raft,
    rivven_swim as swim, rivven_transport as transport,
};
