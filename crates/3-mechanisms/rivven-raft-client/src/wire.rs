//! Methods and messages that external clients send to nodes. Nodes use them too when they forward proposals.

use std::collections::BTreeMap;

use bytes::Bytes;
use rivven_kv::{KvAnswer, Refusal};
use rivven_transport_rpc::{
    admission::{Cost, Declaration},
    identity::{Role, Roles},
    methods,
};
use rivven_types::{NodeId, PeerAddr, internal::encoding};
use serde::{Deserialize, Serialize};

use crate::{Consistency, MAX_COMMAND_BYTES, error::Down};

/// Size limit in bytes of the responses to one message of proposals.
const MAX_RESPONSES_BYTES: usize = ProposeMany::MAX_REPLY_BYTES + MAX_COMMAND_MESSAGE_BYTES;

/// Size limit in bytes of a query, and of its answer.
const MAX_QUERY_BYTES: usize = MAX_COMMAND_MESSAGE_BYTES;

/// Size limit in bytes of the responses to one message of queries.
const MAX_ANSWERS_BYTES: usize = QueryMany::ENOUGH_ANSWER_BYTES + MAX_QUERY_BYTES + MAX_SMALL_BYTES;

/// Roles that may call these methods: nodes, operators and clients.
pub(crate) const USERS: Roles = Roles::of(&[Role::Node, Role::Operator, Role::Client]);

/// Roles whose requests a follower relays. Nodes are not among them, so no request is relayed twice.
const OUTSIDERS: Roles = Roles::of(&[Role::Operator, Role::Client]);

methods! {
    /// Proposals for the leader, in the order in which to append them to its log. Returns a response for each.
    pub ProposeMany = 0x0115, "raft.propose-many", Client, MAX_COMMAND_MESSAGE_BYTES => MAX_RESPONSES_BYTES, Vec<WireProposal> => Vec<ProposeResponse>, USERS, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::checks_each_item(Cost::CORE_WRITE);
    };
    /// Reply that did not fit into the response to [`ProposeMany`].
    pub HeldReply = 0x0116, "raft.held-reply", Client, 64 => MAX_COMMAND_MESSAGE_BYTES, u64 => Option<Bytes>, USERS, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::open(Cost::CORE_WRITE);
    };
    /// Read of the application's state.
    pub Query = 0x0117, "raft.query", Client, MAX_QUERY_BYTES => MAX_QUERY_BYTES, WireQuery => WireQueryResponse, USERS, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::checks_each_item(Cost::CORE_READ);
        const IS_IDEMPOTENT: bool = true;
        fn without_wait(query: &WireQuery) -> Option<WireQuery> {
            let wait = Some(WireWait { at_most_ms: 0, ..query.wait? });
            Some(WireQuery { wait, ..query.clone() })
        }
        fn response_in_place(encoded: &Bytes) -> Option<WireQueryResponse> {
            WireQueryResponse::long_answer(encoded)
        }
    };
    /// Several queries of one consistency that do not wait. Returns the responses to the first ones, which may be none.
    /// The caller sends each of the others as a [`Query`].
    pub QueryMany = 0x011f, "raft.query-many", Client, MAX_SMALL_BYTES => MAX_ANSWERS_BYTES, WireQueries => Vec<WireQueryResponse>, USERS, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::checks_each_item(Cost::CORE_READ);
        const IS_IDEMPOTENT: bool = true;
    };
    /// Members and leader of the group.
    pub Members = 0x0118, "raft.members", Client, 64 => MAX_SMALL_BYTES, () => WireMembers, USERS, {
        const IS_ANSWERED_EARLY: bool = true;
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::open(Cost::CORE_READ);
    };
    /// Proof that a follower can relay: returns the leader, once that has confirmed a linearizable read of the
    /// follower.
    pub CheckRelay = 0x011a, "raft.check-relay", Client, 64 => 64, () => NodeId, OUTSIDERS, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::open(Cost::CORE_READ);
    };
    /// [`ProposeMany`] for a follower, which passes the proposals on to the leader.
    pub RelayProposals = 0x011b, "raft.relay-proposals", Client, MAX_COMMAND_MESSAGE_BYTES => MAX_RESPONSES_BYTES, Vec<WireProposal> => Vec<ProposeResponse>, OUTSIDERS, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::checks_each_item(Cost::CORE_WRITE);
    };
    /// [`Query`] that a follower answers at every consistency, with the read index of the leader.
    pub RelayQuery = 0x011c, "raft.relay-query", Client, MAX_QUERY_BYTES => MAX_QUERY_BYTES, WireQuery => WireQueryResponse, OUTSIDERS, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::checks_each_item(Cost::CORE_READ);
    };
    /// Notice that the caller is connected to no other member yet. A node that is shutting down keeps serving for
    /// this many milliseconds.
    pub Stay = 0x011e, "raft.stay", Client, 64 => 64, u32 => (), OUTSIDERS, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::open(Cost::CORE_READ);
    };
}

