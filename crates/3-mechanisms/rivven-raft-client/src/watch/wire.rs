//! Call that carries all key watches of a client.
//!
//! A client has one session with one node, and one call of it waits there. A later call ends the wait of the earlier
//! one. A watch gets one result each time that it is wanted, so a slow reader holds up no other. After any failed call
//! the client opens a new session and names its positions again.

use std::time::Duration;

use rivven_kv::{ChangePosition, KeyRange, KvAnswer, MAX_KEY_BYTES, Refusal};
use rivven_transport_rpc::{
    admission::{Cost, Declaration},
    methods,
};
use rivven_types::NodeId;
use serde::{Deserialize, Serialize};

use crate::wire::USERS;

methods! {
    /// Changes of the watches of a session.
    pub PollWatches = 0x011d, "raft.poll-watches", Client, 4 << 20 => 6 << 20, WatchPoll => WatchAnswer, USERS, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::checks_each_item(Cost::CORE_WRITE);
    };
}

/// Request of [`PollWatches`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchPoll {
    /// Session, and the place of this call in it.
    pub position: PollPosition,
    /// Longest delay of the answer in milliseconds.
    pub wait_ms: u32,
    /// Watches that want their next result.
    pub wanted: Vec<Wanted>,
    /// Ids of the watches that have ended.
    pub ended: Vec<u64>,
}

impl WatchPoll {
    /// Maximum number of watches that one call wants, and that it ends.
    pub const MAX_WATCHES: usize = 256;

    /// Longest time that a node delays its answer.
    pub const MAX_WAIT: Duration = Duration::from_secs(6);

    /// Whether a call may carry `range`: its bounds are no longer than those of the longest key.
    pub fn may_carry(range: &KeyRange) -> bool {
        range.start().len().max(range.end().map_or(0, str::len)) <= MAX_KEY_BYTES + 4
    }
}

/// Place of a call in its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PollPosition {
    /// The call opens a session, has the number 0, and is answered at once.
    Open {
        /// Whether the node may answer [`WatchAnswer::Elsewhere`].
        may_redirect: bool,
        /// Earlier session of the client with this node, whose watches must no longer count towards its quota.
        replaces: Option<u64>,
    },
    /// The call follows the one with the number before.
    Next {
        /// Id of the session.
        session: u64,
        /// Number of the call.
        number: u64,
    },
}

/// Watch that wants its next result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wanted {
    /// Id that the client has given the watch.
    pub id: u64,
    /// Keys of the watch.
    pub range: KeyRange,
    /// Position of the first change.
    pub from: ChangePosition,
}

/// Response of [`PollWatches`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchAnswer {
    /// The session continues.
    Results(WatchResults),
    /// This member should serve the session.
    Elsewhere(NodeId),
    /// The session is over. A new one can be opened at once.
    Closed,
    /// The node cannot serve watches at present, for this reason.
    Failed(String),
    /// The state machine offers no store, so each watch must send queries.
    Unsupported,
}

/// Results of one call.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchResults {
    /// Id of the session.
    pub session: u64,
    /// Answers to `KvQuery::Changes`, by the id of the watch.
    pub results: Vec<(u64, Result<KvAnswer, Refusal>)>,
    /// Revision before which the wanted watches without a result have no changes; 0 if unknown.
    pub quiet_before: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes are part of the wire format, see `docs/formats/raft.md`.
    #[test]
    fn polls_and_answers_have_their_documented_bytes() {
        let poll = WatchPoll {
            position: PollPosition::Next {
                session: 9,
                number: 2,
            },
            wait_ms: 100,
            wanted: vec![Wanted {
                id: 3,
                range: KeyRange::prefix("a"),
                from: ChangePosition::at(7),
            }],
            ended: vec![1],
        };
        assert_eq!(
            postcard::to_vec(&poll).unwrap(),
            b"\x01\x09\x02\x64\x01\x03\x01a\x01\x01b\x07\0\x01\x01"
        );
        let answer = WatchAnswer::Results(WatchResults {
            session: 9,
            results: Vec::new(),
            quiet_before: 8,
        });
        assert_eq!(postcard::to_vec(&answer).unwrap(), b"\0\x09\0\x08");
    }
}
