//! System state: the part of the replicated state that this library adds to every application, namely log
//! time, sessions, feature levels, member records and the digest.

mod command;
pub(super) mod digest;
mod encode;
mod feature;
pub mod membership;
mod needs;
mod refounding;
mod reply;
mod session;
mod session_owners;
mod session_replies;
#[cfg(test)]
mod tests;

use bytes::Bytes;

use self::{
    digest::DigestChain,
    membership::{MemberCommand, Records},
};
use crate::command::client::{Client, ClientCommand};

pub use self::membership::change::MemberError;
pub use self::membership::change::MemberOptions;
pub use self::needs::Needs;
pub(crate) use self::{refounding::Refoundings, session::Sessions};
pub use command::{SystemCommand, SystemResponse};
pub use feature::{BASE_LEVEL, Features, Levels, MAX_FEATURES, RIVVEN_FEATURE, RIVVEN_LEVEL};
pub use refounding::{MAX_REFOUNDINGS, Refound, Refounding, RefoundingCause};
pub use reply::Reply;
pub use session::{
    Admission, MAX_KEPT_REPLY_BYTES, MAX_SESSION_TTL_MS, MAX_SESSIONS, MIN_SESSION_TTL_MS, SESSION_WINDOW,
    SessionId, SessionTag,
};
pub use session_owners::RESERVED_SESSIONS;
pub use session_replies::MAX_SESSION_REPLY_BYTES;

/// Level of the feature `rivven` from which on a client without space for its replies does not cost others theirs.
const FAIR_REPLIES_LEVEL: u32 = 5;

/// Replicated state that accompanies every state machine.
#[derive(Clone, Debug, Default)]
pub struct System {
    /// Log time in milliseconds: the time that the leaders' ticks have reported so far.
    pub log_time_ms: u64,
    /// Open sessions, and the replies that they keep.
    pub sessions: Sessions,
    /// Supported and finalised feature levels.
    pub features: Features,
    /// Records of the members.
    pub members: Records,
    /// Digests of the applied entries.
    pub chain: DigestChain,
    /// Restores and recoveries that the group has gone through.
    pub refoundings: Refoundings,
}

impl System {
    /// Whether the system state needs ticks.
    pub const fn needs_ticks(&self) -> bool {
        !self.sessions.is_empty()
    }

    /// Applies a command other than a tick or a refounding.
    ///
    /// # Errors
    /// A level was finalised that this node does not support. The node must stop.
    pub fn apply(&mut self, index: u64, command: SystemCommand) -> Result<SystemResponse, String> {
        // Limits are checked before the proposal, but not again here: two releases with different limits
        // would otherwise apply the same log differently.
        Ok(match command {
            SystemCommand::Tick { .. } | SystemCommand::Refound(_) => SystemResponse::Done,
            SystemCommand::OpenSession { ttl_ms } => self.open_session(index, ttl_ms, None),
            SystemCommand::OpenNamedSession {
                session,
                ttl_ms,
                seen_ms,
            } => self.open_named_session(session, ttl_ms, seen_ms, None),
            SystemCommand::RenewSession { session } => session_response(self.sessions.renew(session)),
            SystemCommand::CloseSession { session } => session_response(self.sessions.close(session)),
            SystemCommand::Finalize {
                feature,
                level,
                checked,
            } => match self.features.finalize(&feature, level, checked)? {
                Ok(level) => SystemResponse::Finalized { level },
                Err(refusal) => SystemResponse::Refused(refusal),
            },
            SystemCommand::Member(command) => match self.members.apply(command) {
                Ok(()) => SystemResponse::Done,
                Err(refusal) => SystemResponse::Refused(refusal),
            },
        })
    }

    /// Opens a session, for a client with its quota if one is named.
    pub fn open_session(&mut self, index: u64, ttl_ms: u64, client: Option<(&str, usize)>) -> SystemResponse {
        let id = index.saturating_add(self.refoundings.offset);
        self.open(id, ttl_ms, client)
    }

    /// Applies [`SystemCommand::OpenNamedSession`], for a client with its quota if one is named.
    pub fn open_named_session(
        &mut self,
        session: SessionId,
        ttl_ms: u64,
        seen_ms: u64,
        client: Option<(&str, usize)>,
    ) -> SystemResponse {
        // The command is a repetition. `may_use` keeps any other client from using the session.
        if self.sessions.is_open(session) {
            return SystemResponse::SessionOpened { session };
        }
        if self.log_time_ms >= seen_ms.saturating_add(ttl_ms) {
            return SystemResponse::NoSession;
        }
        self.open(session.0, ttl_ms, client)
    }

    fn open(&mut self, id: u64, ttl_ms: u64, client: Option<(&str, usize)>) -> SystemResponse {
        match self.sessions.open(id, ttl_ms, client) {
            Ok(session) => SystemResponse::SessionOpened { session },
            Err(refusal) => SystemResponse::Refused(refusal),
        }
    }

    /// Whether `client`, or this cluster itself, may use a session. One that was opened before it could have an owner
    /// can be used by every client that may use all keys.
    pub fn may_use(&self, session: SessionId, client: Option<Client<'_>>) -> bool {
        let client = client.filter(|_| self.features.rivven_level() >= ClientCommand::OWN_LEASES_LEVEL);
        client.is_none_or(|client| match self.sessions.owners.get(session.0) {
            Some(owner) => *owner == *client.name,
            None => !client.is_restricted,
        })
    }

    /// Keeps the reply to the first proposal with its number, answered by the log entry at `index`.
    pub fn keep_reply(&mut self, tag: SessionTag, index: u64, crc: u32, reply: &Bytes) {
        let fairly = self.features.rivven_level() >= FAIR_REPLIES_LEVEL;
        self.sessions.keep(tag, index, crc, reply, fairly);
    }

    /// Restarts the group with a single member and fences the data directories of all others. Returns the time by
    /// which numbers continue: that of the refounding, or 0 below the level that uses it.
    pub fn refound(&mut self, refound: Refound) -> u64 {
        let is_timed = self.features.rivven_level() >= Refound::TIMED_LEVEL;
        let at_ms = if is_timed { refound.record.at_ms } else { 0 };
        let keeps_names = self.features.rivven_level() >= MemberCommand::NAMES_LEVEL;
        self.members.refound(&refound, keeps_names);
        self.refoundings.add(refound.record, at_ms);
        at_ms
    }

    /// Advances the log time. It never goes back: a new leader may not know the last tick yet.
    pub fn tick(&mut self, now_ms: u64) {
        self.log_time_ms = self.log_time_ms.max(now_ms);
        self.sessions.tick(self.log_time_ms);
    }
}

fn session_response(found: Option<()>) -> SystemResponse {
    found.map_or(SystemResponse::NoSession, |()| SystemResponse::Done)
}