impl ProposeMany {
    /// Maximum number of proposals in one message.
    pub const MAX_PROPOSALS: usize = 1_024;

    /// Size limit in bytes of replies in one response; further replies are cached for their proposers to fetch. Even
    /// with one more reply of any size the response fits into a frame of its class.
    pub const MAX_REPLY_BYTES: usize = (4 << 20) - (128 << 10);
}

impl QueryMany {
    /// Maximum number of queries in one message.
    pub const MAX_QUERIES: usize = 128;

    /// Size in bytes of the longest query that a client puts into a message.
    pub const MAX_QUERY_BYTES: usize = 500;

    /// Size in bytes of the answers at which a node answers no further query of a message.
    pub const ENOUGH_ANSWER_BYTES: usize = 256 << 10;
}

// A full message fits, with the length of each query.
const _: () = assert!(QueryMany::MAX_QUERIES * (QueryMany::MAX_QUERY_BYTES + 4) <= MAX_SMALL_BYTES);

/// Queries of a client that share a message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireQueries {
    /// How recent the answers must be.
    pub consistency: Consistency,
    /// Encoded queries.
    pub bodies: Vec<Bytes>,
}

/// Query of a client to the state machine.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireQuery {
    /// How recent the answer must be.
    pub consistency: Consistency,
    /// Set if the answer is to wait for a change.
    pub wait: Option<WireWait>,
    /// Encoded query.
    pub body: Bytes,
}

/// Condition for a delayed answer.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct WireWait {
    /// The node has applied an index higher than this.
    pub beyond: Option<u64>,
    /// Longest wait in milliseconds; a node waits at most 30 s.
    pub at_most_ms: u32,
}

/// Answer to a [`WireQuery`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum WireQueryResponse {
    /// The state machine has answered.
    Answer {
        /// Index of the last entry that the answer reflects.
        applied_index: Option<u64>,
        /// Encoded answer.
        body: Bytes,
    },
    /// The asked node does not lead, and has done nothing.
    NotLeader {
        /// Leader that the asked node follows, if any.
        leader: Option<NodeId>,
    },
    /// The query is not valid or not allowed.
    Refused(Refusal),
    /// The node cannot answer at present.
    Failed {
        /// Reason, for people.
        cause: String,
    },
}

impl WireQueryResponse {
    /// Decodes a long answer without a copy of its body. `None` for any other response.
    fn long_answer(encoded: &Bytes) -> Option<Self> {
        #[derive(Deserialize)]
        enum Borrowed<'a> {
            Answer {
                applied_index: Option<u64>,
                body: &'a [u8],
            },
        }
        if encoded.len() < KvAnswer::LONG_BYTES {
            return None;
        }
        let Borrowed::Answer { applied_index, body } = encoding::from_bytes(encoded).ok()?;
        let body = encoded.slice_ref(body);
        Some(Self::Answer { applied_index, body })
    }
}

/// Members of the group, as the asked node knows them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireMembers {
    /// Leader that the asked node follows, if any.
    pub leader: Option<NodeId>,
    /// Address of each member.
    pub nodes: BTreeMap<NodeId, PeerAddr>,
    /// Reason why there is no leader, as the rest of a sentence about the node.
    pub cause: Option<String>,
    /// History of the node.
    pub history: Option<WireHistory>,
    /// Log time of the node in milliseconds, if the group accepts
    /// [`OpenNamedSession`](crate::system::SystemCommand::OpenNamedSession).
    pub log_time_ms: Option<u64>,
}

