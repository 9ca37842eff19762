//! Call that carries all key watches of a client.
//!
//! A client has one session with one node, and one call of it waits there. A later call ends the wait of the earlier
//! one. After any failed call the client opens a new session and names its positions again.
//!
//! While a call waits, the node pushes the changes of wanted watches as [`PushedChanges`], in parts of that call. It pushes
//! only a limited amount for each watch. Further changes come as a result in the response, and the watch gets no more until
//! it is wanted again. So a slow reader costs bounded memory, and holds up no other. Where a call takes no parts, as with
//! release 0.1.5, all changes come as results.

use std::{mem, time::Duration};

use rivven_kv::{ChangePosition, KeyRange, KvAnswer, KvEvent, MAX_KEY_BYTES, Refusal};
use rivven_transport_rpc::{
    admission::{Cost, Declaration},
    methods,
};
use rivven_types::{NodeId, internal::encoding};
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

    /// Longest time that a node delays its answer after it has pushed changes. So a busy watch notices a silent node soon.
    pub const BUSY_WAIT: Duration = Duration::from_millis(250);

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

/// Changes of one watch, which stays wanted. A part of a [`PollWatches`] is a series of these.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct PushedChanges {
    /// Id of the watch.
    pub id: u64,
    /// Revision to continue from.
    pub next: u64,
    /// Changes of whole revisions.
    pub events: Vec<KvEvent>,
}

impl PushedChanges {
    /// Adds the changes of the watch `id` to `part`. Each of `events` is an encoded [`KvEvent`].
    pub fn append<'a>(
        part: &mut Vec<u8>,
        id: u64,
        next: u64,
        events: impl ExactSizeIterator<Item = &'a [u8]>,
    ) {
        // Numbers can always be encoded.
        *part = encoding::append(&(id, next, events.len()), mem::take(part)).unwrap_or_default();
        events.for_each(|event| part.extend_from_slice(event));
    }

    /// Decodes a part. `None` if it is malformed.
    pub(crate) fn decode(mut part: &[u8]) -> Option<Vec<Self>> {
        let mut all = Vec::new();
        while !part.is_empty() {
            let (changes, rest) = encoding::take_from_bytes(part).ok()?;
            all.push(changes);
            part = rest;
        }
        Some(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes are part of the wire format, see `docs/formats/raft.md`.
    #[test]
    fn pushed_changes_have_their_documented_bytes() {
        let event = b"\x07\x01k\0\0".as_slice();
        let mut part = Vec::new();
        PushedChanges::append(&mut part, 3, 8, [event].into_iter());
        PushedChanges::append(&mut part, 4, 8, [event, event].into_iter());
        assert_eq!(
            part,
            [b"\x03\x08\x01", event, b"\x04\x08\x02", event, event].concat()
        );
        let decoded = PushedChanges::decode(&part).unwrap();
        let counts: Vec<_> = decoded
            .iter()
            .map(|changes| (changes.id, changes.events.len()))
            .collect();
        assert_eq!(counts, [(3, 1), (4, 2)]);
        assert_eq!(decoded[0].events[0].key, "k");
        assert_eq!(PushedChanges::decode(&part[..5]), None);
    }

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
