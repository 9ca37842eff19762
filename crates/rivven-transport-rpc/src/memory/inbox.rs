//! Datagrams on their way to a socket.

use std::{collections::BTreeMap, net::SocketAddr, sync::Mutex};

use tokio::{sync::Notify, time::Instant};

/// Datagrams with their senders, by time of arrival; equal times keep the order.
type Datagrams = BTreeMap<(Instant, u64), (SocketAddr, Vec<u8>)>;

/// Datagrams on their way to a socket.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    pub(super) datagrams: Mutex<Datagrams>,
    pub(super) changed: Notify,
}
