//! Bulk proposals: those that fill links and disks, alone or together in one message. Only they wait for their turn.

use std::time::Duration;

use rivven_transport_rpc::{FlowControl, FlowPermit};
use rivven_types::NodeId;
use tokio::time::{Instant, timeout_at};

use super::Proposal;

/// Size from which a single proposal is bulk.
const LARGE_BYTES: usize = 4 << 10;

/// Size from which the proposals of one message are bulk together.
const LARGE_MESSAGE_BYTES: usize = 256 << 10;

/// Time for which bulk proposals may delay others, besides the latency of their path. Well below the lease of a partition leader.
const PERIOD: Duration = Duration::from_millis(250);

/// Size of bulk proposals in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Bulk(usize);

impl Proposal {
    /// Size of `proposals`, if they are bulk.
    pub fn bulk(proposals: &[Self]) -> Option<Bulk> {
        let not_urgent = proposals.iter().filter(|proposal| !proposal.is_urgent);
        let sizes = || not_urgent.clone().map(|proposal| proposal.body.len());
        let bytes = sizes().sum();
        (bytes >= LARGE_MESSAGE_BYTES || sizes().any(|size| size >= LARGE_BYTES)).then_some(Bulk(bytes))
    }
}

impl Bulk {
    /// Waits for the turn of the proposals of `sender` on a path that needs `latency` without a queue. `None` once too
    /// little of the time until `deadline` is left: they would use the path and still end with an unknown outcome.
    pub async fn admit(
        self,
        flow: &FlowControl,
        sender: NodeId,
        latency: Duration,
        deadline: Instant,
    ) -> Option<FlowPermit> {
        let quarter = deadline.saturating_duration_since(Instant::now()) / 4;
        let until = deadline - (flow.latency() * 3 / 2).clamp(quarter, quarter * 3);
        timeout_at(until, flow.admit_from(sender, self.0, PERIOD + latency))
            .await
            .ok()
    }
}
