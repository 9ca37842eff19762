//! Calls and types of the stable openraft.

mod prefetch;
mod tasks;

use std::{
    future::{Ready, ready},
    pin::Pin,
    time::Duration,
};

use futures_util::{
    FutureExt as _, Stream, StreamExt as _, TryStreamExt as _,
    future::BoxFuture,
    stream::{BoxStream, Peekable},
};
use openraft::{
    Config, Raft,
    async_runtime::watch::{Watch as _, WatchReceiver as _, WatchSender as _},
    errors::{Fatal, RPCError, RaftError},
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, ConflictHint, StreamAppendResult, VoteRequest,
        WriteOption,
    },
    storage::RaftStateMachine,
};
use openraft_rt_tokio::TokioWatch;
use rivven_raft_client::{command::LogCommand, config::Timing};
use rivven_transport_rpc::TaskGroup;
use tokio::time::Instant;

pub(crate) use self::{
    prefetch::{ApplyReader, entries_to_apply},
    tasks::{limit_hand_over, start_election_timer},
};
use crate::{
    core::network::append::Appended,
    runtime::{
        clock::NodeInstant,
        scope::{CoreTimeouts, current_clock_speed},
    },
    state::snapshot::SnapshotData,
    types::{LogEntry, LogId, RaftServerMetrics, ServerWatch, Snapshot, TypeConfig, Vote, WriteResults},
    wire::WireAppendResponse,
};

/// Result of a single append request, as the core takes and returns it.
pub(crate) type AppendResponse = AppendResult<TypeConfig>;

/// Result of a request in a stream of appends, as the core takes it.
pub(crate) type StreamResponse = AppendResult<TypeConfig>;

/// Sets the pauses between attempts to reach a peer, and leaves the heartbeats to [`Heartbeats`].
///
/// [`Heartbeats`]: crate::core::heartbeats::Heartbeats
pub(crate) fn configure(config: &mut Config, backoff: &str) {
    config.backoff = Some(backoff.to_owned());
    config.enable_tick = false;
}

/// Watch that changes only with the vote, the role, the leader and the members.
///
/// The core's own watch also has the time of the leader's last message, so each append would wake all its receivers.
pub(crate) fn watch_servers(
    raft: &Raft<TypeConfig, impl RaftStateMachine<TypeConfig>>,
    group: &TaskGroup,
) -> ServerWatch {
    let read = |watch: &mut ServerWatch| RaftServerMetrics {
        last_leader_contact: None,
        ..watch.borrow_and_update().clone()
    };
    let mut all = raft.server_metrics();
    let (sender, receiver) = TokioWatch::channel(read(&mut all));
    drop(group.spawn_essential("raft-server-metrics", async move {
        while all.changed().await.is_ok() {
            sender.send_if_different(read(&mut all));
        }
    }));
    receiver
}

/// Appends `commands` as adjacent entries.
pub(crate) async fn write_many(
    raft: &Raft<TypeConfig, impl RaftStateMachine<TypeConfig>>,
    commands: Vec<LogCommand>,
) -> Result<WriteResults, Fatal<TypeConfig>> {
    raft.client_write_many(commands, WriteOption::default()).await
}

/// Returns whether `request` asks its receiver to vote although a leader's lease is running.
pub(crate) const fn overrides_lease(request: &VoteRequest<TypeConfig>) -> bool {
    request.leadership_transfer_from.is_some()
}

/// Lets `request` override the lease of the leader that the receiver has voted for with `own_vote`.
///
/// The core expects the vote of the leader that has handed over, but the wire has only a flag. It is enough, because
/// the core refuses every request whose term is not later than that of `own_vote`.
pub(crate) const fn override_lease(request: &mut VoteRequest<TypeConfig>, own_vote: Vote) {
    request.leadership_transfer_from = Some(own_vote);
}

