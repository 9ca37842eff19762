//! Calls and types of openraft 0.10.0-alpha.37, and the guards against its faults.

mod hand_over;
mod send_times;
mod snapshot_install;
#[cfg(test)]
mod tests;
mod timer;

use std::{
    future::{Ready, ready},
    io,
    marker::PhantomData,
    sync::Arc,
    time::Duration,
};

use openraft::{
    Config, Raft,
    errors::Fatal,
    raft::{AppendEntriesRequest, AppendEntriesResponse, StreamAppendError, StreamAppendResult, VoteRequest},
    storage::RaftStateMachine,
};
use rivven_raft_client::{command::LogCommand, config::Timing};
use rivven_transport_rpc::TaskGroup;

pub(crate) use self::{
    hand_over::limit_hand_over, send_times::SendTimes, snapshot_install::SnapshotInstaller,
    timer::start_election_timer,
};
use crate::{
    core::later_commit,
    runtime::scope::{CoreTimeouts, VOTE_TIMEOUT},
    types::{LogEntry, ServerWatch, TypeConfig, Vote, WriteResults},
    wire::WireAppendResponse,
};

pub(crate) type AppendResponse = AppendEntriesResponse<TypeConfig>;

pub(crate) type StreamResponse = StreamAppendResult<TypeConfig>;

pub(crate) fn configure(config: &mut Config, backoff: &str) {
    config.backoff = backoff.to_owned();
}

pub(crate) fn watch_servers(
    raft: &Raft<TypeConfig, impl RaftStateMachine<TypeConfig>>,
    _: &TaskGroup,
) -> ServerWatch {
    raft.server_metrics()
}

pub(crate) async fn write_many(
    raft: &Raft<TypeConfig, impl RaftStateMachine<TypeConfig>>,
    commands: Vec<LogCommand>,
) -> Result<WriteResults, Fatal<TypeConfig>> {
    raft.client_write_many(commands).await
}

pub(crate) const fn overrides_lease(request: &VoteRequest<TypeConfig>) -> bool {
    request.leadership_transfer
}

pub(crate) const fn override_lease(request: &mut VoteRequest<TypeConfig>, _own_vote: Vote) {
    request.leadership_transfer = true;
}

/// The core may purge entries that a closed replication stream is about to read. The stream would send the rest as if it
/// began at `start`. It copes with an empty result.
pub(crate) fn checked_read(mut entries: Vec<LogEntry>, start: u64) -> Vec<LogEntry> {
    if entries.first().is_some_and(|first| first.log_id.index != start) {
        entries.clear();
    }
    entries
}

/// The core reads entries only as the state machine takes them, so they can stay whole.
pub(crate) const fn entries_to_apply<S>(entries: S) -> S {
    entries
}

pub(crate) struct ApplyReader<R>(PhantomData<R>);

impl<R> ApplyReader<R> {
    pub(crate) fn new(_: R) -> Self {
        Self(PhantomData)
    }

    pub(crate) fn complete(&mut self, _: &mut LogEntry) -> Ready<io::Result<()>> {
        ready(Ok(()))
    }
}

/// The follower may run a release that does not remove a commit index of a later term by itself.
pub(crate) fn checked_request(request: AppendEntriesRequest<TypeConfig>) -> AppendEntriesRequest<TypeConfig> {
    later_commit::remove(request)
}

pub(crate) fn append_response(result: StreamAppendResult<TypeConfig>) -> AppendResponse {
    match result {
        // The request may have been cut to fit into a frame.
        Ok(last) => AppendResponse::PartialSuccess(last),
        Err(StreamAppendError::Conflict(_)) => AppendResponse::Conflict,
        Err(StreamAppendError::HigherVote(vote)) => AppendResponse::HigherVote(vote),
    }
}

/// The core takes no hint of where a follower's log ends.
pub(crate) fn stream_responses<S, F>(results: S, _log_end: F) -> S {
    results
}

impl From<AppendResponse> for WireAppendResponse {
    fn from(response: AppendResponse) -> Self {
        match response {
            // A receiver accepts all entries or none; only the sender splits requests.
            AppendResponse::Success | AppendResponse::PartialSuccess(_) => Self::Success,
            AppendResponse::Conflict => Self::Conflict,
            AppendResponse::HigherVote(vote) => Self::HigherVote(vote.into()),
        }
    }
}

/// Lifts the core's time limits for votes and for heartbeats, which suit neither a stalled disk nor a long link. The
/// calls have limits of their own.
pub(crate) fn core_timeouts(timing: Timing) -> Option<CoreTimeouts> {
    // The two limits are recognised by their durations, which no other timeout has.
    let lifted = timing.call_ttls();
    Some(Arc::new(move |timeout: Duration| {
        match lifted.contains(&timeout) {
            true => VOTE_TIMEOUT.max(timeout),
            false => timeout,
        }
    }))
}

pub(crate) const fn ends_at_first_answer<S>(_further_requests: &mut S) -> bool {
    false
}
