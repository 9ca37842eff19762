//! Client sessions: a repeated proposal is applied only once (Raft dissertation, section 6.3).

use std::fmt;

use bytes::Bytes;
use rivven_kv::{
    Refusal,
    expiry::{Deadline, Expiry},
    shared_map::SharedMap,
};
use rivven_types::codes;
use serde::{Deserialize, Serialize};

use super::{
    session_owners::{RESERVED_SESSIONS, SessionOwners},
    session_replies::{KeptReplies, KeptReply},
};

/// Size of a session's window: the most proposals of a session that can be in flight. A proposal whose
/// sequence number is further behind the highest one is refused, because its outcome is no longer known.
pub const SESSION_WINDOW: u64 = 256;

/// Maximum number of open sessions. Further ones are refused.
pub const MAX_SESSIONS: usize = 10_000;

/// Largest reply that is kept for repeated proposals, in bytes.
pub const MAX_KEPT_REPLY_BYTES: usize = 64 << 10;

/// Shortest idle time after which a session ends, in milliseconds.
pub const MIN_SESSION_TTL_MS: u64 = 5_000;

/// Longest idle time after which a session ends, in milliseconds: 7 days.
pub const MAX_SESSION_TTL_MS: u64 = 7 * 24 * 3_600 * 1_000;

/// Maximum number of sessions that end at one tick. The others end at later ticks.
const MAX_ENDED_PER_TICK: usize = 256;

/// Id of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SessionId(pub u64);

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Session and sequence number of a proposal. Encoded before the command, 8 bytes each, little endian.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionTag {
    /// Id of the session.
    pub session: SessionId,
    /// Sequence number, starting at 1.
    pub seq: u64,
}

impl SessionTag {
    pub(crate) const BYTES: usize = 16;

    /// Encodes the tag as it precedes the command in the log.
    pub fn encode(self) -> [u8; Self::BYTES] {
        let whole = u128::from(self.session.0) | u128::from(self.seq) << 64;
        whole.to_le_bytes()
    }

    /// Splits a body into the tag and the command.
    pub fn decode(body: &Bytes) -> Option<(Self, Bytes)> {
        let (session, rest) = body.split_first_chunk::<8>()?;
        let (seq, _) = rest.split_first_chunk::<8>()?;
        let tag = Self {
            session: SessionId(u64::from_le_bytes(*session)),
            seq: u64::from_le_bytes(*seq),
        };
        Some((tag, body.slice(Self::BYTES..)))
    }
}

/// Result of checking a proposal against its session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admission {
    /// First proposal with this number. Apply it, then call `Sessions::keep` with the reply.
    New,
    /// Already applied, with this reply.
    Repeated(Bytes),
    /// Already applied; the reply is no longer kept.
    NotKept,
    /// The session does not exist.
    NoSession,
    /// The number is older than the session's window, so the outcome is unknown.
    Passed,
    /// The number was already used for another command.
    Reused(Refusal),
}

/// All sessions with their applied sequence numbers and kept replies.
#[derive(Clone, Debug, Default)]
pub struct Sessions {
    expiry: Expiry,
    windows: SharedMap<u64, AppliedWindow>,
    replies: KeptReplies,
    pub owners: SessionOwners,
}

/// Bitmap of the recently applied sequence numbers of a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AppliedWindow {
    pub(super) highest: u64,
    /// Bit `n` is set if `highest - n` was applied. The first word holds the lowest bits.
    pub(super) applied: [u64; 4],
}

impl AppliedWindow {
    fn applied(&self, seq: u64) -> bool {
        let behind = self.highest - seq;
        let word = usize::try_from(behind / 64)
            .ok()
            .and_then(|at| self.applied.get(at));
        word.is_some_and(|word| word >> (behind % 64) & 1 == 1)
    }

    /// Marks `seq` as applied. Shifts the bitmap if it is the new highest number.
    fn apply(&mut self, seq: u64) {
        if seq > self.highest {
            for _ in 0..(seq - self.highest).min(SESSION_WINDOW) {
                let mut carry = 0;
                for word in &mut self.applied {
                    let next = *word >> 63;
                    *word = *word << 1 | carry;
                    carry = next;
                }
            }
            self.highest = seq;
        }
        let behind = self.highest - seq;
        let word = usize::try_from(behind / 64)
            .ok()
            .and_then(|at| self.applied.get_mut(at));
        if let Some(word) = word {
            *word |= 1 << (behind % 64);
        }
    }
}

impl Sessions {
    pub(super) const fn is_empty(&self) -> bool {
        self.windows.is_empty()
    }

    pub(super) fn is_open(&self, id: SessionId) -> bool {
        self.windows.get(&id.0).is_some()
    }

    /// Opens a session, for a client with its quota if one is named.
    pub(super) fn open(
        &mut self,
        id: u64,
        ttl_ms: u64,
        client: Option<(&str, usize)>,
    ) -> Result<SessionId, Refusal> {
        let mut most = MAX_SESSIONS;
        if let Some((client, quota)) = client {
            self.owners.check(client, quota)?;
            most -= RESERVED_SESSIONS;
        }
        if self.windows.len() >= most {
            let message =
                format!("{most} sessions are open, a fixed limit; close some, or wait until some end");
            return Err(Refusal::new(codes::TOO_MANY_SESSIONS, message));
        }
        self.windows.insert(id, AppliedWindow::default());
        self.expiry.renew(id, ttl_ms);
        if let Some((client, _)) = client {
            self.owners.insert(id, client);
        }
        Ok(SessionId(id))
    }

