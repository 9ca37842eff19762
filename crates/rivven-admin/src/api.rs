//! JSON bodies of the API, for servers and clients.
//!
//! New releases only add fields, and a client ignores fields that it does not know.

mod authorities;
mod backup;
mod certificates;
#[cfg(feature = "streams")]
mod consumers;
mod drain;
mod features;
mod health;
mod keys;
mod locks;
mod membership;
mod placement;
mod quotas;
pub(crate) mod schema;
mod snapshot;
mod states;
#[cfg(feature = "streams")]
mod streams;
mod tokens;
mod transactions;

use std::{collections::BTreeMap, fmt};

use rivven_types::NodeId;
use serde::{Deserialize, Serialize};

pub use self::{
    authorities::*, backup::*, certificates::*, drain::*, features::*, health::*, keys::*, membership::*,
    quotas::*, snapshot::*, tokens::*,
};
#[cfg(feature = "streams")]
pub use self::{consumers::*, streams::*};
pub use self::{locks::*, placement::*, states::*, transactions::*};

/// Header with the log index that the answering node had applied when it answered.
pub const APPLIED_INDEX_HEADER: &str = "x-rivven-applied-index";
/// Header with the revision of the last write to the key, which is also in `ETag`.
pub const REVISION_HEADER: &str = "x-rivven-revision";
/// Header of an answer with status 401: path of the admin token on the asked node's machine.
pub const TOKEN_FILE_HEADER: &str = "x-rivven-token-file";

/// Answer of `GET /v1/status`: state of the node and of its Raft group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusBody {
    /// Cluster id, as in every certificate.
    pub cluster_id: String,
    /// Id of the node.
    pub node_id: NodeId,
    /// Id of the node's data directory.
    pub instance_id: String,
    /// Number of starts with this data directory.
    pub boot_epoch: u64,
    /// Lifecycle phase of the node: `founding`, `joining`, `electing`, `running`, `stopping`, `stopped`.
    pub phase: String,
    /// Problems that an operator must fix; the node retries meanwhile.
    #[serde(default)]
    pub problems: Vec<ProblemBody>,
    /// Raft role of the node: `leader`, `follower`, `candidate`, `learner`, `stopped`.
    pub role: String,
    /// Raft leader, if the node knows it.
    pub controller: Option<NodeId>,
    /// Raft term.
    pub term: u64,
    /// Highest log index that is known to be stored on a quorum.
    pub commit_index: u64,
    /// Highest log index that the node has applied.
    pub applied_index: u64,
    /// Nodes that vote in the Raft group.
    pub voters: Vec<NodeId>,
    /// Nodes that receive the log and do not vote.
    pub learners: Vec<NodeId>,
    /// Epoch of the key that encrypts the node's gossip, once there is one. Each rotation increases it by one.
    #[serde(default)]
    pub gossip_key_epoch: Option<u64>,
    /// Result of the node's scheduled backups; missing if it makes none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupStatusBody>,
    /// Version of the program.
    pub version: String,
}

/// Problem that an operator must fix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProblemBody {
    /// Stable code in kebab case, listed in `docs/errors.md`.
    pub code: String,
    /// Cause and remedy.
    pub message: String,
}

/// Answer of `GET /v1/members`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembersBody {
    /// All members that the node has heard of, sorted by node id.
    pub members: Vec<MemberBody>,
}

/// Member, as seen by the failure detector of the asked node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberBody {
    /// Id of the member.
    pub node_id: NodeId,
    /// `alive`, `suspect`, `dead` or `left`.
    pub state: String,
    /// Gossip address.
    pub address: String,
    /// Host and port of the member's HTTP API; `null` if other machines cannot reach it, or for release 0.1.5.
    pub api_address: Option<String>,
    /// Id of the member's data directory.
    pub instance_id: String,
    /// Number of starts with that data directory.
    pub boot_epoch: u64,
    /// Number of suspicions that the member has refuted since its last start.
    pub incarnation: u64,
}

