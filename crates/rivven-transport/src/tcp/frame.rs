//! Header of the frames that carry streams over TCP. See `docs/formats/wire.md`.

pub(super) const HEAD_LEN: usize = 9;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The client opens a new stream. Streams must be numbered consecutively.
    Open = 0,
    /// Carries data of a stream. The data follows the header, and has `value` bytes.
    Data = 1,
    /// Grants flow-control credit: the receiver of this frame may send `value` more bytes on the stream.
    Credit = 2,
    /// The sender has sent all its data.
    Finish = 3,
    /// The sender of this frame aborts its sending direction of the stream.
    Reset = 4,
    /// The sender of this frame has stopped reading the stream.
    Stop = 5,
    /// Closes the connection. The field `stream` holds the close code. The reason follows the header, and has `value`
    /// bytes.
    Close = 6,
    /// Asks for [`Self::Echo`], to measure the round trip.
    Probe = 7,
    Echo = 8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) kind: Kind,
    pub(super) stream: u32,
    pub(super) value: u32,
}

impl Head {
    pub(super) fn put(self, out: &mut Vec<u8>) {
        out.push(self.kind as u8);
        out.extend_from_slice(&self.stream.to_be_bytes());
        out.extend_from_slice(&self.value.to_be_bytes());
    }

    /// Decodes a frame header. Returns `None` if the kind of frame is unknown.
    pub(super) fn decode([kind, a, b, c, d, value @ ..]: [u8; HEAD_LEN]) -> Option<Self> {
        use Kind::{Close, Credit, Data, Echo, Finish, Open, Probe, Reset, Stop};
        Some(Self {
            kind: *[Open, Data, Credit, Finish, Reset, Stop, Close, Probe, Echo].get(usize::from(kind))?,
            stream: u32::from_be_bytes([a, b, c, d]),
            value: u32::from_be_bytes(value),
        })
    }
}
