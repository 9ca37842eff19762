//! [`SessionPool`]: a few sessions that all proposals of one sender share, so that each is applied once.
//!
//! The pool runs no task. A proposal opens a session if none is usable, and renews the session that it uses. A session
//! that nobody uses expires in the log.

use std::{pin::pin, sync::Mutex, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::join_all};
use rivven_transport_rpc::Outcome;
use rivven_types::internal::lock;
use tokio::{
    sync::{Notify, Semaphore},
    time::{Instant, timeout_at},
};

use super::{Numbers, Submitter, open};
use crate::{
    ProposalId, ProposeError, SESSION_WINDOW, SessionId, StateMachine,
    submit::{Proposal, Proposer, proposal::response, submit_counted},
    system::Reply,
};

/// Maximum number of sessions of a pool. A further one is opened only while the windows of the others are full.
const MAX_POOLED_SESSIONS: usize = 16;

/// Maximum number of proposals in flight; further ones wait in order. It leaves half of the windows free, because one
/// slow proposal blocks the window of its session.
const MAX_IN_FLIGHT: usize = 2_048;

const _: () = assert!(2 * MAX_IN_FLIGHT as u64 == MAX_POOLED_SESSIONS as u64 * SESSION_WINDOW);

/// Time after its last proposal during which a session is used again. Its time to live is longer by the time limit of a
/// proposal, so that it outlasts all repetitions.
const IDLE_TIME: Duration = Duration::from_secs(20);

/// Longest time limit of a proposal that a session outlasts.
const LONGEST_PROPOSAL: Duration = Duration::from_mins(10);

/// Sessions of one sender, which are opened on demand.
#[derive(Debug)]
pub struct SessionPool {
    sessions: Mutex<Vec<Pooled>>,
    in_flight: Semaphore,
    /// Held while a proposal opens a session or waits for room.
    opening: tokio::sync::Mutex<()>,
    freed: Notify,
}

#[derive(Debug)]
struct Pooled {
    id: SessionId,
    ttl: Duration,
    /// Time until which the session exists, unless the cluster has lost it.
    lasts_until: Instant,
    numbers: Numbers,
}

/// Number of a proposal in a session, released when it is dropped.
struct Ticket<'a> {
    pool: &'a SessionPool,
    id: ProposalId,
}

impl Default for SessionPool {
    fn default() -> Self {
        Self {
            sessions: Mutex::default(),
            in_flight: Semaphore::new(MAX_IN_FLIGHT),
            opening: tokio::sync::Mutex::default(),
            freed: Notify::new(),
        }
    }
}

impl SessionPool {
    /// Repeats `command` until its outcome is known or the time of `submitter` is up, and applies it once. Every call must
    /// submit for the same sender.
    ///
    /// Cancel safety: if the future is dropped, the outcome is unknown. The command is applied at most once.
    ///
    /// # Errors
    /// Like [`Session::propose`](crate::Session::propose).
    pub async fn propose<S: StateMachine>(
        &self,
        submitter: &Submitter,
        command: S::Command,
    ) -> Result<S::Response, ProposeError> {
        let unnumbered = ProposalId {
            session: SessionId(0),
            seq: 0,
        };
        let proposal = Proposal::of::<S>(&command, Some(unnumbered))?;
        drop(command);
        let submitted = self.submit(submitter.proposer(), proposal, submitter.timeout);
        let (reply, id) = submitted.boxed().await?;
        response(&reply, Some(id))
    }

    /// Closes the sessions that no proposal uses. One that fails to close expires by itself.
    pub async fn close(&self, submitter: &Submitter) {
        let idle = Vec::from_iter(lock(&self.sessions).extract_if(.., |session| session.is_idle()));
        join_all(idle.iter().map(|session| submitter.close(session.id))).await;
    }

    /// Id of a session that has probably not expired.
    #[must_use]
    pub fn open_session(&self) -> Option<SessionId> {
        let now = Instant::now();
        let sessions = lock(&self.sessions);
        let open = sessions.iter().find(|session| session.lasts_until > now);
        open.map(|session| session.id)
    }

