//! Proposals in a session of their own, which costs no round trip.
//!
//! The client names the session itself, and opens it in the message that carries the command. Two rules keep a delayed
//! copy of that message from opening the session again, and so from applying the command twice:
//!
//! - The client closes the session only if its first message was answered. Then there is no other copy.
//! - Otherwise the session expires. By then the log time has passed the limit that the message names.

use std::{
    hash::{BuildHasher as _, Hasher as _, RandomState},
    time::Duration,
};

use futures_util::FutureExt as _;
use rivven_raft_proto::{
    MAX_SESSION_TTL_MS, ProposeError, SessionId, StateMachine,
    system::{SystemCommand, SystemResponse},
};
use rivven_transport_rpc::Outcome;
use tokio::time::{Instant, timeout};

use super::open;
use crate::{
    Client, ProposalId,
    client::Inner,
    submit::{
        Proposal, ProposeResult, Proposer, may_retry,
        proposal::{response, system_response},
        submit, submit_many,
    },
};

/// Time after which the session expires, in addition to the time limit of its proposal.
const SESSION_MARGIN: Duration = Duration::from_secs(60);

/// Time for the request that closes a session to leave. Its answer is of no use, and takes two round trips.
const CLOSE_TIME: Duration = Duration::from_millis(20);

impl<S: StateMachine> Client<S> {
    /// Like [`Self::propose_with`], in a [session](Self::open_session) of its own: repeats `command` until its outcome is
    /// known or `within` has passed, and applies it once.
    ///
    /// From level 9 of the feature `rivven` on, this takes no more round trips than a plain proposal. It still writes three
    /// entries to the log, so keep a session open for many commands.
    ///
    /// Cancel safety: if the future is dropped, the outcome is unknown. The command is applied at most once.
    ///
    /// # Errors
    /// Like [`Session::propose`](crate::Session::propose).
    pub async fn propose_exactly_once(
        &self,
        command: S::Command,
        within: Duration,
    ) -> Result<S::Response, ProposeError> {
        let random = RandomState::new().build_hasher().finish();
        let session = SystemCommand::named_session(random);
        let id = Some(ProposalId { session, seq: 1 });
        let mut write = OwnSession {
            client: self.inner(),
            session,
            proposal: Proposal::of::<S>(&command, id)?,
            within,
            deadline: Instant::now() + within,
        };
        drop(command);
        let reply = write.run().boxed().await?;
        let session = write.session;
        response(&reply, Some(ProposalId { session, seq: 1 }))
    }
}

/// Proposal with the session that exists only for it.
struct OwnSession<'a> {
    client: &'a Inner,
    session: SessionId,
    proposal: Proposal,
    within: Duration,
    deadline: Instant,
}

impl OwnSession<'_> {
    async fn run(&mut self) -> ProposeResult {
        let Some(seen_ms) = self.client.log_time_ms(self.deadline).await else {
            return self.run_in_assigned_session().await;
        };
        let open = Proposal::of_system(&SystemCommand::OpenNamedSession {
            session: self.session,
            ttl_ms: u64::try_from(self.ttl().as_millis()).unwrap_or(u64::MAX),
            seen_ms,
        })?;
        let both = vec![Ok(open.clone()), Ok(self.proposal.clone())];
        let mut outcomes = submit_many(self.client, both, self.time_left()).await.into_iter();
        let (Some(opened), Some(written)) = (outcomes.next(), outcomes.next()) else {
            return Err(unknown("the outcome was lost"));
        };
        match opened.and_then(|reply| system_response(&reply)) {
            Ok(SystemResponse::SessionOpened { .. }) => {
                let written = match written {
                    Err(error) if error.outcome() == Outcome::Unknown => self.repeat().await,
                    known => known,
                };
                self.close().await;
                written
            }
            // The log time was too old. Without its session, the command has had no effect.
            Ok(_) => self.run_in_assigned_session().await,
            Err(error) if error.outcome() == Outcome::Unknown => {
                self.open_again(open).await?;
                self.repeat().await
            }
            Err(not_done) => Err(self.with_whole_wait(not_done)),
        }
    }

    /// Has the log assign the id of the session, which takes round trips of its own.
    async fn run_in_assigned_session(&mut self) -> ProposeResult {
        let opened = open(self.client, self.ttl(), self.time_left()).await;
        self.session = opened.map_err(|error| self.with_whole_wait(error))?;
        let proposal = self.proposal.in_session(self.session);
        let written = submit(self.client, proposal, self.time_left()).await;
        self.close().await;
        written
    }

    /// Repeats `open` until the session is known to exist.
    async fn open_again(&self, open: Proposal) -> Result<(), ProposeError> {
        loop {
            let reply = submit(self.client, open.clone(), self.time_left()).await;
            match reply.and_then(|reply| system_response(&reply)) {
                Ok(SystemResponse::SessionOpened { .. }) => return Ok(()),
                Ok(_) => return Err(unknown("the session of the command has ended")),
                Err(error) if !may_retry(self.deadline).await => return Err(still_unknown(error)),
                Err(_) => {}
            }
        }
    }

    /// Repeats the command after an attempt that may have applied it. So no error means "not done" any more.
    async fn repeat(&self) -> ProposeResult {
        let written = submit(self.client, self.proposal.clone(), self.time_left()).await;
        written.map_err(still_unknown)
    }

    /// A session that this fails to close expires by itself.
    async fn close(&self) {
        let client: &dyn Proposer = self.client;
        let session = self.session;
        let close = SystemCommand::CloseSession { session };
        let _ = timeout(CLOSE_TIME, client.submit_system(&close, self.within)).await;
    }

    /// Makes `error` name the caller's time limit, and not the part of it that the last step had.
    fn with_whole_wait(&self, mut error: ProposeError) -> ProposeError {
        if let ProposeError::NoLeader { waited, .. } = &mut error {
            *waited = self.within;
        }
        error
    }

    fn ttl(&self) -> Duration {
        let ttl = self.within.saturating_add(SESSION_MARGIN);
        ttl.min(Duration::from_millis(MAX_SESSION_TTL_MS))
    }

    fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}

fn unknown(cause: &str) -> ProposeError {
    ProposeError::Unknown { cause: cause.into() }
}

/// Error of a repetition, when an earlier attempt may have applied the command.
fn still_unknown(error: ProposeError) -> ProposeError {
    match error.outcome() {
        Outcome::Unknown => error,
        _ => unknown(&error.to_string()),
    }
}
