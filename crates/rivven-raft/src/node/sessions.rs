//! Sessions of a node, and its digests and log time.

use std::time::Duration;

use rivven_raft_client::{Digest, ProposeError, Session, SessionId, StateMachine, session::Submitter};

use super::RaftNode;

/// Time limit of a node for opening, renewing and closing a session, and for finalising a feature level.
pub(super) const SYSTEM_DEADLINE: Duration = Duration::from_secs(5);

impl<S: StateMachine> RaftNode<S> {
    /// Opens a session that expires when it was not used for `ttl` of log time. `ttl` must be from
    /// [`MIN_SESSION_TTL_MS`](crate::sessions::MIN_SESSION_TTL_MS) to [`MAX_SESSION_TTL_MS`](crate::sessions::MAX_SESSION_TTL_MS).
    ///
    /// # Errors
    /// Like [`Self::propose`]. The request is repeated while its outcome is unknown; a session opened by a lost
    /// request expires by itself.
    pub async fn open_session(&self, ttl: Duration) -> Result<Session<S>, ProposeError> {
        self.session_submitter().open(ttl).await
    }

    /// Restarts a session's time to live.
    ///
    /// # Errors
    /// [`ProposeError::SessionLost`] if the session has expired.
    pub async fn renew_session(&self, session: SessionId) -> Result<(), ProposeError> {
        self.session_submitter().renew(session).await
    }

    /// Closes a session.
    ///
    /// # Errors
    /// [`ProposeError::SessionLost`] if the session had already expired.
    pub async fn close_session(&self, session: SessionId) -> Result<(), ProposeError> {
        self.session_submitter().close(session).await
    }

    /// Digest of everything that this node has applied; `None` before the first entry.
    ///
    /// Comparable with the digest of another replica at the same index.
    pub async fn digest(&self) -> Option<Digest> {
        self.inner()
            .shared
            .read_system(|system| system.chain.last())
            .await
    }

    /// Digest at `index`. Kept for the last entry and for the last 64 multiples of 1,024.
    pub async fn digest_at(&self, index: u64) -> Option<Digest> {
        self.inner()
            .shared
            .read_system(|system| system.chain.at(index))
            .await
    }

    /// Log time in milliseconds, as far as this node has applied the log.
    pub async fn log_time_ms(&self) -> u64 {
        self.inner().shared.read_system(|system| system.log_time_ms).await
    }

    fn session_submitter(&self) -> Submitter {
        self.submitter(SYSTEM_DEADLINE)
    }
}
