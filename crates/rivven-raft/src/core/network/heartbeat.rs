//! Heartbeats to one follower, also where the round trip is longer than their interval.

use std::time::Duration;

use futures_util::{StreamExt, stream::FuturesUnordered};
use openraft::{RPCTypes, async_runtime::watch::WatchReceiver as _, errors::NetworkError};
use rivven_transport_rpc::CallError;
use rivven_types::internal::lock;
use tokio::time::{Instant, sleep_until};

use super::{Peer, RpcResult, link::heartbeat_timeout};
use crate::wire::{Heartbeat, LeaseHeartbeat, WireAppend, WireAppendResponse};

/// Maximum number of copies of a heartbeat in flight.
const MAX_COPIES: u32 = 8;

impl Peer {
    /// Sends a heartbeat, and repeats it at the heartbeat interval until a copy is answered, so that the follower
    /// hears of its leader equally often on every link. All copies leave after the time that the core has recorded.
    pub(super) async fn heartbeat(
        &self,
        request: &WireAppend,
        base: Duration,
    ) -> RpcResult<WireAppendResponse> {
        let sent = Instant::now();
        let answered = || lock(&self.answered);
        let pause = self.learner_pause();
        if answered()
            .zip(pause)
            .is_some_and(|(last, pause)| sent < last + pause)
        {
            return Err(NetworkError::from_string("a learner has answered the previous heartbeat").into());
        }
        let timeout = heartbeat_timeout(self.link(), base, self.timing.lease());
        let interval = self.timing.heartbeat().max(timeout / MAX_COPIES);
        let deadline = Instant::now() + timeout;
        let mut next = Instant::now() + interval;
        let mut copies = FuturesUnordered::new();
        copies.push(self.send_heartbeat(request, deadline));
        loop {
            tokio::select! {
                biased;
                Some(answer) = copies.next() => {
                    *answered() = answer.is_ok().then_some(sent);
                    return answer.map_err(|error| self.rpc_error(&error, RPCTypes::AppendEntries, timeout));
                }
                () = sleep_until(next), if next < deadline => {
                    next = Instant::now() + interval;
                    copies.push(self.send_heartbeat(request, deadline));
                }
            }
        }
    }

    /// Shortest time between two answered heartbeats; `None` for a voter.
    fn learner_pause(&self) -> Option<Duration> {
        let metrics = self.metrics.get()?.borrow_watched();
        let members = &metrics.membership_config;
        let interval = self.timing.heartbeat();
        let is_learner = !members.voter_ids().any(|voter| voter == self.to);
        is_learner.then(|| interval * skipped_heartbeats(members.nodes().count()) + interval / 2)
    }

    /// Sends one copy. With lease reads, records the lease that the follower grants.
    async fn send_heartbeat(
        &self,
        request: &WireAppend,
        deadline: Instant,
    ) -> Result<WireAppendResponse, CallError> {
        let Some(leases) = &self.vote_lease else {
            return self.exchange::<Heartbeat>(request, deadline).await;
        };
        let sent = Instant::now();
        let (response, lease_ms) = self.exchange::<LeaseHeartbeat>(request, deadline).await?;
        let lease = Duration::from_millis(lease_ms.into());
        leases.record_grant(self.to, request.vote, sent, lease);
        Ok(response)
    }
}

/// Number of heartbeats that are left out after each one that a learner has answered, in a group of `members`. No lease
/// and no election depends on a learner, and many of them would keep the leader busy.
pub const fn skipped_heartbeats(members: usize) -> u32 {
    if members < 10 { 1 } else { 2 }
}
