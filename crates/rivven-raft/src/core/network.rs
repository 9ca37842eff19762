//! Connection of the consensus core to its peers through the transport.

pub(crate) mod append;
pub(crate) mod demand;
pub(crate) mod heartbeat;
mod hold;
mod link;
mod overlap;
mod pipeline;

use std::{
    future::Future,
    pin::pin,
    sync::{Arc, Mutex, OnceLock, atomic::Ordering},
    time::Duration,
};

use futures_util::{
    FutureExt, Stream, TryFutureExt as _,
    future::{BoxFuture, Either, select},
};
use metrics::Histogram;
use openraft::{
    OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2,
    base::BoxStream,
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, StreamAppendError,
        TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use openraft_rt::AsyncRuntime;
use rivven_raft_client::config::Timing;
use rivven_transport_rpc::{
    CallCtx, CallError, LinkEstimate, MAX_CALL_TIME, Method, PeerStatus, TransferCtx, Transport,
};
use rivven_types::NodeId;
use tokio::time::Instant;

use self::{
    append::Appended,
    demand::{Demand, Demands},
};
use crate::{
    core::{
        give_way::Silence,
        refill::AskLogEnd,
        vote_lease::VoteLease,
        write_metrics::{WriteMetrics, replicate_seconds},
    },
    runtime::NodeRuntime,
    snapshots::rate::SnapshotRate,
    state::{sender_check::SenderCheck, snapshot::SnapshotData},
    status::Metrics,
    types::{LogId, Member, Snapshot, TypeConfig, Vote},
    wire::{
        AppendEntries, InstallSnapshot, MAX_APPEND_BYTES, RequestPreVote, RequestVote, SNAPSHOT_PIECE_BYTES,
        TransferLeader, WireAppendResponse, WireSnapshotOffer, WireSnapshotReceipt, WireTransfer,
        WireTransferResponse, WireVoteRequest,
    },
};

/// Time without progress after which a snapshot transfer fails, for example because the peer's disk is slow.
const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit for the answer to a vote request. Longer than the delays between elections, because a vote counts
/// until the next term starts.
pub(crate) const VOTE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit for a peer to restore a received snapshot.
const INSTALL_TIMEOUT: Duration = Duration::from_mins(10);

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;
type StreamingResult<T> = Result<T, StreamingError<TypeConfig>>;

/// Factory of [`Peer`] clients for the nodes that the core connects to.
pub(crate) struct PeerFactory {
    pub(crate) transport: Transport,
    pub(crate) sender_check: Arc<SenderCheck>,
    pub(crate) snapshot_rate: Arc<SnapshotRate>,
    pub(crate) timing: Timing,
    pub(crate) silence: Arc<Silence>,
    pub(crate) demands: Arc<Demands>,
    /// Set once the core runs.
    pub(crate) metrics: Arc<OnceLock<Metrics>>,
    /// `None` while lease reads are off.
    pub(crate) vote_lease: Option<Arc<VoteLease>>,
    pub(crate) write_metrics: Arc<WriteMetrics>,
}

/// Client of the core for one peer and one kind of calls.
pub(crate) struct Peer {
    transport: Transport,
    sender_check: Arc<SenderCheck>,
    snapshot_rate: Arc<SnapshotRate>,
    timing: Timing,
    silence: Arc<Silence>,
    metrics: Arc<OnceLock<Metrics>>,
    /// Time of sending of the last heartbeat that was answered.
    answered: Mutex<Option<Instant>>,
    demand: Arc<Demand>,
    vote_lease: Option<Arc<VoteLease>>,
    write_metrics: Arc<WriteMetrics>,
    to: NodeId,
    stream: CallStream,
    replicated: Histogram,
}

#[derive(Clone, Copy, Debug)]
enum CallStream {
    Replication,
    Heartbeat,
    Snapshot,
}

impl PeerFactory {
    fn peer(&self, to: NodeId, place: &Member, stream: CallStream) -> Peer {
        // An address that the transport already has is newer than that of the membership.
        if self.transport.status(to) == PeerStatus::Unknown {
            self.transport.set_address(to, place.addr.clone());
        }
        self.sender_check.bind(to, place.instance);
        Peer {
            transport: self.transport.clone(),
            sender_check: Arc::clone(&self.sender_check),
            snapshot_rate: Arc::clone(&self.snapshot_rate),
            timing: self.timing,
            silence: Arc::clone(&self.silence),
            metrics: Arc::clone(&self.metrics),
            answered: Mutex::default(),
            demand: match stream {
                CallStream::Replication => self.demands.register(to),
                CallStream::Heartbeat | CallStream::Snapshot => Arc::default(),
            },
            vote_lease: self.vote_lease.clone(),
            write_metrics: Arc::clone(&self.write_metrics),
            to,
            stream,
            replicated: replicate_seconds(to),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for PeerFactory {
    type Network = Peer;

    async fn new_client(&mut self, target: NodeId, node: &Member) -> Peer {
        self.peer(target, node, CallStream::Replication)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &Member) -> Peer {
        self.peer(target, node, CallStream::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: NodeId, node: &Member) -> Peer {
        self.peer(target, node, CallStream::Snapshot)
    }
}

impl Peer {
    async fn call<M: Method>(
        &self,
        request: &M::Request,
        timeout: Duration,
        action: RPCTypes,
    ) -> RpcResult<M::Response> {
        let answer = self.exchange::<M>(request, Instant::now() + timeout).await;
        answer.map_err(|error| self.rpc_error(&error, action, timeout))
    }

    /// Calls the peer, provided that it is the node that the membership names.
    async fn exchange<M: Method>(
        &self,
        request: &M::Request,
        deadline: Instant,
    ) -> Result<M::Response, CallError> {
        let mismatch = |cause| CallError::Unreachable { node: self.to, cause };
        self.check_identity().map_err(mismatch)?;
        let response = self
            .transport
            .call::<M>(self.to, request, CallCtx::until(deadline))
            .await?;
        self.sender_check.record_answer(self.to);
        // The peer may have restarted with another disk during the call. Its answer then comes from a node that has
        // lost its vote and its log, and must not count.
        self.check_identity().map_err(mismatch)?;
        Ok(response)
    }

    fn link(&self) -> Option<LinkEstimate> {
        self.transport.link(self.to)
    }

    /// Checks that the peer presents the data directory that the membership binds it to.
    fn check_identity(&self) -> Result<(), String> {
        let proven = self.transport.peer(self.to).map(|peer| peer.instance);
        self.sender_check.check_peer(self.to, proven)
    }

    /// Converts the error for the core. `Unreachable` makes the core back off; after a deadline it has already
    /// waited.
    fn rpc_error(&self, error: &CallError, action: RPCTypes, timeout: Duration) -> RPCError<TypeConfig> {
        self.sender_check.record_failure(self.to, error);
        match error {
            CallError::Deadline => RPCError::Timeout(Timeout {
                action,
                id: self.transport.local().node,
                target: self.to,
                timeout,
            }),
            CallError::MaybeExecuted { .. } => RPCError::Network(NetworkError::new(error)),
            _ => RPCError::Unreachable(Unreachable::new(error)),
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = SnapshotData;

    /// Sends as many entries as fit into a frame, and reports a partial success if some are left.
    async fn append_entries(
        &mut self,
        mut request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<AppendResult<TypeConfig>> {
        let fitting = append::fitting(&request.entries, MAX_APPEND_BYTES);
        request.entries.truncate(fitting);
        self.send_append(request, option)
            .await
            .map(|result| result.map_err(AppendError::from))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let peer = &*self;
        let send = move |request| peer.send_append(request, option.clone()).boxed();
        let follower = || link::Follower {
            link: peer.link(),
            wait_for_disk: peer.write_metrics.wait_for_disk(),
        };
        let results = pipeline::stream_append(requests, send, follower, &peer.demand);
        let for_core = move |results| append::with_conflict_hints(results, move || peer.log_end().boxed());
        results.map_ok(for_core).boxed()
    }

    /// Requests a vote, with a longer timeout than the core's: see `elections`.
    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        let response = self
            .call::<RequestVote>(&wire_vote(&request), VOTE_TIMEOUT, RPCTypes::Vote)
            .await?;
        Ok(response.into())
    }

    /// Requests a pre-vote. Only the peer's own answer counts: an unreachable peer grants nothing.
    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        // A grant counts for the next attempt too, so it is awaited for the handshake that a first call may need.
        let timeout = self
            .transport
            .answer_timeout(self.to, option.hard_ttl().max(self.timing.lease()));
        let response = self
            .call::<RequestPreVote>(&wire_vote(&request), timeout, RPCTypes::Vote)
            .await?;
        Ok(response.into())
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> StreamingResult<SnapshotResponse<TypeConfig>> {
        let send = pin!(self.send_snapshot(vote, &snapshot));
        match select(pin!(cancel), send).await {
            Either::Left((closed, _)) => Err(closed.into()),
            Either::Right((sent, _)) => sent,
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        let wire = WireTransfer {
            from: (*request.from_leader()).into(),
            to: *request.to_node_id(),
            last_log_id: request.last_log_id().map(|id| (*id).into()),
        };
        let timeout = self.transport.answer_timeout(self.to, option.soft_ttl());
        let response = self
            .call::<TransferLeader>(&wire, timeout, RPCTypes::TransferLeader)
            .await?;
        Ok(match response {
            WireTransferResponse::Accepted => Ok(()),
            WireTransferResponse::VoteChanged { expected, actual } => Err(TransferLeaderError::VoteChanged {
                expected: expected.into(),
                actual: actual.into(),
            }),
            WireTransferResponse::LogNotFlushed { expected, actual } => {
                Err(TransferLeaderError::LogNotFlushed {
                    expected: expected.map(Into::into),
                    actual: actual.map(Into::into),
                })
            }
        })
    }
}

impl Peer {
    /// Sends entries that fit into one frame.
    async fn send_append(&self, request: AppendEntriesRequest<TypeConfig>, option: RPCOption) -> Appended {
        if self.silence.applies_to(&request.vote) {
            return Err(Unreachable::from_string("this leader reaches no quorum and gives way").into());
        }
        let prev = request.prev_log_id;
        let last = request.entries.last().map(|entry| entry.log_id).or(prev);
        let response = if matches!(self.stream, CallStream::Heartbeat) && request.entries.is_empty() {
            self.heartbeat(&request.into(), option.soft_ttl()).await?
        } else {
            let sent = Instant::now();
            let entries = request.entries.len();
            // The pipeline drops a call that takes longer than its link explains.
            let answer = self
                .call::<AppendEntries>(&request.into(), MAX_CALL_TIME, RPCTypes::AppendEntries)
                .await?;
            if entries > 0 {
                self.replicated.record(sent.elapsed());
            }
            self.demand
                .awaits_commits
                .store(answer.awaits_commits, Ordering::Relaxed);
            answer.response
        };
        match (response, prev) {
            (WireAppendResponse::Success, _) => Ok(Ok(last)),
            (WireAppendResponse::HigherVote(vote), _) => Ok(Err(StreamAppendError::HigherVote(vote.into()))),
            (WireAppendResponse::Conflict, Some(prev)) => Ok(Err(StreamAppendError::Conflict(prev))),
            // An append at the start of the log has no predecessor that could conflict; the core relies on it.
            (WireAppendResponse::Conflict, None) => {
                let cause = "the peer reported a conflict before the first log entry";
                Err(NetworkError::from_string(cause).into())
            }
        }
    }

    /// Asks for the last entry of the follower, after a conflict in the stream of its entries. `None` if the follower
    /// does not tell.
    async fn log_end(&self) -> Option<LogId> {
        if !matches!(self.stream, CallStream::Replication) {
            return None;
        }
        let timeout = self.transport.answer_timeout(self.to, self.timing.lease());
        let end = self.exchange::<AskLogEnd>(&(), Instant::now() + timeout).await;
        Some(end.ok()??.last())
    }

    /// Sends the part of a snapshot that the peer lacks, and waits until it is installed. Chunks are small enough
    /// that even the lowest rate does not trigger the idle timeout. The total duration is not limited.
    ///
    /// After an interruption the core calls again, and the peer names the offset to resume from.
    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: &Snapshot<SnapshotData>,
    ) -> StreamingResult<SnapshotResponse<TypeConfig>> {
        self.check_identity().map_err(interrupted)?;
        let data = &snapshot.snapshot;
        let transfer = data.transfer();
        let offer = WireSnapshotOffer {
            vote: vote.into(),
            meta: (&snapshot.meta).into(),
            len: transfer.len,
            checksum: transfer.checksum,
        };
        let rate = &self.snapshot_rate;
        let most = rate.piece_bytes(SNAPSHOT_PIECE_BYTES);
        let piece_at = |offset| {
            let part = data.clone();
            async move {
                let read = NodeRuntime::spawn_blocking(move || part.read_transfer(offset, most));
                let piece = read.await.and_then(|piece| piece)?;
                rate.admit(piece.len()).await;
                Ok(piece)
            }
        };
        let ctx = TransferCtx::new()
            .idle_timeout(SNAPSHOT_IDLE_TIMEOUT)
            .finish_timeout(INSTALL_TIMEOUT);
        let sent = self
            .transport
            .send_stream::<InstallSnapshot, _, _>(self.to, &offer, piece_at, ctx)
            .await;
        self.check_identity().map_err(interrupted)?;
        match sent {
            Ok(WireSnapshotReceipt::Installed(vote) | WireSnapshotReceipt::HigherVote(vote)) => {
                Ok(SnapshotResponse::new(vote.into()))
            }
            Ok(WireSnapshotReceipt::Damaged) => Err(interrupted("the peer received damaged data")),
            Err(error) => {
                tracing::info!(peer = self.to, %error, "a snapshot could not be sent; it is retried");
                Err(interrupted(error))
            }
        }
    }
}

fn wire_vote(request: &VoteRequest<TypeConfig>) -> WireVoteRequest {
    WireVoteRequest::new(request, request.leadership_transfer_from.is_some())
}

/// Error that makes the core back off and offer the snapshot again.
fn interrupted(cause: impl ToString) -> StreamingError<TypeConfig> {
    StreamingError::Unreachable(Unreachable::from_string(cause))
}