/// Body of `POST /v1/topics`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CreateTopicBody {
    /// Name of the topic.
    pub name: String,
    /// Number of partitions.
    pub partitions: u32,
    /// Replicas of each partition. Default: `partitioning.replication_factor` of the asked node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication_factor: Option<u16>,
    /// Settings by key.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
}

/// Body of `PATCH /v1/topics/{name}`. Fields that are left out do not change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangeTopicBody {
    /// New total number of partitions, which must be higher than the current one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partitions: Option<u32>,
    /// Replicas of each partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication_factor: Option<u16>,
    /// Settings by key; `null` removes a setting.
    #[serde(default)]
    pub settings: BTreeMap<String, Option<String>>,
}

/// Answer of `GET /v1/nodes`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodesBody {
    /// Log index of the last change of the assignments that are counted here.
    pub generation: u64,
    /// All registered nodes, sorted by id, including removed ones.
    pub nodes: Vec<NodeBody>,
}

/// Registered node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeBody {
    /// Id of the node.
    pub node_id: NodeId,
    /// `joining`, `active`, `draining`, `down` or `removed`.
    pub status: String,
    /// Zone (failure domain) of the node, if it has one.
    pub zone: Option<String>,
    /// Effective weight in percent of a normal node: the one that an operator has set, or else the configured one.
    pub weight: u16,
    /// Weight in the node's configuration.
    pub registered_weight: u16,
    /// Addresses of the application on the node, by name.
    pub endpoints: BTreeMap<String, String>,
    /// Address of the node, for other nodes.
    pub address: String,
    /// Id of the node's data directory.
    pub instance_id: String,
    /// Number of starts with that data directory.
    pub boot_epoch: u64,
    /// Replicas on the node, including those being added.
    pub replicas: u32,
    /// Partitions that the node leads.
    pub leaders: u32,
}

/// Answer of `GET /v1/ring`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RingBody {
    /// Version of the hash specification.
    pub spec: u16,
    /// Number of tokens of a node of normal weight.
    pub virtual_nodes: u32,
    /// Digest of everything that determines the placement of keys, in hexadecimal. Equal rings have equal digests.
    pub fingerprint: String,
    /// Active nodes by name, with their shares of the ring. The shares add up to 1.
    pub nodes: Vec<RingShareBody>,
}

/// Node of the ring.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RingShareBody {
    /// Id of the node, as text.
    pub name: String,
    /// Weight in percent of a normal node.
    pub weight: u32,
    /// Share of the ring.
    pub share: f64,
}

/// Answer of `GET /v1/settings`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsBody {
    /// Cluster settings by key, including unset ones with their defaults.
    pub settings: BTreeMap<String, SettingBody>,
}

/// Cluster setting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingBody {
    /// Value of the setting.
    pub value: String,
    /// True if the value is the default.
    pub is_default: bool,
    /// Valid values; missing for keys of your own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub values: Option<String>,
}

/// Body of `PATCH /v1/settings`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConfigureBody {
    /// Settings by key; `null` removes a setting.
    pub settings: BTreeMap<String, Option<String>>,
}

/// Answer of `GET /v1/unclean-elections`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UncleanElectionsBody {
    /// Latest unclean elections, oldest first.
    pub elections: Vec<UncleanElectionBody>,
}

/// Election of a replica that was not in sync.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UncleanElectionBody {
    /// Id of the topic.
    pub topic_id: u64,
    /// Name of the topic, unless it was deleted since.
    pub topic: Option<String>,
    /// Number of the partition.
    pub partition: u32,
    /// Node that was elected.
    pub node: NodeId,
    /// Time of the election, in milliseconds since 1970-01-01 UTC.
    pub at_ms: u64,
    /// Reason that the operator gave.
    pub reason: String,
}

/// Answer of `GET /v1/positions`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PositionsBody {
    /// Replicas that have told where their data ends, the one with the most data first.
    pub replicas: Vec<PositionBody>,
}

/// End of the data of one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PositionBody {
    /// Node of the replica.
    pub node: NodeId,
    /// Epoch of the leader that accepted its last record. It counts before the offset.
    pub epoch: u64,
    /// Offset after its last record.
    pub offset: u64,
}

