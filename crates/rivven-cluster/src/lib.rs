//! Coordination for distributed systems: leader election, membership, partition assignment.
//!
//! A [`Cluster`] is one node. From a [`ClusterConfig`] it finds its peers over QUIC with mutual TLS, replicates a
//! key-value map and the partition assignments with Raft, and detects failed members with SWIM. The crate `rivven-node`
//! re-exports this one, and adds the `main` function of a program for production.
//!
//! | Task | Start with | More in | Example |
//! |---|---|---|---|
//! | Try or test a cluster in one process | [`Cluster::dev`] | | `hello` |
//! | Run a node under your own `main` | [`Cluster::start`], [`ClusterConfig`], [`ClusterStatus`] | [`configuration`] | `embed` |
//! | Share values | [`Cluster::key`], [`Cluster::mirror`] | [`Kv`], [`keys`] | `counter` |
//! | Call other nodes | [`Call`], [`Cluster::serve`], [`Cluster::any_node`] | [`calls`] | `calls` |
//! | Keep stored state for each key | [`Entity`], [`Handle`], [`Cluster::entity`] | [`entities`] | `chat` |
//! | Decide whether to retry | [`Error`], [`Outcome`] | [`errors`] | |
//! | Run a job on one node only | [`Cluster::singleton`], [`SingletonRun`] | [`locks`] | `singleton` |
//! | Route a request to the owner of its key | [`Cluster::shards`], [`Cluster::owner`] | [`shards`] | `carts` |
//! | Take turns, or elect one of several programs | [`Lock`], [`Election`] | [`locks`] | `lock` |
//! | Use a cluster from another program | [`Client`], [`ClientConfig`] | | `embed` |
//! | Create topics, find and watch leaders | [`PartitionManager`], [`TopicSpec`], [settings](PartitionManager#settings) | [`topics`] | `embed` |
//! | Store data in partitions, with a leader for each | [`DataPlane`], [`Lead`], [`Follow`], [`Fence`] | [`duties`] | `broker` |
//! | Build a protocol of your own, or send bulk data | [`Cluster::router`], [`Cluster::call`], [`Cluster::send_stream`] | [`transport`] | |
//! | Give your own protocol rows in the status, a part of backups, and a hand-over | [`Cluster::add_service`] | [`services`] | |
//! | Judge the health of the whole cluster | [`Cluster::health`], [`ClusterHealth`] | [`monitoring`] | |
//! | Follow members, add and remove them | [`Members`], [`Cluster::membership`] | [`membership`] | |
//! | Admit nodes and clients | [`Cluster::join_token`] | [`access`], [`identity`] | |
//! | Stop a node without an interruption | [`Cluster::drain`], [`Cluster::shutdown`] | [`lifecycle`] | |
//! | Back up, recover a lost quorum | [`Cluster::backup`] | [`offline`] | |
//! | Replicate a state of your own | [`Cluster::builder`] | the crate `rivven-state` | `bank`, `ledger` |
//! | Run Raft without a cluster | [`RaftNode`], [`StateMachine`] | [`raft`] | `state_machine` |
//! | Detect failures without consensus | [`SwimNode`] | [`swim`] | `membership` |
//! | Distribute keys without messages | [`HashRing`] | [`hashring`] | `ring` |
//! | Test with restarts, or with several processes | [`ClusterConfig::dev_cluster`] | | |
//!
//! The examples are in the repository: `cargo run --example singleton`. So are `docs/tutorial.md`, and
//! `docs/concepts.md`, which explains duties, leases, fences and epochs.
//!
//! ```
//! use rivven_cluster::{Cluster, Error};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Error> {
//!     let [first, _, third] = Cluster::dev().await?;
//!     first.key::<u64>("visits").update(|visits| *visits += 1).await?;
//!     assert_eq!(third.key::<u64>("visits").get().await?, Some(1));
//!     Ok(())
//! }
//! ```
#![cfg_attr(doctest, doc = include_str!("../README.md"))]

mod api;
mod cluster;
mod data_plane;
mod dev_dir;
#[cfg(feature = "simulation")]
mod machines;
mod node;
pub mod offline;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod simulation;
mod states;

