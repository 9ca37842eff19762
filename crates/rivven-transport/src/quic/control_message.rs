//! Messages on the control stream of a connection, after the hellos.

use bytes::BufMut;

use super::frame::FrameError;

/// Length of a message: kind and number.
pub(super) const LEN: usize = 1 + 8;

/// Message on the control stream after the hellos.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Message {
    /// Request of the dialling node for a [`Self::Pong`] with the same number.
    Ping(u64),
    /// Answer to a ping.
    Pong(u64),
    /// Request of the accepting node to use another connection, or none.
    GoAway(GoAway),
    /// The dialling node has received the answers to all calls on a connection whose peer shuts down.
    Done,
}

/// Reason why the accepting node asks the dialling node to leave a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GoAway {
    /// The certificate or authorities of the accepting node have changed. Calls may use the connection until a new one
    /// is up.
    Renew,
    /// The accepting node is shutting down. It answers the calls in flight, and refuses further ones.
    Shutdown,
}

impl Message {
    pub(super) fn encode(self) -> [u8; LEN] {
        let (kind, number) = match self {
            Self::Ping(number) => (0, number),
            Self::Pong(number) => (1, number),
            Self::GoAway(GoAway::Renew) => (2, 0),
            Self::GoAway(GoAway::Shutdown) => (2, 1),
            Self::Done => (3, 0),
        };
        let mut bytes = [0; LEN];
        let mut out = &mut bytes[..];
        out.put_u8(kind);
        out.put_u64(number);
        bytes
    }

    pub(super) fn decode(bytes: [u8; LEN]) -> Result<Self, FrameError> {
        let [kind, number @ ..] = bytes;
        let number = u64::from_be_bytes(number);
        match kind {
            0 => Ok(Self::Ping(number)),
            1 => Ok(Self::Pong(number)),
            2 if number == 1 => Ok(Self::GoAway(GoAway::Shutdown)),
            // Reasons of later versions also ask for another connection.
            2 => Ok(Self::GoAway(GoAway::Renew)),
            3 => Ok(Self::Done),
            _ => Err(FrameError::Kind(kind)),
        }
    }
}

/// Number of messages at the start of `bytes`, for the fuzzer.
#[cfg(feature = "fuzzing")]
pub(crate) fn count_messages(bytes: &[u8]) -> usize {
    let (messages, _) = bytes.as_chunks::<LEN>();
    messages
        .iter()
        .take_while(|bytes| Message::decode(**bytes).is_ok_and(|known| known.encode() == **bytes))
        .count()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Layout of version 1; see `docs/formats/wire.md`.
    #[test]
    fn golden_vector() {
        let check = |message: Message, bytes: [u8; LEN]| {
            assert_eq!(message.encode(), bytes);
            assert_eq!(Message::decode(bytes), Ok(message));
        };
        check(Message::Ping(0x0102), [0, 0, 0, 0, 0, 0, 0, 1, 2]);
        check(Message::Pong(3), [1, 0, 0, 0, 0, 0, 0, 0, 3]);
        check(Message::GoAway(GoAway::Renew), [2, 0, 0, 0, 0, 0, 0, 0, 0]);
        check(Message::GoAway(GoAway::Shutdown), [2, 0, 0, 0, 0, 0, 0, 0, 1]);
        check(Message::Done, [3, 0, 0, 0, 0, 0, 0, 0, 0]);
        let later = Message::decode([2, 0, 0, 0, 0, 0, 0, 0, 9]);
        assert_eq!(later, Ok(Message::GoAway(GoAway::Renew)));
        assert_eq!(Message::decode([4; LEN]), Err(FrameError::Kind(4)));
    }
}
