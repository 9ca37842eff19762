//! Methods and messages between nodes.
//!
//! Messages are types of this crate, not of the consensus library, so an upgrade of the library does not change the
//! protocol.

pub(crate) mod joiner;
pub(crate) mod membership;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use openraft::{
    EntryPayload,
    raft::{AppendEntriesRequest, AppendError, AppendResult, VoteRequest, VoteResponse},
};
use rivven_raft_client::{Digest, command::LogCommand, wire::MAX_SMALL_BYTES};
use rivven_transport_rpc::{Transfer, methods};
use rivven_types::{InstanceId, NodeId, PeerAddr};
use serde::{Deserialize, Deserializer, Serialize};

use crate::types::{
    LogEntry, LogId, Member, Membership, SnapshotMeta, StoredMembership, TypeConfig, Vote, log_id, term_of,
    vote,
};

/// Size limit in bytes of a request with entries: the Raft frame of 8 MiB minus space for its header.
pub(crate) const MAX_APPEND_BYTES: usize = (8 << 20) - (64 << 10);

/// Bytes counted per entry in addition to its body, for ids, kind and lengths.
pub(crate) const ENTRY_OVERHEAD_BYTES: usize = 64;

/// Bytes of a snapshot that are read from disk at a time.
pub(crate) const SNAPSHOT_PIECE_BYTES: usize = 256 << 10;

