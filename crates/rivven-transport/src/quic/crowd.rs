//! [`Crowd`]: tells the clients of a node how long the node may need to answer if they all call at once. The clients
//! then wait longer before they consider the node dead.
//!
//! Without this estimate, a client cannot tell a busy node from a dead node. Thousands of clients could time out
//! together, and their pings and new handshakes would keep the node overloaded for ever.
//!
//! A node that shuts down also sends its clients away one after the other. Closing thousands of connections at once
//! would delay the requests that these clients, and the other programs on their machines, send to other nodes.

use std::time::Duration;

use tokio::sync::watch;

/// Queueing delay that each connection adds if all clients call at once. It is the estimated time that a busy node
/// needs for one call, including the call's packets.
const TIME_PER_CONNECTION: Duration = Duration::from_millis(1);

/// A node with at most this many connections tells its clients to expect no queueing delay.
const FEW: usize = 32;

/// Upper limit on the queueing delay that a client accepts from a node. A longer announced delay is cut to this value.
const MAX_QUEUE: Duration = Duration::from_secs(16);

/// Longest time over which a node that shuts down spreads the ends of its clients' connections.
const MAX_FAREWELL: Duration = Duration::from_millis(800);

/// Flag in the 64-bit value of a pong. If it is set, the pong announces the node's queueing delay instead of answering
/// a ping. The other bits then hold the delay in milliseconds.
const NOTICE: u64 = 1 << 63;

/// Number of the inbound connections of a node, rounded up to a power of two so that it rarely changes.
#[derive(Debug, Default)]
pub(super) struct Crowd(watch::Sender<usize>);

impl Crowd {
    /// Records the present number of `connections`.
    pub(super) fn count(&self, connections: usize) {
        let rounded = if connections > FEW {
            connections.next_power_of_two()
        } else {
            0
        };
        self.0.send_if_modified(|told| {
            let is_news = rounded > *told || connections < *told / 4;
            *told = if is_news { rounded } else { *told };
            is_news
        });
    }

    /// Time over which a shutdown spreads the ends of the clients' connections. Zero for few clients.
    pub(super) fn farewell(&self) -> Duration {
        let connections = u32::try_from(*self.0.borrow()).unwrap_or(u32::MAX);
        (TIME_PER_CONNECTION.saturating_mul(connections) / 2).min(MAX_FAREWELL)
    }

    /// Returns a subscription for one client connection. It yields the node's estimated queueing delay whenever that
    /// estimate changes.
    pub(super) fn notices(&self) -> Notices {
        Notices(self.0.subscribe(), 0)
    }
}

/// Subscription through which one client learns of changes in the node's queueing delay.
///
/// The delay is computed from the node's number of connections. The first field watches that number in the [`Crowd`].
/// The second field is the number on which the last announcement to this client was based.
pub(super) struct Notices(watch::Receiver<usize>, usize);

impl Notices {
    /// Waits until the node's estimated queueing delay changes. The estimate depends on the number of connections.
    ///
    /// Returns the new delay, encoded as the 64-bit value of a pong message for the client. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<u64> {
        let known = self.1;
        self.1 = *self.0.wait_for(|count| *count != known).await.ok()?;
        let queue = TIME_PER_CONNECTION * u32::try_from(self.1).ok()?;
        Some(NOTICE | u64::try_from(queue.as_millis()).ok()?)
    }
}

/// Decodes the queueing delay that a node announces in the `number` of a pong. Returns `None` if the pong is the answer
/// to a ping.
pub(super) fn queue_of(number: u64) -> Option<Duration> {
    (number & NOTICE != 0).then(|| Duration::from_millis(number & !NOTICE).min(MAX_QUEUE))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn clients_are_told_when_their_number_has_doubled_or_fallen_to_a_quarter() {
        let crowd = Crowd::default();
        let mut notices = crowd.notices();
        let told = (0..5_000).chain((0..5_000).rev()).filter_map(|connections| {
            crowd.count(connections);
            queue_of(notices.next().now_or_never()??)
        });
        let told: Vec<_> = told.map(|queue| queue.as_millis()).collect();
        assert_eq!(
            told,
            [64, 128, 256, 512, 1_024, 2_048, 4_096, 8_192, 2_048, 512, 128, 0]
        );
        assert_eq!([7, u64::MAX].map(queue_of), [None, Some(MAX_QUEUE)]);
    }
}