pub use cluster::{Cluster, WeakCluster};
pub use data_plane::DataPlane;
pub use rivven_cluster_client::{BoxError, Call, Context, Entity, EntityRef, Error, Handle, Result, Target};
pub use rivven_cluster_client::{
    Client, ClientConfig, Election, ElectionGuard, Key, KeyWatch, Kv, KvWatch, Lock, LockGuard, Mirror,
    MirrorView, PartitionLeader, ReadError, WriteError,
};
pub use rivven_cluster_config::ClusterConfig;
pub use rivven_cluster_health::ClusterHealth;
pub use rivven_cluster_partitions::{Fence, Follow, Lead, PartitionManager, Release, Replica};
pub use rivven_cluster_runtime::{ClusterStatus, Members, StartError};
pub use rivven_cluster_singleton::{JobResult, Singleton, SingletonRun};
pub use rivven_hashring::HashRing;
pub use rivven_partition::TopicSpec;
pub use rivven_raft::{
    Consistency, Outcome, RaftConfig, RaftNode, StateMachine,
    keys::{KvEntry, KvTxn},
};
pub use rivven_swim::{SwimConfig, SwimNode};
pub use rivven_transport::{Carrier, identity, join};
pub use rivven_types::{NodeId, PeerAddr};

pub use self::{
    configuration::{AnonymousAccess, Profile},
    duties::{Lapsed, Position},
    keys::Swap,
    membership::{BootEpoch, ClusterId},
    monitoring::{Check, HealthState},
    topics::{LeaderEpoch, TopicId},
};
/// The layers, for everything that this crate does not export itself.
pub use {
    rivven_disk as disk, rivven_hashring as hashring, rivven_partition as partition, rivven_raft as raft,
    rivven_swim as swim, rivven_transport as transport,
};

/// Keys of the settings of a cluster and its topics, with their defaults and valid values.
pub const SETTING_KEYS: &[topics::SettingKey] = topics::SettingKey::ALL;

/// Ranges, transactions, leases, sessions and watches of [`Kv`].
pub mod keys {
    pub use rivven_cluster_client::{
        KvCommitted, KvLeaseKeys, KvLeases, KvListing, KvRemoved, KvWritten, MAX_COUNTED_KEYS, Storable, Swap,
    };
    pub use rivven_raft::{
        Read,
        keys::{
            CompareTarget, Comparison, KeyRange, KvCommand, KvCompare, KvEvent, KvLease, KvOp, KvOpResult,
            KvReadError, KvResponse, KvStore, KvUpdate, KvWatchError, LeaseId, Lifetime, MAX_KEY_BYTES,
            MAX_VALUE_BYTES, Refusal, WatchFrom,
        },
        sessions::SessionId,
    };
}

/// Code, class, cause and remedy of any error of this project.
pub mod errors {
    pub use rivven_types::{Code, ErrorClass, Explain, Explanation, Retry, codes};
}

/// Calls of a protocol of your own, from a [`Cluster`] or a [`Client`], and their retry policy.
pub mod calls {
    #[doc(hidden)]
    pub use rivven_cluster_client::calls::CallSpec;
    pub use rivven_cluster_client::{Requester, Retry};
}

/// Serves the types that implement [`Entity`], with [`Cluster::serve_entities`]. [`Cluster::entity`] calls them.
pub mod entities {
    pub use rivven_cluster_entities::Entities;
}

/// Gives each key one owner among the nodes, with [`Cluster::shards`], and calls it with [`Cluster::call_owner`].
///
/// A key belongs to one of a fixed number of shards. The nodes that serve the set share them by their weights. A shard
/// moves when its node is drained, stops or fails, and when another node joins. A planned move waits for running calls.
pub mod shards {
    pub use rivven_cluster_client::OwnerMethod;
    pub use rivven_cluster_shards::{Shard, ShardOwner, Shards};
}

/// Errors and observers of a [`Lock`], an [`Election`] or a [`Singleton`].
pub mod locks {
    #[doc(hidden)]
    pub use rivven_cluster_client::kv::check_name;
    pub use rivven_cluster_client::{
        ElectionLeader, ElectionWatch, LockContender, LockError, LockListing, LockLost, LockState,
    };
}

/// The partition map, its settings, watches and rebalances, as [`PartitionManager`] and [`Client`] return them.
pub mod topics {
    pub use rivven_cluster_client::{LeaderError, LeaderWatch, TopicLeaders};
    pub use rivven_cluster_partitions::{AssignmentUpdate, AssignmentWatch, RebalanceAction, TopicChange};
    pub use rivven_hashring::RingError;
    pub use rivven_partition::{
        Changes, Compacted, Effective, Imbalance, Key as SettingKey, LeaderEpoch, Node, NodeStatus,
        Partition, PartitionEpoch, PartitionError, PartitionMap, Plan, PlanOptions, PlanSummary, Rebalance,
        RebalanceStatus, Settings, Topic, TopicId, TopicName, TopicRef, UncleanElection, ZoneRule,
    };
}

/// Duties, positions and failures of the replicas that a [`DataPlane`] stores.
pub mod duties {
    pub use crate::data_plane::MetadataOnly;
    pub use rivven_cluster_client::Lapsed;
    pub use rivven_cluster_partitions::{
        Duties, Duty, Extent, Failure, FailureCause, LEADER_LEASE, ReportError,
    };
    pub use rivven_partition::{Position, Start};
}

