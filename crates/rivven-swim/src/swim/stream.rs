//! Requests and responses over reliable streams: the last ping of a probe, and further pages of a long view.

use rivven_types::NodeId;

use super::{Incoming, Reply, Swim, Transmit};
use crate::{
    Identity, Time,
    wire::{self, Item, MAX_STREAM_LEN, Payload},
};

/// Event of a stream. The transport has verified the identity of the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StreamEvent<'a> {
    /// Request from a member. The core answers immediately with [`Transmit::Response`].
    Request {
        /// Id chosen by the driver, repeated in the response.
        id: u64,
        /// Identity of the requesting member.
        sender: Identity,
        /// Payload, at most [`MAX_STREAM_LEN`] bytes.
        body: &'a [u8],
    },
    /// Response to [`Transmit::Request`].
    Response {
        /// Id of the request.
        id: u64,
        /// Identity of the responding member.
        sender: Identity,
        /// Payload, at most [`MAX_STREAM_LEN`] bytes.
        body: &'a [u8],
    },
    /// [`Transmit::Request`] failed: no connection or no response. Does not change the state of the member.
    Failed {
        /// Id of the request.
        id: u64,
    },
}

impl Swim {
    /// Handles an event of a stream.
    ///
    /// Bodies have the format of datagrams, but may be longer. They are untrusted as well.
    pub fn handle_stream(&mut self, now: Time, event: StreamEvent<'_>) {
        self.notice_lag(now);
        let (reply, sender, body) = match event {
            StreamEvent::Request { id, sender, body } => (Reply::Stream(id), sender, body),
            StreamEvent::Response { sender, body, .. } => (Reply::None, sender, body),
            StreamEvent::Failed { id } => {
                if let Ok(seq) = u32::try_from(id) {
                    self.retry_pull(now, seq);
                }
                return;
            }
        };
        let Ok(items) = wire::decode(body, MAX_STREAM_LEN) else {
            self.dropped = self.dropped.saturating_add(1);
            self.send_empty_response(reply);
            return;
        };
        let known = self.members.get(sender.node).map(|member| member.socket_addr());
        let incoming = Incoming {
            // Streams use ports of their own. The gossip address is known, or will be received as an update.
            from: known.unwrap_or_else(|| ([0, 0, 0, 0], 0).into()),
            reply,
            sender,
            len: body.len(),
            accuses_me: self.accuses_me(&items),
        };
        let before = self.transmits.len();
        self.handle_incoming(now, &incoming, &items);
        if !self.keep_one_answer(before) {
            self.send_empty_response(reply);
        }
    }

    /// Keeps only the first of the responses queued since index `begin`, because a stream carries only one. Returns
    /// false if there is none.
    fn keep_one_answer(&mut self, begin: usize) -> bool {
        let mut answered = false;
        let mut number = 0;
        self.transmits.retain(|(transmit, _)| {
            let is_answer = number >= begin && matches!(transmit, Transmit::Response { .. });
            number += 1;
            let surplus = is_answer && answered;
            answered |= is_answer;
            !surplus
        });
        answered
    }

    /// Sends an empty response, so that the peer need not wait for its timeout.
    fn send_empty_response(&mut self, reply: Reply) {
        if let Reply::Stream(id) = reply {
            self.transmit(Transmit::Response { id }, Payload::new(1));
        }
    }

    /// Last stage of a probe: a stream may work where datagrams are lost or blocked.
    pub(super) fn ping_over_stream(&mut self, seq: u32, target: NodeId) {
        let mut payload = Payload::new(self.settings.max_datagram);
        payload.push(&Item::Ping(self.ping(seq, target)));
        let to = target;
        let id = u64::from(seq);
        self.transmit(Transmit::Request { to, id }, payload);
    }
}

#[cfg(test)]
mod tests {
    use std::{net::SocketAddr, vec::Vec};

    use super::*;
    use crate::{BootEpoch, InstanceId, PeerAddr, Settings, SwimConfig};

    fn identity(node: NodeId) -> Identity {
        Identity {
            node,
            instance: InstanceId::from_bytes([9; 16]),
            boot_epoch: BootEpoch(1),
        }
    }

    /// Requests: empty, one ping, a page request with a ping, two pings, and an invalid payload.
    #[test]
    fn every_request_over_a_stream_gets_exactly_one_answer() {
        let bound = SocketAddr::from(([10, 0, 0, 1], 7946));
        let config = SwimConfig {
            bind_addr: PeerAddr::from(bound),
            known_peers: Vec::new(),
            protocol_period_ms: 1_000,
            suspect_timeout_ms: 5_000,
        };
        let settings = Settings::new(&config, bound).unwrap().with_streams();
        let mut swim = Swim::new(settings, identity(300), b"me", Time::ZERO, 1).unwrap();
        let ping = [1, 0x0b, 0, 1, 0xac, 2, 1, 2, 3, 4, 5, 6, 7, 8];
        let page = [6, 3, 0, 0, 5, 1];
        let bodies = [
            [0].to_vec(),
            [&[0], ping.as_slice()].concat(),
            [&[0], page.as_slice(), ping.as_slice()].concat(),
            [&[0], ping.as_slice(), ping.as_slice()].concat(),
            [7].to_vec(),
        ];
        for (body, id) in bodies.iter().zip(0..) {
            let sender = identity(2);
            swim.handle_stream(Time::ZERO, StreamEvent::Request { id, sender, body });
            let mut answers = Vec::new();
            let mut out = Vec::new();
            while let Some(transmit) = swim.poll_transmit(&mut out) {
                answers.extend(match transmit {
                    Transmit::Response { id } => Some(id),
                    _ => None,
                });
            }
            assert_eq!(answers, [id], "{body:?}");
        }
    }
}
