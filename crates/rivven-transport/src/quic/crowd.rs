//! [`Crowd`]: tells the clients of a node how long it may take if they all call at once.
//!
//! A client cannot tell a busy node from a dead one. If thousands gave up at the same time, their pings and new
//! handshakes would keep the node busy for ever.

use std::time::Duration;

use tokio::sync::watch;

/// Time that a busy node may need for one call, with the packets that it causes.
const TIME_PER_CONNECTION: Duration = Duration::from_millis(1);

/// Number of connections up to which clients expect no queue.
const FEW: usize = 32;

/// Longest queue that a client expects, whatever the node says.
const MAX_QUEUE: Duration = Duration::from_secs(16);

/// Bit of a pong that answers no ping, and whose other bits are the queue in milliseconds. Earlier releases ignore it.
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

    /// Source of the notices for one connection.
    pub(super) fn notices(&self) -> Notices {
        Notices(self.0.subscribe(), 0)
    }
}

/// Watch of a [`Crowd`], and the number that the client knows.
pub(super) struct Notices(watch::Receiver<usize>, usize);

impl Notices {
    /// Waits for a change, and returns the number of the pong that tells it. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<u64> {
        let known = self.1;
        self.1 = *self.0.wait_for(|count| *count != known).await.ok()?;
        let queue = TIME_PER_CONNECTION * u32::try_from(self.1).ok()?;
        Some(NOTICE | u64::try_from(queue.as_millis()).ok()?)
    }
}

/// Queue that the pong with this `number` tells of; `None` if it answers a ping.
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
