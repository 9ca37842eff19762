//! [`UdpCheck`]: lets a client over TCP notice a silent host as soon as one over QUIC does.
//!
//! An unanswered ping over TCP says little: it may wait behind other bytes, or for a busy runtime. So a connection
//! tolerates seconds of silence. But a live node answers a [version probe](super::version_probe) over UDP in both cases.
//! A node that has once answered such a probe, and then answers neither pings nor probes, is gone.

use std::{future::pending, net::SocketAddr, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::time::{sleep, timeout};

use super::version_probe::listens;
use crate::limits::{DIAL_TIMEOUT, PING_INTERVAL, SLOW_PROBE_INTERVAL};

/// Interval of the probes that find out whether UDP reaches the node.
const TRIAL_INTERVAL: Duration = Duration::from_millis(500);

/// Version probes that accompany the pings of one connection.
pub(super) struct UdpCheck {
    local: SocketAddr,
    remote: SocketAddr,
    state: State,
}

enum State {
    /// Resolves to whether UDP reaches the node.
    Trying(BoxFuture<'static, bool>),
    /// UDP does not reach the node, or must not be used.
    Off,
    /// No ping is overdue.
    Ready,
    /// A ping is overdue. Resolves when the node answers a probe, or if no probe can be sent.
    Asking(BoxFuture<'static, ()>),
    /// The node has answered a probe during the present silence.
    Answered,
}

impl UdpCheck {
    /// Creates the check of the node at `remote`. Unless it `is_enabled`, it sends nothing.
    pub(super) fn new(local: SocketAddr, remote: SocketAddr, is_enabled: bool) -> Self {
        let trial = async move {
            // Most commands have ended by then.
            sleep(PING_INTERVAL).await;
            let answer = timeout(DIAL_TIMEOUT, listens(local, remote, TRIAL_INTERVAL)).await;
            matches!(answer, Ok(Some(_)))
        };
        let state = if is_enabled {
            State::Trying(trial.boxed())
        } else {
            State::Off
        };
        Self { local, remote, state }
    }

    /// Starts or ends the probes. `is_overdue` is whether several pings in a row are unanswered.
    pub(super) fn update(&mut self, is_overdue: bool) {
        match self.state {
            State::Ready if is_overdue => {
                let asking = listens(self.local, self.remote, SLOW_PROBE_INTERVAL);
                self.state = State::Asking(asking.map(drop).boxed());
            }
            State::Asking(_) | State::Answered if !is_overdue => self.state = State::Ready,
            State::Trying(_) | State::Off | State::Ready | State::Asking(_) | State::Answered => {}
        }
    }

    /// Sends the probes that are due, and records their outcome. Never returns. Cancel safe.
    pub(super) async fn run(&mut self) {
        self.await_outcome().await;
        pending().await
    }

    async fn await_outcome(&mut self) {
        let has_answered = match &mut self.state {
            State::Trying(trial) => trial.await,
            State::Asking(asking) => {
                asking.await;
                true
            }
            State::Off | State::Ready | State::Answered => return,
        };
        self.state = if has_answered { State::Answered } else { State::Off };
    }

    /// Whether this check will never confirm a silence.
    pub(super) const fn is_off(&self) -> bool {
        matches!(self.state, State::Off)
    }

    /// Whether unanswered pings count as much as over QUIC, because a live node would answer a probe.
    pub(super) const fn confirms_silence(&self) -> bool {
        matches!(self.state, State::Ready | State::Asking(_))
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, UdpSocket};

    use super::*;
    use crate::tests::{authority, identity, quic};

    const ANY_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

    #[tokio::test]
    async fn silence_counts_until_the_node_answers_a_probe() {
        let node = quic(identity(&authority(), 1)).runtime(tokio::runtime::Handle::current());
        let node = node.start().unwrap();
        let mut check = UdpCheck::new(ANY_PORT, node.local_addr().unwrap(), true);
        assert!(!check.confirms_silence());
        check.await_outcome().await;
        for _ in 0..2 {
            check.update(false);
            check.update(true);
            assert!(check.confirms_silence());
            check.await_outcome().await;
            check.update(true);
            assert!(!check.confirms_silence());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn silence_does_not_count_where_udp_has_never_reached_the_node() {
        let silent = UdpSocket::bind(ANY_PORT).unwrap();
        let mut check = UdpCheck::new(ANY_PORT, silent.local_addr().unwrap(), true);
        check.await_outcome().await;
        for is_overdue in [false, true] {
            check.update(is_overdue);
            assert!(!check.confirms_silence());
        }
    }
}