// The id 0x0111 is retired: release 0.1.5 still serves it.
methods! {
    /// RequestVote (Raft, section 5.2).
    pub(crate) RequestVote = 0x0100, "raft.vote", Control, MAX_SMALL_BYTES => MAX_SMALL_BYTES, WireVoteRequest => WireVoteResponse;
    /// Pre-vote (Raft dissertation, section 9.6).
    pub(crate) RequestPreVote = 0x0101, "raft.pre-vote", Control, MAX_SMALL_BYTES => MAX_SMALL_BYTES, WireVoteRequest => WireVoteResponse;
    /// AppendEntries (Raft, section 5.3).
    pub(crate) AppendEntries = 0x0102, "raft.append", Raft, MAX_APPEND_BYTES => MAX_SMALL_BYTES, WireAppend => WireAppendAnswer;
    /// AppendEntries without entries. Separate, so that heartbeats do not wait behind large requests.
    pub(crate) Heartbeat = 0x0103, "raft.heartbeat", Control, MAX_SMALL_BYTES => MAX_SMALL_BYTES, WireAppend => WireAppendResponse;
    /// [`Heartbeat`] of a leader with lease reads. The answer adds the lease that the follower grants with it, in
    /// milliseconds; 0 if it grants none.
    pub(crate) LeaseHeartbeat = 0x0150, "raft.lease-heartbeat", Control, MAX_SMALL_BYTES => MAX_SMALL_BYTES, WireAppend => (WireAppendResponse, u32);
    /// TimeoutNow (Raft dissertation, section 3.10).
    pub(crate) TransferLeader = 0x0107, "raft.transfer-leader", Control, MAX_SMALL_BYTES => MAX_SMALL_BYTES, WireTransfer => WireTransferResponse;
    /// Time since a quorum confirmed the asked node as the leader, in milliseconds; `None` if it does not lead.
    pub(crate) QuorumAge = 0x0109, "raft.quorum-age", Control, 16 => 16, () => Option<u64>;
    /// Empty request that establishes the connection.
    pub(crate) Ping = 0x0113, "raft.ping", Client, 64 => 64, () => ();
    /// Feature levels that a node supports.
    pub(crate) SupportedLevels = 0x0114, "raft.levels", Client, 64 => MAX_SMALL_BYTES, () => BTreeMap<String, u32>;
    /// Newest digest kept for comparison, up to an index.
    pub(crate) DigestUpTo = 0x0119, "raft.digest", Control, 64 => 64, u64 => Option<Digest>;
    /// Request to the leader to transfer leadership to a node.
    pub(crate) TransferTo = 0x0112, "raft.transfer-to", Client, MAX_SMALL_BYTES => MAX_SMALL_BYTES, NodeId => WireTransferToResponse;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WireLogId {
    term: u64,
    index: u64,
}

impl From<LogId> for WireLogId {
    fn from(id: LogId) -> Self {
        Self {
            term: term_of(&id),
            index: id.index,
        }
    }
}

impl From<WireLogId> for LogId {
    fn from(id: WireLogId) -> Self {
        log_id(id.term, id.index)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WireVote {
    term: u64,
    pub(crate) node: NodeId,
    committed: bool,
}

impl From<Vote> for WireVote {
    fn from(vote: Vote) -> Self {
        Self {
            term: vote.leader_id().term,
            node: vote.leader_id().voted_for,
            committed: vote.is_committed(),
        }
    }
}

impl From<WireVote> for Vote {
    fn from(wire: WireVote) -> Self {
        vote(wire.term, wire.node, wire.committed)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct WireVoteRequest {
    pub(crate) vote: WireVote,
    last_log_id: Option<WireLogId>,
    pub(crate) leadership_transfer: bool,
}

impl WireVoteRequest {
    pub(crate) fn new(request: &VoteRequest<TypeConfig>, leadership_transfer: bool) -> Self {
        Self {
            vote: request.vote.into(),
            last_log_id: request.last_log_id.map(Into::into),
            leadership_transfer,
        }
    }
}

/// The request overrides no lease. Its receiver decides whether to follow `leadership_transfer`.
impl From<WireVoteRequest> for VoteRequest<TypeConfig> {
    fn from(wire: WireVoteRequest) -> Self {
        Self::new(wire.vote.into(), wire.last_log_id.map(Into::into))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct WireVoteResponse {
    vote: WireVote,
    last_log_id: Option<WireLogId>,
    granted: bool,
}

impl From<VoteResponse<TypeConfig>> for WireVoteResponse {
    fn from(response: VoteResponse<TypeConfig>) -> Self {
        Self {
            vote: response.vote.into(),
            last_log_id: response.last_log_id.map(Into::into),
            granted: response.vote_granted,
        }
    }
}

impl From<WireVoteResponse> for VoteResponse<TypeConfig> {
    fn from(wire: WireVoteResponse) -> Self {
        Self::new(
            Vote::from(wire.vote),
            wire.last_log_id.map(Into::into),
            wire.granted,
        )
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WireMembership {
    configs: Vec<BTreeSet<NodeId>>,
    nodes: BTreeMap<NodeId, (PeerAddr, Option<InstanceId>)>,
}

impl From<&Membership> for WireMembership {
    fn from(membership: &Membership) -> Self {
        Self {
            configs: membership.get_joint_config().clone(),
            nodes: membership
                .nodes()
                .map(|(node, place)| (*node, (place.addr.clone(), place.instance)))
                .collect(),
        }
    }
}

/// Error for a message that can be decoded but is invalid.
#[derive(Clone, Debug, thiserror::Error)]
#[error("malformed message: {0}")]
pub(crate) struct Malformed(String);

impl TryFrom<WireMembership> for Membership {
    type Error = Malformed;

    fn try_from(wire: WireMembership) -> Result<Self, Malformed> {
        if wire.configs.is_empty() && wire.nodes.is_empty() {
            return Ok(Self::default());
        }
        let place = |(node, (addr, instance))| (node, Member { addr, instance });
        let nodes: BTreeMap<_, _> = wire.nodes.into_iter().map(place).collect();
        Self::new(wire.configs, nodes).map_err(|error| Malformed(error.to_string()))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct WireEntry {
    id: WireLogId,
    payload: WirePayload,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum WirePayload {
    Blank,
    Command { namespace: u16, body: Bytes },
    Membership(WireMembership),
}

impl From<LogEntry> for WireEntry {
    fn from(entry: LogEntry) -> Self {
        let payload = match entry.payload {
            EntryPayload::Blank => WirePayload::Blank,
            EntryPayload::Normal(LogCommand { namespace, body }) => WirePayload::Command { namespace, body },
            EntryPayload::Membership(membership) => WirePayload::Membership((&membership).into()),
        };
        Self {
            id: entry.log_id.into(),
            payload,
        }
    }
}

impl WireEntry {
    fn into_entry(self) -> Result<LogEntry, Malformed> {
        let payload = match self.payload {
            WirePayload::Blank => EntryPayload::Blank,
            WirePayload::Command { namespace, body } => EntryPayload::Normal(LogCommand { namespace, body }),
            WirePayload::Membership(membership) => EntryPayload::Membership(membership.try_into()?),
        };
        Ok(LogEntry {
            log_id: self.id.into(),
            payload,
        })
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct WireAppend {
    pub(crate) vote: WireVote,
    prev: Option<WireLogId>,
    commit: Option<WireLogId>,
    entries: Vec<WireEntry>,
}

impl From<AppendEntriesRequest<TypeConfig>> for WireAppend {
    fn from(request: AppendEntriesRequest<TypeConfig>) -> Self {
        Self {
            vote: request.vote.into(),
            prev: request.prev_log_id.map(Into::into),
            commit: request.leader_commit.map(Into::into),
            entries: request.entries.into_iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<WireAppend> for AppendEntriesRequest<TypeConfig> {
    type Error = Malformed;

    /// Checks that the entries are consecutive, which the core assumes.
    fn try_from(wire: WireAppend) -> Result<Self, Malformed> {
        let mut next = wire.prev.map_or(0, |id| id.index.saturating_add(1));
        for entry in &wire.entries {
            if entry.id.index != next {
                return Err(Malformed(format!(
                    "entry {} where {next} was due",
                    entry.id.index
                )));
            }
            next = next.saturating_add(1);
        }
        let entries: Result<Vec<_>, _> = wire.entries.into_iter().map(WireEntry::into_entry).collect();
        Ok(Self {
            vote: wire.vote.into(),
            prev_log_id: wire.prev.map(Into::into),
            leader_commit: wire.commit.map(Into::into),
            entries: entries?,
        })
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum WireAppendResponse {
    Success,
    Conflict,
    HigherVote(WireVote),
}

/// Answer to [`AppendEntries`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct WireAppendAnswer {
    pub(crate) response: WireAppendResponse,
    /// Whether somebody on the follower waits for commits. Release 0.1.5 neither sends nor reads this field.
    #[serde(deserialize_with = "false_if_missing")]
    pub(crate) awaits_commits: bool,
}

#[expect(clippy::unnecessary_wraps, reason = "serde requires a result")]
fn false_if_missing<'de, D: Deserializer<'de>>(input: D) -> Result<bool, D::Error> {
    Ok(bool::deserialize(input).unwrap_or(false))
}

impl From<AppendResult<TypeConfig>> for WireAppendResponse {
    fn from(response: AppendResult<TypeConfig>) -> Self {
        match response {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote.into()),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WireSnapshotMeta {
    last_log_id: Option<WireLogId>,
    membership_log_id: Option<WireLogId>,
    membership: WireMembership,
}

impl From<&SnapshotMeta> for WireSnapshotMeta {
    fn from(meta: &SnapshotMeta) -> Self {
        Self {
            last_log_id: meta.last_log_id.map(Into::into),
            membership_log_id: meta.last_membership.log_id().map(Into::into),
            membership: meta.last_membership.membership().into(),
        }
    }
}

impl TryFrom<WireSnapshotMeta> for SnapshotMeta {
    type Error = Malformed;

    fn try_from(wire: WireSnapshotMeta) -> Result<Self, Malformed> {
        let membership = wire.membership.try_into()?;
        Ok(Self {
            last_log_id: wire.last_log_id.map(Into::into),
            last_membership: StoredMembership::new(wire.membership_log_id.map(Into::into), membership),
        })
    }
}

/// Offer of a snapshot. Length and checksum identify its bytes across transfers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WireSnapshotOffer {
    pub(crate) vote: WireVote,
    pub(crate) meta: WireSnapshotMeta,
    pub(crate) len: u64,
    /// CRC32C of all bytes.
    pub(crate) checksum: u32,
}

/// Final answer of a snapshot's receiver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum WireSnapshotReceipt {
    /// Installed; contains the receiver's vote afterwards.
    Installed(WireVote),
    /// The receiver knows a higher vote, so the sender no longer leads.
    HigherVote(WireVote),
    /// The received data differs from the offer and was discarded. Send it again.
    Damaged,
}

/// InstallSnapshot (Raft, section 7), as a bulk stream of the snapshot's bytes.
#[derive(Debug)]
pub(crate) struct InstallSnapshot;

impl Transfer for InstallSnapshot {
    const ID: u16 = 0x0100;
    const NAME: &'static str = "raft.install-snapshot";
    const MAX_HEADER: usize = MAX_SMALL_BYTES;
    const MAX_RECEIPT: usize = MAX_SMALL_BYTES;
    type Header = WireSnapshotOffer;
    type Receipt = WireSnapshotReceipt;
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct WireTransfer {
    pub(crate) from: WireVote,
    pub(crate) to: NodeId,
    pub(crate) last_log_id: Option<WireLogId>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum WireTransferResponse {
    Accepted,
    VoteChanged {
        expected: WireVote,
        actual: WireVote,
    },
    LogNotFlushed {
        expected: Option<WireLogId>,
        actual: Option<WireLogId>,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum WireReadIndexResponse {
    Index(u64),
    NotLeader { leader: Option<NodeId> },
    Failed { cause: String },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum WireTransferToResponse {
    Started,
    NotLeader { leader: Option<NodeId> },
    Stopped { cause: String },
}

/// Method by which the leader confirms its leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// A round of heartbeats to a quorum that starts after the request.
    Round,
    /// The leader's lease, if it is valid.
    Lease,
}