    async fn submit(
        &self,
        proposer: &dyn Proposer,
        mut proposal: Proposal,
        within: Duration,
    ) -> Result<(Bytes, ProposalId), ProposeError> {
        let deadline = Instant::now() + within;
        // A restore may have ended all sessions of the pool, and each attempt finds that out for one.
        for _ in 0..=MAX_POOLED_SESSIONS {
            let waiting = Proposal::admit(std::slice::from_ref(&proposal), proposer.limits());
            let waiting = waiting.ok_or(ProposeError::Overloaded)?;
            // A free permit needs no timer. There is none while other proposals wait.
            let _permit = match self.in_flight.try_acquire() {
                Ok(permit) => Ok(permit),
                Err(_) => {
                    let permit = timeout_at(deadline, self.in_flight.acquire()).await;
                    permit.map_err(|_| no_session(within))?
                }
            };
            let needed_until = deadline.min(Instant::now() + LONGEST_PROPOSAL);
            let ticket = match self.take(needed_until) {
                Some(ticket) => ticket,
                None => Box::pin(self.await_ticket(proposer, needed_until, deadline, within)).await?,
            };
            drop(waiting);

            let id = ticket.id;
            proposal = proposal.with_id(id);
            let sent = Instant::now();
            let (reply, is_repeated) = submit_counted(proposer, proposal.clone(), deadline, within).await;
            let reply = reply?;
            match Reply::decode(&reply) {
                Some(Reply::NoSession) => lock(&self.sessions).retain(|session| session.id != id.session),
                Some(Reply::Response(_)) => {
                    self.confirm(id.session, sent);
                    return Ok((reply, id));
                }
                _ => return Ok((reply, id)),
            }
            // The session has ended early, for example through a restore. Only an earlier attempt can have had an effect.
            if is_repeated {
                return Ok((reply, id));
            }
            if Instant::now() >= deadline {
                break;
            }
        }
        let cause = "the cluster has lost the session of each attempt".into();
        Err(ProposeError::NoLeader {
            waited: within,
            cause,
        })
    }

    /// Waits for a number, in a new session if necessary. Nothing is done if this fails.
    async fn await_ticket(
        &self,
        proposer: &dyn Proposer,
        needed_until: Instant,
        deadline: Instant,
        within: Duration,
    ) -> Result<Ticket<'_>, ProposeError> {
        let opening = timeout_at(deadline, self.opening.lock()).await;
        let _opening = opening.map_err(|_| no_session(within))?;
        loop {
            let freed = pin!(self.freed.notified());
            if let Some(ticket) = self.take(needed_until) {
                return Ok(ticket);
            }
            if !self.make_room() {
                timeout_at(deadline, freed)
                    .await
                    .map_err(|_| no_session(within))?;
                continue;
            }
            let asked = Instant::now();
            let ttl = IDLE_TIME + within.min(LONGEST_PROPOSAL);
            let opened = open(proposer, ttl, deadline.saturating_duration_since(asked)).await;
            let id = opened.map_err(|error| not_done(error, within))?;
            lock(&self.sessions).push(Pooled {
                id,
                ttl,
                lasts_until: asked + ttl,
                numbers: Numbers::default(),
            });
        }
    }

    /// Takes a number in the oldest session that has room and lasts long enough. So the others fall idle after a burst.
    fn take(&self, needed_until: Instant) -> Option<Ticket<'_>> {
        let mut sessions = lock(&self.sessions);
        let mut lasting = sessions
            .iter_mut()
            .filter(|session| session.lasts_until >= needed_until);
        let id = lasting.find_map(|session| {
            let seq = session.numbers.take()?;
            let session = session.id;
            Some(ProposalId { session, seq })
        })?;
        Some(Ticket { pool: self, id })
    }

    /// Forgets expired sessions, and an idle one if the pool is full. Returns whether there is room for another.
    fn make_room(&self) -> bool {
        let now = Instant::now();
        let mut sessions = lock(&self.sessions);
        sessions.retain(|session| session.lasts_until > now || !session.is_idle());
        if sessions.len() >= MAX_POOLED_SESSIONS
            && let Some(idle) = sessions.iter().position(Pooled::is_idle)
        {
            sessions.remove(idle);
        }
        sessions.len() < MAX_POOLED_SESSIONS
    }

    /// Records that a proposal that was `sent` then has restarted the time to live of its session.
    fn confirm(&self, id: SessionId, sent: Instant) {
        if let Some(session) = lock(&self.sessions).iter_mut().find(|session| session.id == id) {
            session.lasts_until = session.lasts_until.max(sent + session.ttl);
        }
    }
}

impl Pooled {
    fn is_idle(&self) -> bool {
        self.numbers.outstanding.is_empty()
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let ProposalId { session: id, seq } = self.id;
        if let Some(session) = lock(&self.pool.sessions)
            .iter_mut()
            .find(|session| session.id == id)
        {
            session.numbers.outstanding.remove(&seq);
        }
        self.pool.freed.notify_waiters();
    }
}

fn no_session(waited: Duration) -> ProposeError {
    let cause = "earlier writes of this process were still waiting for the cluster".into();
    ProposeError::NoLeader { waited, cause }
}

/// Error of a proposal whose session could not be opened. The proposal itself was never sent.
fn not_done(error: ProposeError, waited: Duration) -> ProposeError {
    match error {
        ProposeError::NoLeader { cause, .. } | ProposeError::Unknown { cause } => {
            ProposeError::NoLeader { waited, cause }
        }
        error if error.outcome() == Outcome::Unknown => ProposeError::NoLeader {
            waited,
            cause: error.to_string(),
        },
        error => error,
    }
}
