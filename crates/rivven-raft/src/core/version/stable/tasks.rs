//! Tasks that the alpha needs beside a core, and this version does not.

use rivven_raft_client::config::Timing;
use rivven_transport_rpc::internal::Ticks;
use rivven_types::NodeId;

use crate::core::{Core, CoreHandle};

/// Ensures that a follower stands for election in time: the core has a timer for that.
pub(crate) const fn start_election_timer(_: &Core, _: NodeId, _: Timing, _: Ticks) {}

/// Ensures that the group gets a leader again if `to` does not take over: the core does that by itself.
pub(crate) fn limit_hand_over(_: CoreHandle, _to: NodeId) {}
