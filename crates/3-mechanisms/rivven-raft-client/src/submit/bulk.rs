//! Flow control for *bulk* proposals: proposals that are large enough to saturate links and disks, either alone or
//! together in one message. Only bulk proposals wait for admission.

use std::time::Duration;

use rivven_transport_rpc::{FlowControl, FlowPermit};
use rivven_types::NodeId;
use tokio::time::{Instant, timeout_at};

use super::Proposal;

/// A single proposal of at least this size counts as bulk, and is subject to flow control.
const LARGE_BYTES: usize = 4 << 10;

/// If the proposals of one message have at least this size in total, they count as bulk, and are subject to flow
/// control.
const LARGE_MESSAGE_BYTES: usize = 256 << 10;

/// Target for the queueing delay that bulk proposals cause for other proposals, on top of the latency of the path. It
/// is much shorter than the lease of a partition leader.
const PERIOD: Duration = Duration::from_millis(250);

/// Total size in bytes of proposals that are large enough to need flow control.
#[derive(Clone, Copy, Debug)]
pub struct Bulk(usize);

impl Proposal {
    /// Returns the total size of `proposals` if they are large enough to need flow control. Urgent proposals are left
    /// out of both the total and the decision.
    pub fn bulk(proposals: &[Self]) -> Option<Bulk> {
        let not_urgent = proposals.iter().filter(|proposal| !proposal.is_urgent);
        let sizes = || not_urgent.clone().map(|proposal| proposal.body.len());
        let bytes = sizes().sum();
        (bytes >= LARGE_MESSAGE_BYTES || sizes().any(|size| size >= LARGE_BYTES)).then_some(Bulk(bytes))
    }
}

impl Bulk {
    /// Waits until the flow control `flow` allows `sender` to send these proposals. `latency` is the latency of the
    /// path when nothing is queued.
    ///
    /// Gives up and returns `None` when `deadline` is too close for the proposals to complete. Sending them at that
    /// point would only load the path: they would time out anyway, and their outcome would be unknown.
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