/// Members as gossip and Raft see them, and changes through [`Cluster::membership`].
pub mod membership {
    pub use rivven_cluster_runtime::{Member, MembershipError, TransferError};
    pub use rivven_raft::membership::{
        DEFAULT_PRIORITY, MemberChange, MemberChanged, MemberError, MemberInfo, MemberOptions, MemberRefusal,
        MemberRole, MemberStanding, MemberStep, MembershipEvent, MembershipEventKind, MembershipPlan,
        MembershipView, QuorumState, Replace, StepBlocker,
    };
    pub use rivven_swim::{MemberEvent, MemberEvents};
    pub use rivven_types::{BootEpoch, ClusterId, InstanceId};
}

/// Sections and errors of [`ClusterConfig`].
pub mod configuration {
    pub use rivven_cluster_config::{
        AdminSection, AnonymousAccess, AuditSection, AuditTarget, BackupSection, ConfigError,
        ConfigErrorKind, GossipSection, IssuerSection, PartitioningSection, Profile, RaftSection,
        RecordsSection, Renewal, TlsSection,
    };
    #[doc(hidden)]
    pub use rivven_cluster_config::{Sections, check_expanded};
}

/// Start, drain, shutdown, upgrade and backup.
pub mod lifecycle {
    pub use crate::api::{features::FeatureError, start::ClusterBuilder};
    pub use crate::cluster::NotReady;
    pub use rivven_cluster_client::ClientError;
    pub use rivven_cluster_drain::{DrainBlocker, DrainStatus, ShutdownReport};
    pub use rivven_cluster_runtime::{
        BackupError, BackupOptions, BackupStates, BackupStatus, Phase, SavedBackup,
    };
    #[doc(hidden)]
    pub use rivven_cluster_runtime::{
        BackupKind, BackupNote, BackupOutlook, BackupRun, BackupSeries, BackupVolume, VolumeError,
    };
    pub use rivven_raft::{
        Fabric,
        features::{FeatureLevels, FeatureView, FinalizeError},
    };
    pub use rivven_transport::{Lifecycle, TaskFailure, Work};
}

/// Protocols of your own in the status, the backups and the shutdown of a node, through [`Cluster::add_service`].
pub mod services {
    pub use rivven_cluster_runtime::{
        BackupPart, BuiltInRows, FindingCommand, FindingKind, Impairs, Service, ServiceBudget,
        ServiceFinding, ServiceFuture, ServiceNode, ServiceReport, ServiceStatus, ServiceSurvey,
    };
}

/// Sizes that a [`DataPlane`] reports, and those in plans and their progress.
pub mod sizes {
    pub use rivven_partition::{NodeProgress, PlanSizes, PlannedNode, ReplicaLoad, StorageLimits};
}

/// Steps of a remedy as data, in findings and in errors of a start.
pub mod advice {
    #[doc(hidden)]
    pub use rivven_cluster_runtime::shell_quoted;
    pub use rivven_cluster_runtime::{Action, ActionKind};
}

/// Findings of [`Cluster::health`], checks, measurements and traces.
pub mod monitoring {
    pub use rivven_cluster_health::{
        ClusterWatch, DebugInfo, Diagnosis, FailureLimit, FailureTolerance, HealthFinding, Measurements,
        NodeDebugInfo, NodeHealth, PartitionCounts, PartitionHealth,
    };
    pub use rivven_cluster_runtime::{
        Check, ClientUse, GroupStatus, HealthState, Problem, ProblemKind, Resources, StateCondition,
        StateStatus, StoreStatus, TopicStatus, TotalUse,
    };
    pub use rivven_cluster_shards::METRICS as SHARD_METRICS;
    pub use rivven_cluster_singleton::METRICS as SINGLETON_METRICS;
    pub use rivven_raft::{RaftStatus, Role};
    pub use rivven_transport::TraceContext;
    pub use rivven_transport_rpc::internal::unix_ms;
}

/// Tokens, certificates, revocations and the audit log.
pub mod access {
    #[doc(hidden)]
    pub use rivven_cluster_access::PresentedToken;
    pub use rivven_cluster_access::{
        ApiTokenError, CertificateState, Certificates, IssuerKey, JoinTokenError, MemberTrust, RevokeError,
        TrustChange,
    };
    pub use rivven_cluster_metadata::{ApiToken, ApiTokenRefusal, Revocation, Revoke, RevokeRefusal};
    pub use rivven_cluster_runtime::{AuditEntry, AuditLog, AuditOutcome, RotateError};
}
