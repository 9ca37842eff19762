//! Time to live of the leases that a write creates or renews.

use std::time::Duration;

use rivven_kv::{KvCommand, KvOp, KvResponse, Lifetime};

/// Shortest time to live that `command` gives to a key.
pub(super) fn of_keys(command: &KvCommand) -> Option<Duration> {
    match command {
        KvCommand::Put { lifetime, .. } | KvCommand::Cas { lifetime, .. } => of_lifetime(*lifetime),
        KvCommand::Txn(txn) => txn.then.iter().chain(&txn.otherwise).filter_map(of_op).min(),
        _ => None,
    }
}

/// Time to live of the lease that was granted or renewed.
pub(super) const fn of_lease(response: &KvResponse) -> Option<Duration> {
    match response {
        KvResponse::Leased { ttl_ms, .. } => Some(Duration::from_millis(*ttl_ms)),
        _ => None,
    }
}

const fn of_op(op: &KvOp) -> Option<Duration> {
    match op {
        KvOp::Put { lifetime, .. } => of_lifetime(*lifetime),
        _ => None,
    }
}

const fn of_lifetime(lifetime: Lifetime) -> Option<Duration> {
    match lifetime {
        Lifetime::Ttl(ttl_ms) => Some(Duration::from_millis(ttl_ms)),
        _ => None,
    }
}
