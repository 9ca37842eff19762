//! First start of a node that `join` has set up while its issuer did not run.

use std::time::Duration;

use rivven_cluster::NodeId;
use tracing::{info, warn};

use crate::{
    cli::{failure::Failure, home::pending::PendingJoin, output::joined},
    supervisor::Supervisor,
};

/// Time after which the node reports that it still waits. Shorter than the watchdog of the systemd unit.
const ROUND: Duration = Duration::from_secs(10);

/// Exchanges a stored join token for the node's certificate. Waits for the issuer without a time limit, as a node waits
/// for its peers.
///
/// Cancel safety: the next start continues with the same key.
pub(super) async fn obtain(node_id: NodeId, pending: Option<PendingJoin>) -> Result<(), Failure> {
    let Some(pending) = pending else {
        return Ok(());
    };
    let issuers = joined(pending.token.addresses(), ", ");
    info!(node_id, issuers, "waiting for the certificate of this node");
    let mut supervisor = Supervisor::from_env();
    loop {
        supervisor.waits("not ready: waiting for the node that issues certificates");
        match pending.redeem(ROUND).await {
            Ok(()) => {
                info!(node_id, "obtained the certificate of this node");
                return Ok(());
            }
            Err(error) if error.is_final() => return Err(pending.refusal(error)),
            Err(error) => warn!(node_id, %error, "this node has no certificate yet; trying again"),
        }
    }
}
