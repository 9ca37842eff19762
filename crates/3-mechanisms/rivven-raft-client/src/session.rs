//! Sessions, in which a proposal is applied exactly once.

mod exactly_once;
mod pool;

use std::{
    collections::BTreeSet,
    fmt,
    marker::PhantomData,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use crate::{
    ProposeError, SESSION_WINDOW, SessionId, StateMachine,
    system::{SystemCommand, SystemResponse},
};
use futures_util::{FutureExt, future::BoxFuture};
use rivven_transport_rpc::Outcome;
use rivven_types::internal::lock;
use tokio::{sync::Notify, time::Instant};

use crate::{
    Client, ProposalId,
    submit::{Proposer, proposal::ProposeOptions},
};

pub use self::pool::SessionPool;

/// Maximum number of attempts to open a session while the outcome is unknown.
const OPEN_ATTEMPTS: u32 = 4;

/// Session whose proposals are applied exactly once, even if they are repeated.
///
/// Expires when it was not used for its time to live in log time. Can be shared by reference for concurrent
/// proposals, at most [`SESSION_WINDOW`] at a time. Keeps its node or client alive.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use rivven_raft::{Fabric, keys::{KvCommand, KvStore}, RaftConfig, RaftNode};
///
/// let config = RaftConfig {
///     node_id: 1,
///     peers: vec![],
///     election_timeout_ms: 150..300,
///     heartbeat_interval_ms: 50,
/// };
/// let builder = RaftNode::builder(config).fabric(&Fabric::new());
/// let node = builder.state_machine(KvStore::new()).start().await?;
/// let session = node.open_session(Duration::from_secs(60)).await?;
/// session.propose(KvCommand::put("jobs/1", "mine"), Duration::from_secs(5)).await?;
/// session.close().await?;
/// # Ok(())
/// # }
/// ```
pub struct Session<S: StateMachine> {
    submitter: Submitter,
    id: SessionId,
    numbers: Mutex<Numbers>,
    freed: Notify,
    machine: PhantomData<fn() -> S>,
}

/// Node or client that submits the proposals of a session.
#[derive(Clone)]
pub struct Submitter {
    proposer: Arc<dyn Proposer + Send>,
    /// Time limit for opening, renewing and closing a session.
    timeout: Duration,
    /// See [`Self::holding`].
    _held: Option<Arc<dyn Send + Sync>>,
}

impl fmt::Debug for Submitter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Submitter").finish_non_exhaustive()
    }
}

impl Submitter {
    /// Submits through `client`.
    pub fn of_client<S: StateMachine>(client: &Client<S>, timeout: Duration) -> Self {
        Self::new(client.inner().clone(), timeout)
    }

    /// Creates a submitter, which keeps `proposer` alive.
    pub fn new(proposer: Arc<dyn Proposer + Send>, timeout: Duration) -> Self {
        Self {
            proposer,
            timeout,
            _held: None,
        }
    }

    /// Keeps `guard` until the submitter is dropped, for example to make a shutdown wait for its requests.
    #[must_use]
    pub fn holding(self, guard: impl Send + Sync + 'static) -> Self {
        Self {
            _held: Some(Arc::new(guard)),
            ..self
        }
    }

    /// Opens a session that expires when it was not used for `ttl`.
    ///
    /// # Errors
    /// [`ProposeError`], which says whether the command may have been applied.
    pub async fn open<S: StateMachine>(self, ttl: Duration) -> Result<Session<S>, ProposeError> {
        Ok(Session {
            id: open(self.proposer(), ttl, self.timeout).boxed().await?,
            submitter: self,
            numbers: Mutex::default(),
            freed: Notify::new(),
            machine: PhantomData,
        })
    }

    /// Node or client behind it.
    pub fn proposer(&self) -> &dyn Proposer {
        &*self.proposer
    }

    /// Proposes a command about an existing session.
    fn submit_command(
        &self,
        session: SessionId,
        command: SystemCommand,
    ) -> BoxFuture<'_, Result<(), ProposeError>> {
        async move {
            let response = self.proposer().submit_system(&command, self.timeout).await?;
            found(session, &response)
        }
        .boxed()
    }

    /// Restarts the time to live of `session`.
    pub fn renew(&self, session: SessionId) -> BoxFuture<'_, Result<(), ProposeError>> {
        self.submit_command(session, SystemCommand::RenewSession { session })
    }

    /// Closes `session`.
    pub fn close(&self, session: SessionId) -> BoxFuture<'_, Result<(), ProposeError>> {
        self.submit_command(session, SystemCommand::CloseSession { session })
    }
}

/// Sequence numbers of a session's proposals.
#[derive(Debug, Default)]
struct Numbers {
    last: u64,
    /// Numbers of proposals without an outcome yet.
    outstanding: BTreeSet<u64>,
}

impl Numbers {
    /// Takes the next number; `None` if the lowest outstanding one would leave the window.
    fn take(&mut self) -> Option<u64> {
        let next = self.last + 1;
        let lowest = self.outstanding.first().copied().unwrap_or(next);
        if next - lowest >= SESSION_WINDOW {
            return None;
        }
        self.last = next;
        self.outstanding.insert(next);
        Some(next)
    }
}