/// History that a node has. After a recovery, nodes with the same certificates may have different ones.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct WireHistory {
    /// Number of restores and recoveries in it.
    pub refoundings: u64,
    /// Whether the node knows of a running recovery that has given it up.
    pub is_abandoned: bool,
}

/// Size limit in bytes of a message without bulk data. A membership of a hundred nodes takes about 10 KiB.
pub const MAX_SMALL_BYTES: usize = 64 << 10;

/// Size limit in bytes of a message with one command or response.
const MAX_COMMAND_MESSAGE_BYTES: usize = MAX_COMMAND_BYTES + MAX_SMALL_BYTES;

/// Proposal on its way to the leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireProposal {
    /// Namespace, which decides how the body is decoded.
    pub namespace: u16,
    /// Encoded command.
    pub body: Bytes,
}

/// Result of a [`WireProposal`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ProposeResponse {
    /// The command was applied.
    Done {
        /// Encoded reply.
        reply: Bytes,
    },
    /// The asked node does not lead, and has done nothing.
    NotLeader {
        /// Leader that the asked node follows, if any.
        leader: Option<NodeId>,
    },
    /// The leader has too many proposals in flight, and has written nothing.
    Overloaded,
    /// The command was refused, and nothing has changed.
    Refused(Refusal),
    /// Applied; the reply can be fetched with this ticket.
    Held {
        /// Number with which [`HeldReply`] fetches the reply.
        ticket: u64,
    },
    /// The entry was proposed, but it is unknown whether it is committed.
    Unknown {
        /// Reason, for people.
        cause: String,
    },
    /// The node has stopped, and has written nothing.
    Stopped {
        /// Reason, for people.
        cause: String,
    },
}

impl ProposeResponse {
    /// Whether no proposal has reached a leader, so that all are sent again.
    pub fn none_done(responses: &[Self]) -> bool {
        let mut responses = responses.iter();
        responses.all(|response| matches!(response, Self::NotLeader { .. } | Self::Stopped { .. }))
    }
}

impl From<Down> for ProposeResponse {
    fn from(down: Down) -> Self {
        match down {
            // The proposal is repeated until there is a core again.
            Down::Restarting(_) => Self::NotLeader { leader: None },
            Down::DiskFull(cause) | Down::Stopped(cause) => Self::Stopped { cause },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use rivven_transport_rpc::Method as _;

    use super::*;

    #[test]
    fn a_long_answer_is_not_copied() {
        let long = "x".repeat(KvAnswer::LONG_BYTES);
        let encode = |response| Bytes::from(postcard::to_vec(&response).unwrap());
        let encoded = encode(WireQueryResponse::Answer {
            applied_index: Some(300),
            body: long.clone().into(),
        });
        assert_matches!(
            Query::response_in_place(&encoded),
            Some(WireQueryResponse::Answer { applied_index: Some(300), body })
                if body == long && encoded.as_ptr_range().contains(&body.as_ptr())
        );
        let failed = encode(WireQueryResponse::Failed { cause: long });
        assert!(Query::response_in_place(&failed).is_none());
    }

    /// The bytes are part of the wire format, see `docs/formats/raft.md`.
    #[test]
    fn queries_follow_their_consistency_and_their_number() {
        let queries = WireQueries {
            consistency: Consistency::Stale,
            bodies: vec!["a".into(), "bc".into()],
        };
        assert_eq!(postcard::to_vec(&queries).unwrap(), b"\x02\x02\x01a\x02bc");
    }

    /// The bytes are part of the wire format, see `docs/formats/raft.md`.
    #[test]
    fn cause_history_and_log_time_follow_the_members() {
        let members = WireMembers {
            leader: None,
            nodes: BTreeMap::new(),
            cause: Some("why".into()),
            history: Some(WireHistory {
                refoundings: 2,
                is_abandoned: true,
            }),
            log_time_ms: Some(9),
        };
        let bytes = postcard::to_vec(&members).unwrap();
        assert_eq!(bytes, b"\0\0\x01\x03why\x01\x02\x01\x01\x09");
        let read: WireMembers = postcard::from_bytes(&bytes).unwrap();
        assert_eq!(postcard::to_vec(&read).unwrap(), bytes);
    }
}