    pub(super) fn renew(&mut self, id: SessionId) -> Option<()> {
        let deadline = self.expiry.get(id.0)?;
        // Otherwise the time to live already starts at the next tick.
        if deadline.at_ms.is_some() {
            self.expiry.renew(id.0, deadline.ttl_ms);
        }
        Some(())
    }

    pub(super) fn close(&mut self, id: SessionId) -> Option<()> {
        self.windows.get(&id.0)?;
        self.expiry.remove(id.0);
        self.remove(id.0);
        Some(())
    }

    /// Removes everything but the deadline of a session.
    fn remove(&mut self, id: u64) {
        self.replies.drop_session(&self.owners.get(id), id);
        self.windows.remove(&id);
        self.owners.remove(id);
    }

    /// Checks a proposal and restarts the session's time to live.
    pub fn admit(&mut self, tag: SessionTag, crc: u32) -> Admission {
        let Some(window) = self.windows.get(&tag.session.0).copied() else {
            return Admission::NoSession;
        };
        self.renew(tag.session);
        if tag.seq == 0 || window.highest.saturating_sub(tag.seq) >= SESSION_WINDOW {
            return Admission::Passed;
        }
        if tag.seq > window.highest
            || !window.applied(tag.seq)
            || rivven_types::internal::is_planted("applied-twice")
        {
            return Admission::New;
        }
        match self.replies.get((tag.session.0, tag.seq)) {
            Some(kept) if kept.crc == crc => Admission::Repeated(kept.reply.clone()),
            Some(_) => {
                let message = format!(
                    "number {} of session {} was used for another command; give each its own",
                    tag.seq, tag.session
                );
                Admission::Reused(Refusal::new(codes::SESSION_NUMBER_REUSED, message))
            }
            None => Admission::NotKept,
        }
    }

    /// Stores the reply to an admitted proposal, answered by the log entry at `index`. If there is no more space, the
    /// client that takes the most loses replies if `fairly`, otherwise the one with the oldest.
    pub(crate) fn keep(&mut self, tag: SessionTag, index: u64, crc: u32, reply: &Bytes, fairly: bool) {
        let id = tag.session.0;
        let Some(window) = self.windows.get_mut(&id) else {
            return;
        };
        let earlier_highest = window.highest;
        window.apply(tag.seq);
        let owner = self.owners.get(id);
        // Only the numbers of the earlier window can have replies.
        let first = earlier_highest.saturating_sub(SESSION_WINDOW) + 1;
        let last_passed = window.highest.saturating_sub(SESSION_WINDOW);
        for seq in first..=last_passed.min(earlier_highest) {
            self.replies.remove(&owner, (id, seq));
        }
        if reply.len() <= MAX_KEPT_REPLY_BYTES {
            let reply = reply.clone();
            // Cannot fail: an admitted number has no reply yet, and each log entry answers one proposal.
            let _ = self
                .replies
                .insert(&owner, (id, tag.seq), KeptReply { index, crc, reply });
        }
        self.replies.trim(fairly);
    }

    /// Ends idle sessions, and starts the time to live of those that were used since the last tick.
    pub(super) fn tick(&mut self, now_ms: u64) {
        for _ in 0..MAX_ENDED_PER_TICK {
            let Some(id) = self.expiry.pop(now_ms) else { break };
            self.remove(id);
        }
        self.expiry.begin(now_ms);
    }

    /// Restores a reply from a snapshot. Returns false, without any change, if the proposal or the log entry already
    /// has one.
    #[must_use]
    pub(super) fn restore_reply(&mut self, id: u64, seq: u64, kept: KeptReply) -> bool {
        self.replies.insert(&self.owners.get(id), (id, seq), kept)
    }

    /// Iterates over all sessions: id, deadline, applied sequence numbers.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, Deadline, AppliedWindow)> {
        let with = |(id, deadline)| Some((id, deadline, *self.windows.get(&id)?));
        self.expiry.iter().filter_map(with)
    }

    /// Iterates over all kept replies: session, sequence number, reply.
    pub(super) fn replies(&self) -> impl Iterator<Item = (u64, u64, &KeptReply)> {
        self.replies.iter()
    }

    /// Number of sessions and number of kept replies.
    pub const fn lens(&self) -> (usize, usize) {
        (self.windows.len(), self.replies.len())
    }

    pub(super) fn insert(&mut self, id: u64, deadline: Deadline, window: AppliedWindow) {
        self.expiry.insert(id, deadline);
        self.windows.insert(id, window);
    }

    /// Restores the client of a session from a snapshot. `None` if the session does not exist, or has a client already.
    pub(super) fn restore_owner(&mut self, id: u64, client: &str) -> Option<()> {
        self.windows.get(&id)?;
        let owned = self.owners.len();
        self.owners.insert(id, client);
        (self.owners.len() > owned).then_some(())
    }

    /// Whether the session of a snapshot's reply exists and has applied the sequence number.
    pub(super) fn expects(&self, id: u64, seq: u64) -> bool {
        let window = self.windows.get(&id);
        window.is_some_and(|window| seq <= window.highest && window.applied(seq))
    }
}

pub(super) fn check_ttl(ttl_ms: u64) -> Result<(), Refusal> {
    if (MIN_SESSION_TTL_MS..=MAX_SESSION_TTL_MS).contains(&ttl_ms) {
        return Ok(());
    }
    let message = format!(
        "a session's time of {ttl_ms} ms is not within {MIN_SESSION_TTL_MS} to {MAX_SESSION_TTL_MS} ms, a fixed \
         range; choose one that is"
    );
    Err(Refusal::new(codes::TTL_OUT_OF_RANGE, message))
}