/// Outstanding number, released when its proposal has an outcome or is dropped.
struct Outstanding<'a, S: StateMachine> {
    session: &'a Session<S>,
    seq: u64,
}

impl<S: StateMachine> Drop for Outstanding<'_, S> {
    fn drop(&mut self) {
        self.session.numbers().outstanding.remove(&self.seq);
        self.session.freed.notify_waiters();
    }
}

impl<S: StateMachine> fmt::Debug for Session<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Session").field(&self.id).finish()
    }
}

impl<S: StateMachine> Session<S> {
    /// Id of the session, valid on every node.
    #[must_use]
    pub const fn id(&self) -> SessionId {
        self.id
    }

    /// Applies `command` exactly once and returns the response. Repeats the proposal through the current leader
    /// until the outcome is known or `within` has passed.
    ///
    /// Cancel safety: if the future is dropped, the outcome is unknown. The command is applied at most once.
    ///
    /// # Errors
    /// Like `RaftNode::propose`. The outcome is unknown if the deadline passed after an attempt, or if the
    /// session has expired.
    pub async fn propose(&self, command: S::Command, within: Duration) -> Result<S::Response, ProposeError> {
        let started = Instant::now();
        let numbered = tokio::time::timeout(within, self.number()).await;
        let numbered = numbered.map_err(|_| ProposeError::Overloaded)?;
        let options = ProposeOptions {
            deadline: within.saturating_sub(started.elapsed()),
            id: Some(ProposalId {
                session: self.id,
                seq: numbered.seq,
            }),
        };
        self.submitter.proposer().propose::<S>(command, options).await
    }

    /// Restarts the session's time to live. Every proposal does so too.
    ///
    /// # Errors
    /// [`ProposeError::SessionLost`] if the session has expired.
    pub async fn renew(&self) -> Result<(), ProposeError> {
        self.submitter.renew(self.id).await
    }

    /// Closes the session and frees its data in the replicated state.
    ///
    /// # Errors
    /// [`ProposeError::SessionLost`] if the session had already expired.
    pub async fn close(self) -> Result<(), ProposeError> {
        self.submitter.close(self.id).await
    }

    async fn number(&self) -> Outstanding<'_, S> {
        loop {
            let freed = self.freed.notified();
            if let Some(seq) = self.numbers().take() {
                return Outstanding { session: self, seq };
            }
            freed.await;
        }
    }

    fn numbers(&self) -> MutexGuard<'_, Numbers> {
        // No critical section can leave the numbers inconsistent.
        lock(&self.numbers)
    }
}

impl<S: StateMachine> Client<S> {
    /// Opens a session that expires when it was not used for `ttl` of log time. `ttl` must be from
    /// [`MIN_SESSION_TTL_MS`](crate::MIN_SESSION_TTL_MS) to
    /// [`MAX_SESSION_TTL_MS`](crate::MAX_SESSION_TTL_MS).
    ///
    /// # Errors
    /// Like [`Self::propose`]. The request is repeated while its outcome is unknown; a session opened by a lost
    /// request expires by itself.
    pub async fn open_session(&self, ttl: Duration) -> Result<Session<S>, ProposeError> {
        Submitter::of_client(self, self.timeout).open(ttl).await
    }

    /// Restarts a session's time to live.
    ///
    /// # Errors
    /// [`ProposeError::SessionLost`] if the session has expired.
    pub async fn renew_session(&self, session: SessionId) -> Result<(), ProposeError> {
        Submitter::of_client(self, self.timeout).renew(session).await
    }

    /// Closes a session.
    ///
    /// # Errors
    /// [`ProposeError::SessionLost`] if the session had already expired.
    pub async fn close_session(&self, session: SessionId) -> Result<(), ProposeError> {
        Submitter::of_client(self, self.timeout).close(session).await
    }
}

/// Opens a session whose id the log assigns.
async fn open(proposer: &dyn Proposer, ttl: Duration, within: Duration) -> Result<SessionId, ProposeError> {
    let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
    let deadline = Instant::now() + within;
    let mut attempts = 0;
    let opened = loop {
        attempts += 1;
        let left = deadline.saturating_duration_since(Instant::now());
        match proposer
            .submit_system(&SystemCommand::OpenSession { ttl_ms }, left)
            .await
        {
            // A session that was opened without an answer expires by itself.
            Err(error)
                if error.outcome() == Outcome::Unknown
                    && attempts < OPEN_ATTEMPTS
                    && Instant::now() < deadline => {}
            Err(ProposeError::NoLeader { cause, .. }) => {
                return Err(ProposeError::NoLeader {
                    waited: within,
                    cause,
                });
            }
            outcome => break outcome?,
        }
    };
    match opened {
        SystemResponse::SessionOpened { session } => {
            proposer.note_lease(ttl);
            Ok(session)
        }
        other => Err(other.unexpected()),
    }
}

fn found(session: SessionId, response: &SystemResponse) -> Result<(), ProposeError> {
    match response {
        SystemResponse::Done => Ok(()),
        SystemResponse::NoSession => Err(ProposeError::SessionLost {
            session,
            cause: "it has ended".into(),
        }),
        other => Err(other.unexpected()),
    }
}
