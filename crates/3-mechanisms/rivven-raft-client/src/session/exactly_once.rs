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

use crate::{
    MAX_SESSION_TTL_MS, MIN_SESSION_TTL_MS, ProposeError, SessionId, StateMachine,
    system::{SystemCommand, SystemResponse},
};
use futures_util::FutureExt as _;
use rivven_transport_rpc::Outcome;
use tokio::time::{Instant, timeout};

use super::open;
use crate::{
    Client, ProposalId,
    client::Inner,
    submit::{
        Proposal, ProposeResult, Proposer, lost, may_retry,
        proposal::{response, system_response},
        submit, submit_many,
    },
};

/// Time after which the session expires, in addition to the time limit of its proposal. It is short, because a session
/// that cannot be closed counts against the client's quota.
const SESSION_MARGIN: Duration = Duration::from_millis(MIN_SESSION_TTL_MS);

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
        let Some(log_time) = self.client.log_time(self.deadline).await else {
            return self.run_in_assigned_session().await;
        };
        // The message may open the session only within this time after the log time that it names.
        let ttl = self.ttl(log_time.heard.elapsed());
        let open = Proposal::of_system(&SystemCommand::OpenNamedSession {
            session: self.session,
            ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX),
            seen_ms: log_time.ms,
        })?;
        let both = vec![Ok(open.clone()), Ok(self.proposal.clone())];
        let mut outcomes = submit_many(self.client, both, self.time_left()).await.into_iter();
        let (Some(opened), Some(written)) = (outcomes.next(), outcomes.next()) else {
            return Err(lost());
        };
        match opened.and_then(|reply| system_response(&reply)) {
            Ok(SystemResponse::SessionOpened { .. }) => {
                let written = match written {
                    Err(error) if error.outcome() == Outcome::Unknown => self.repeat(error).await,
                    known => known,
                };
                self.close().await;
                written
            }
            // The log time was too old. Without its session, the command has had no effect.
            Ok(_) => self.run_in_assigned_session().await,
            Err(error) if error.outcome() == Outcome::Unknown => match self.open_again(open).await {
                true => self.repeat(error).await,
                false => Err(error),
            },
            Err(not_done) => Err(self.with_whole_wait(not_done)),
        }
    }

    /// Has the log assign the id of the session, which takes round trips of its own.
    async fn run_in_assigned_session(&mut self) -> ProposeResult {
        let opened = open(self.client, self.ttl(Duration::ZERO), self.time_left()).await;
        self.session = opened.map_err(|error| self.with_whole_wait(error))?;
        let session = self.session;
        let proposal = self.proposal.clone().with_id(ProposalId { session, seq: 1 });
        let written = submit(self.client, proposal, self.time_left()).await;
        self.close().await;
        written
    }

    /// Repeats `open` until it has an outcome or the time is up. Returns whether the session exists.
    async fn open_again(&self, open: Proposal) -> bool {
        while may_retry(self.deadline).await {
            let reply = submit(self.client, open.clone(), self.time_left()).await;
            if let Ok(response) = reply.and_then(|reply| system_response(&reply)) {
                return matches!(response, SystemResponse::SessionOpened { .. });
            }
        }
        false
    }

    /// Repeats the command after an attempt that has ended with the `unknown` outcome. That error stays unless there is a
    /// reply: the error of a repetition could say that nothing was done.
    async fn repeat(&self, unknown: ProposeError) -> ProposeResult {
        if !may_retry(self.deadline).await {
            return Err(unknown);
        }
        let written = submit(self.client, self.proposal.clone(), self.time_left()).await;
        written.or(Err(unknown))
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

    fn ttl(&self, extra: Duration) -> Duration {
        let ttl = self.within.saturating_add(SESSION_MARGIN + extra);
        ttl.min(Duration::from_millis(MAX_SESSION_TTL_MS))
    }

    fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}
