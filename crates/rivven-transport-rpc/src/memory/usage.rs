//! [`Usage`]: counts the calls of one node, and the handshakes that they would cause on the real network.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use rivven_types::NodeId;
use tokio::time::Instant;

use super::endpoint::Endpoint;
use crate::Class;

/// Time without a call after which a member closes a connection on the real network.
const MAX_UNUSED: Duration = Duration::from_secs(30);

/// Calls and handshakes of one node, over all its starts.
#[derive(Debug, Default)]
pub(super) struct Usage {
    /// Calls by the name of their method, including those that were never sent.
    pub(super) calls: BTreeMap<&'static str, u64>,
    pub(super) handshakes: u64,
    connections: BTreeMap<Route, Connection>,
}

/// Peer and purpose of a connection. Bulk traffic has a connection of its own.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Route {
    to: NodeId,
    is_bulk: bool,
}

/// Connection that carries calls in one direction, and ends with either process.
#[derive(Debug)]
struct Connection {
    from: Weak<Endpoint>,
    to: Weak<Endpoint>,
    used: Instant,
}

impl Usage {
    /// Records that `from` sends something to `to`. Counts a handshake unless it has a connection for `class`.
    pub(super) fn connect(&mut self, from: &Arc<Endpoint>, to: &Arc<Endpoint>, class: Class) {
        let route = Route {
            to: to.identity.node,
            is_bulk: class == Class::Bulk,
        };
        let now = Connection {
            from: Arc::downgrade(from),
            to: Arc::downgrade(to),
            used: Instant::now(),
        };
        let is_open = self.connections.get(&route).is_some_and(|before| {
            before.from.ptr_eq(&now.from) && before.to.ptr_eq(&now.to) && before.used.elapsed() < MAX_UNUSED
        });
        self.handshakes += u64::from(!is_open);
        self.connections.insert(route, now);
    }
}
