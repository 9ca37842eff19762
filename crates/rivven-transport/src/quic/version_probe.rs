//! Version probe: detects that a peer starts to listen.
//!
//! QUIC repeats an unanswered packet after pauses that double (RFC 9002, section 6.2.1), so a handshake that
//! began before the peer listens may notice the peer late. A QUIC server answers a packet of an unknown
//! version immediately with its supported versions, and keeps no state (RFC 9000, sections 5.2.2 and 6.1), so
//! this probe can be repeated often. The answer is not authenticated and only triggers another handshake.

use std::{net::SocketAddr, time::Duration};

use bytes::{Buf, BufMut};
use rivven_crypto::random_bytes;
use rivven_transport_rpc::connect_udp;
use tokio::{
    net::UdpSocket,
    time::{Instant, timeout_at},
};

/// Smallest datagram that is answered, in bytes (RFC 9000, section 14.1).
const LEN: usize = 1_200;

/// Version that is reserved to force version negotiation (RFC 9000, section 15).
const VERSION: u32 = 0x1a3a_5a7a;

/// Length of each connection id in bytes.
const ID_LEN: u8 = 8;

/// Longest accepted answer in bytes; enough for 50 versions.
const MAX_ANSWER: usize = 256;

/// Random connection ids of a sequence of probes, which an answer must repeat.
#[derive(Clone, Copy)]
struct Ids([u8; 14]);

impl Ids {
    /// Probe packet with a long header, whose source id ends with `number`.
    fn packet(self, number: u16) -> [u8; LEN] {
        let Self(random) = self;
        let (destination, source) = random.split_at(ID_LEN.into());
        let mut packet = [0; LEN];
        let mut out = &mut packet[..];
        // Long header form and fixed bit; the other bits depend on the version.
        out.put_u8(0xc0);
        out.put_u32(VERSION);
        out.put_u8(ID_LEN);
        out.put_slice(destination);
        out.put_u8(ID_LEN);
        out.put_slice(source);
        out.put_u16(number);
        packet
    }

    /// Number of the probe that `packet` answers, if it is a Version Negotiation packet (RFC 9000, section
    /// 17.2.1).
    fn answered_number(self, mut packet: &[u8]) -> Option<u16> {
        let Self(random) = self;
        let (destination, source) = random.split_at(ID_LEN.into());
        let long = packet.try_get_u8().ok()? & 0x80 != 0;
        let negotiation = packet.try_get_u32().ok()? == 0;
        let mut same = |expected: &[u8]| Some(packet.split_off(..expected.len())? == expected);
        let to_source = same(&[ID_LEN])? && same(source)?;
        let number = packet.try_get_u16().ok()?;
        let mut same = |expected: &[u8]| Some(packet.split_off(..expected.len())? == expected);
        let from_destination = same(&[ID_LEN])? && same(destination)?;
        (long && negotiation && to_source && from_destination).then_some(number)
    }
}

/// Time since which a peer answers probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Listens {
    /// It has answered the first probe.
    Already,
    /// It has answered only a later one.
    Newly,
}

/// Sends a probe from the host address of `local` every `interval`, until `remote` answers one. `None` if no socket can be
/// created.
///
/// Cancel safe; the caller limits the time.
pub(super) async fn listens(local: SocketAddr, remote: SocketAddr, interval: Duration) -> Option<Listens> {
    let socket = connect_udp(local, remote).await.ok()?;
    let ids = Ids(random_bytes().ok()?);
    let mut answer = [0; MAX_ANSWER];
    for number in 0..=u16::MAX {
        // May fail instead of being lost silently, if the port is closed.
        let _ = socket.send(&ids.packet(number)).await;
        let next = Instant::now() + interval;
        loop {
            match timeout_at(next, socket.recv(&mut answer)).await {
                Ok(Ok(len)) => match ids.answered_number(answer.get(..len)?) {
                    // The peer was listening from the start, even if its answer took longer than one
                    // interval.
                    Some(0) => return Some(Listens::Already),
                    Some(_) => return Some(Listens::Newly),
                    None => {}
                },
                // The host reports a closed port, once for each probe.
                Ok(Err(_)) => {}
                Err(_) => break,
            }
        }
    }
    None
}

/// Sends `count` probes at `interval`, and returns the number of answers within two further intervals.
pub(super) async fn count_answers(socket: &UdpSocket, count: u16, interval: Duration) -> u16 {
    let Ok(ids) = random_bytes().map(Ids) else {
        return 0;
    };
    let mut answer = [0; MAX_ANSWER];
    let mut answers = 0_u16;
    for number in 0..count + 2 {
        if number < count {
            // Fails if the packet is too large, or the port is closed.
            let _ = socket.send(&ids.packet(number)).await;
        }
        let next = Instant::now() + interval;
        while let Ok(received) = timeout_at(next, socket.recv(&mut answer)).await {
            let number = received
                .ok()
                .and_then(|len| ids.answered_number(answer.get(..len)?));
            answers = answers.saturating_add(number.is_some().into());
        }
    }
    answers
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const IDS: Ids = Ids([1, 2, 3, 4, 5, 6, 7, 8, 11, 12, 13, 14, 15, 16]);

    fn answer(number: u8) -> Vec<u8> {
        let mut packet = vec![0xff, 0, 0, 0, 0, 8, 11, 12, 13, 14, 15, 16, 0, number, 8];
        packet.extend([1, 2, 3, 4, 5, 6, 7, 8]);
        // Version 1.
        packet.extend([0, 0, 0, 1]);
        packet
    }

    #[test]
    fn golden_vector() {
        let packet = IDS.packet(0x0203);
        let head = [0xc0, 0x1a, 0x3a, 0x5a, 0x7a, 8, 1, 2, 3, 4, 5, 6, 7, 8, 8];
        assert_eq!(packet[..15], head);
        assert_eq!(packet[15..23], [11, 12, 13, 14, 15, 16, 2, 3]);
        assert_eq!(packet[23..], [0; LEN - 23]);
    }

    #[test]
    fn only_a_version_negotiation_packet_with_the_ids_of_the_probe_is_an_answer() {
        assert_eq!(IDS.answered_number(&answer(7)), Some(7));
        for at in (0..23).filter(|at| ![12, 13].contains(at)) {
            let mut other = answer(7);
            other[at] ^= 0x80;
            assert_eq!(IDS.answered_number(&other), None, "byte {at}");
        }
        for len in 0..23 {
            assert_eq!(IDS.answered_number(&answer(7)[..len]), None, "{len} bytes");
        }
        assert_eq!(IDS.answered_number(&IDS.packet(7)), None);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            IDS.answered_number(&bytes);
        }
    }
}