/// Body of `POST /v1/join-tokens`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MakeJoinTokenBody {
    /// Id of the node that is to join.
    pub node: NodeId,
    /// Validity in seconds. Default: 3600.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub life_s: Option<u64>,
}

/// Answer of `POST /v1/join-tokens`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinTokenBody {
    /// Join token, which is a secret.
    pub token: String,
    /// Id of the token, for logs.
    pub id: String,
    /// Id of the node that may use the token.
    pub node: NodeId,
    /// End of the validity, in seconds since 1970-01-01 UTC.
    pub expires_s: u64,
}

impl fmt::Debug for JoinTokenBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinTokenBody")
            .field("id", &self.id)
            .field("node", &self.node)
            .field("expires_s", &self.expires_s)
            .finish_non_exhaustive()
    }
}

/// Answer of `GET /v1/topics`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicsBody {
    /// All topics, sorted by name.
    pub topics: Vec<TopicBody>,
}

/// Topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicBody {
    /// Name of the topic.
    pub name: String,
    /// Number of partitions.
    pub partitions: u32,
    /// Replicas of each partition.
    pub replication_factor: u16,
    /// Settings of the topic itself.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
}

/// Answer of `GET /v1/assignments` and `GET /v1/topics/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignmentsBody {
    /// Log index of the last change of the assignments: equal generations mean equal assignments.
    pub generation: u64,
    /// Settings of the topic itself, in the answer of `GET /v1/topics/{name}`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
    /// All partitions, sorted by topic and number.
    pub partitions: Vec<PartitionBody>,
}

/// Part of the events `snapshot` and `changes` of `GET /v1/assignments` and `GET /v1/topics/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignmentEventBody {
    /// Log index of the last change of the assignments.
    pub generation: u64,
    /// Names of deleted topics. Forget them first: `partitions` may have a new topic of the same name.
    pub deleted: Vec<String>,
    /// All partitions in a snapshot; otherwise the new and the changed ones.
    pub partitions: Vec<PartitionBody>,
    /// True if another part follows.
    pub more: bool,
}

/// Assignment of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionBody {
    /// Name of the topic.
    pub topic: String,
    /// Number of the partition.
    pub partition: u32,
    /// Nodes with a replica, preferred leader first.
    pub replicas: Vec<NodeId>,
    /// Nodes with an in-sync replica.
    pub isr: Vec<NodeId>,
    /// Nodes whose replica has all acknowledged data although it is not in sync. One of them leads if no in-sync
    /// replica can. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub eligible: Vec<NodeId>,
    /// Current leader; `null` while no in-sync or eligible replica is alive.
    pub leader: Option<NodeId>,
    /// Leader epoch: increases with each change of the leader, and serves as fencing token.
    pub leader_epoch: u64,
    /// Partition epoch: increases with each change of the replicas or the in-sync replicas.
    pub partition_epoch: u64,
}

/// Answer of `POST /v1/topics`. The topic is durable on a quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreatedTopicBody {
    /// Id of the topic, which is never reused.
    pub id: u64,
    /// Consequence of the topic's number of replicas that its creator should know.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notice: Option<String>,
}

/// Answer of a change that is durable on a quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedBody {
    /// Revision of the key-value store, or log index of the change.
    pub revision: u64,
    /// Lease that removes a key that was put with `ttl_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<u64>,
    /// Number of keys that a deletion of one key has deleted: 0 or 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deleted: Option<u32>,
    /// Consequence of a topic's new number of replicas that the caller should know.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notice: Option<String>,
}

/// Answer of `POST /v1/gossip-keys`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GossipKeysBody {
    /// Epoch of the new key, which is being distributed to all members. [`StatusBody::gossip_key_epoch`] is the epoch
    /// in use.
    pub epoch: u64,
}

/// Answer of `POST /v1/leader/transfer`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferBody {
    /// Node that is to take over leadership.
    pub to: NodeId,
}

/// Answer of `POST /v1/sessions`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionBody {
    /// Session id, for the parameter `session`.
    pub session: u64,
}