/// Returns the entries that the log has returned for a follower, which begin at the index `start`.
pub(crate) const fn checked_read(entries: Vec<LogEntry>, _start: u64) -> Vec<LogEntry> {
    entries
}

/// Returns the request that a follower is sent for a `request` of the core.
pub(crate) const fn checked_request(
    request: AppendEntriesRequest<TypeConfig>,
) -> AppendEntriesRequest<TypeConfig> {
    request
}

pub(crate) fn append_response(result: StreamAppendResult<TypeConfig>) -> AppendResponse {
    result.map_err(AppendError::from)
}

/// Converts the results of a stream of appends for the core. `log_end` asks the follower for its last entry.
///
/// A conflict gets that entry as a hint. Without one, the core would search for it with requests of eight entries, each
/// of which takes several round trips.
pub(crate) fn stream_responses<'s>(
    results: BoxStream<'s, Appended>,
    log_end: impl Fn() -> BoxFuture<'s, Option<LogId>> + Copy + Send + 's,
) -> BoxStream<'s, Result<StreamResponse, RPCError<TypeConfig>>> {
    let convert = move |result| async move {
        let mut response = append_response(result);
        if let Err(AppendError::Conflict { hint, .. }) = &mut response {
            *hint = log_end().await.map(|last| ConflictHint::new(vec![last]));
        }
        Ok(response)
    };
    results.and_then(convert).boxed()
}

impl From<AppendResponse> for WireAppendResponse {
    fn from(response: AppendResponse) -> Self {
        match response {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote.into()),
        }
    }
}

/// Passes received snapshots to the core.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotInstaller {}

impl SnapshotInstaller {
    /// Waits until the core can take a snapshot.
    pub(crate) fn turn(&self) -> Ready<InstallTurn> {
        ready(InstallTurn {})
    }
}

/// Right to pass one snapshot to the core.
pub(crate) struct InstallTurn {}

impl InstallTurn {
    /// Brings the node up to a snapshot from the leader with `vote`. Returns the vote of the node.
    pub(crate) async fn install(
        self,
        raft: Raft<TypeConfig, impl RaftStateMachine<TypeConfig, SnapshotData = SnapshotData>>,
        vote: Vote,
        snapshot: Snapshot<SnapshotData>,
    ) -> Result<Vote, RaftError<TypeConfig>> {
        Ok(raft.install_full_snapshot(vote, snapshot).await?.vote)
    }
}

/// Takes append requests from the core, so that no answer counts as a later sign of the follower than it is.
#[derive(Debug, Default)]
pub(crate) struct SendTimes {}

impl SendTimes {
    /// Takes the next request. `is_unanswered` says whether an earlier one still waits for its answer.
    pub(crate) async fn next_request(
        &mut self,
        requests: &mut (impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin),
        _is_unanswered: bool,
    ) -> Option<AppendEntriesRequest<TypeConfig>> {
        requests.next().await
    }
}

/// Lets votes and heartbeats outlast the core's time limits: this version does so by itself.
pub(crate) const fn core_timeouts(_: Timing) -> Option<CoreTimeouts> {
    None
}

/// Returns whether the core ends this stream of requests at its first answer, and ignores all later ones. It does so
/// with a *probe*, a single request that looks for the end of the follower's log.
pub(crate) fn ends_at_first_answer(further_requests: &mut Peekable<impl Stream + Unpin>) -> bool {
    matches!(Pin::new(further_requests).peek().now_or_never(), Some(None))
}

impl openraft_rt::Instant for NodeInstant {
    fn now() -> Self {
        Self::from_tokio(Instant::now())
    }

    fn checked_add(&self, later: Duration) -> Option<Self> {
        let later = current_clock_speed().real_time(later);
        self.to_tokio().checked_add(later).map(Self::from_tokio)
    }

    fn checked_sub(&self, earlier: Duration) -> Option<Self> {
        let earlier = current_clock_speed().real_time(earlier);
        self.to_tokio().checked_sub(earlier).map(Self::from_tokio)
    }
}
