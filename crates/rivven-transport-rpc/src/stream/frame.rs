//! Encoding of transfer frames. See `docs/formats/wire.md`, section Transfers.

use bytes::{BufMut, Bytes, BytesMut};

/// Longest header, receipt or rejection in bytes.
pub(crate) const MAX_BODY_BYTES: usize = 64 << 10;

/// Longest chunk in bytes, and so the granularity at which a transfer resumes. Larger pieces from a source
/// are split.
pub const MAX_CHUNK_BYTES: usize = 64 << 10;

/// Longest frame in bytes after the length field: kind, transfer id, body.
const MAX_FRAME_BYTES: usize = 1
    + 2
    + if MAX_CHUNK_BYTES > MAX_BODY_BYTES {
        MAX_CHUNK_BYTES
    } else {
        MAX_BODY_BYTES
    };

/// Message of the transfer protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// Sender: announces a transfer of type `id`.
    Open {
        /// Id of the type of transfer.
        id: u16,
        /// Encoded header.
        header: Bytes,
    },
    /// Receiver: requests the bytes from this offset on.
    Start(u64),
    /// Sender: next bytes of the content. Never empty.
    Data(Bytes),
    /// Receiver: acknowledges all bytes before this offset.
    Held(u64),
    /// Sender: end of the content.
    End,
    /// Receiver: the transfer is complete, with the handler's receipt.
    Receipt(Bytes),
    /// Receiver: refuses the transfer, with a [`crate::Rejection`] as postcard.
    Rejected(Bytes),
    /// Receiver: the handler ended without an answer; it may have acted.
    Lost,
}

/// Invalid frame, which no peer of this version sends. Ends the transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("a transfer frame has the invalid length of {0} bytes")]
    Length(usize),
    #[error("a transfer frame has the unknown kind {0}")]
    Kind(u8),
    #[error("the length of a transfer frame does not match its kind")]
    Malformed,
}

impl Frame {
    /// Size of the length field in bytes. It counts all bytes that follow it.
    pub const LEN_BYTES: usize = 4;

    const fn kind(&self) -> u8 {
        match self {
            Self::Open { .. } => 0,
            Self::Start(_) => 1,
            Self::Data(_) => 2,
            Self::Held(_) => 3,
            Self::End => 4,
            Self::Receipt(_) => 5,
            Self::Rejected(_) => 6,
            Self::Lost => 7,
        }
    }

    /// Variable-length part of the frame.
    fn body(&self) -> Bytes {
        match self {
            Self::Open { header: body, .. }
            | Self::Data(body)
            | Self::Receipt(body)
            | Self::Rejected(body) => body.clone(),
            Self::Start(_) | Self::Held(_) | Self::End | Self::Lost => Bytes::new(),
        }
    }

    /// Encodes the frame in two parts, which avoids a copy of the chunk. `None` if the frame is too long.
    pub fn encode(&self) -> Option<[Bytes; 2]> {
        let body = self.body();
        let mut head = BytesMut::with_capacity(Self::LEN_BYTES + 1 + 8);
        head.put_u32(0);
        head.put_u8(self.kind());
        match self {
            Self::Open { id, .. } => head.put_u16(*id),
            Self::Start(offset) | Self::Held(offset) => head.put_u64(*offset),
            Self::Data(_) | Self::End | Self::Receipt(_) | Self::Rejected(_) | Self::Lost => {}
        }
        let len = head.len() - Self::LEN_BYTES + body.len();
        let counted = u32::try_from(len).ok().filter(|_| len <= MAX_FRAME_BYTES)?;
        head.get_mut(..Self::LEN_BYTES)?
            .copy_from_slice(&counted.to_be_bytes());
        Some([head.freeze(), body])
    }

    /// Decodes the length field and checks it, before any allocation.
    ///
    /// # Errors
    /// The length is beyond the limit.
    pub fn len_of(prefix: [u8; Self::LEN_BYTES]) -> Result<usize, FrameError> {
        let len = u32::from_be_bytes(prefix) as usize;
        if (1..=MAX_FRAME_BYTES).contains(&len) {
            Ok(len)
        } else {
            Err(FrameError::Length(len))
        }
    }

    /// Decodes the bytes after the length field.
    ///
    /// # Errors
    /// The frame is malformed.
    pub fn decode(bytes: &Bytes) -> Result<Self, FrameError> {
        let (kind, rest) = bytes.split_first().ok_or(FrameError::Malformed)?;
        let body = bytes.slice_ref(rest);
        let offset = || {
            <[u8; 8]>::try_from(rest)
                .map(u64::from_be_bytes)
                .map_err(|_| FrameError::Malformed)
        };
        match kind {
            0 => {
                let (id, header) = rest.split_first_chunk::<2>().ok_or(FrameError::Malformed)?;
                let id = u16::from_be_bytes(*id);
                Ok(Self::Open {
                    id,
                    header: body.slice_ref(header),
                })
            }
            1 => offset().map(Self::Start),
            2 if !rest.is_empty() && rest.len() <= MAX_CHUNK_BYTES => Ok(Self::Data(body)),
            3 => offset().map(Self::Held),
            4 if rest.is_empty() => Ok(Self::End),
            5 if rest.len() <= MAX_BODY_BYTES => Ok(Self::Receipt(body)),
            6 if rest.len() <= MAX_BODY_BYTES => Ok(Self::Rejected(body)),
            7 if rest.is_empty() => Ok(Self::Lost),
            2 | 4..=7 => Err(FrameError::Malformed),
            kind => Err(FrameError::Kind(*kind)),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn whole(frame: &Frame) -> Vec<u8> {
        frame.encode().unwrap().concat()
    }

    fn kinds() -> [Frame; 8] {
        [
            Frame::Open {
                id: 0x0102,
                header: Bytes::from_static(b"hi"),
            },
            Frame::Start(3),
            Frame::Data(Bytes::from_static(b"abc")),
            Frame::Held(0x0405),
            Frame::End,
            Frame::Receipt(Bytes::from_static(b"ok")),
            Frame::Rejected(Bytes::from_static(b"no")),
            Frame::Lost,
        ]
    }

    /// Layout of version 0; see `docs/formats/wire.md`.
    #[test]
    fn golden_vector() {
        let bytes: Vec<_> = kinds().iter().map(whole).collect();
        let expected: [&[u8]; 8] = [
            b"\0\0\0\x05\0\x01\x02hi",
            b"\0\0\0\x09\x01\0\0\0\0\0\0\0\x03",
            b"\0\0\0\x04\x02abc",
            b"\0\0\0\x09\x03\0\0\0\0\0\0\x04\x05",
            b"\0\0\0\x01\x04",
            b"\0\0\0\x03\x05ok",
            b"\0\0\0\x03\x06no",
            b"\0\0\0\x01\x07",
        ];
        assert_eq!(bytes, expected);
    }

    #[test]
    fn every_frame_is_decoded_as_encoded() {
        let largest = Frame::Data(vec![7; MAX_CHUNK_BYTES].into());
        for frame in kinds().into_iter().chain([largest]) {
            let bytes = Bytes::from(whole(&frame));
            let len = Frame::len_of(bytes[..Frame::LEN_BYTES].try_into().unwrap()).unwrap();
            assert_eq!(len, bytes.len() - Frame::LEN_BYTES);
            assert_eq!(Frame::decode(&bytes.slice(Frame::LEN_BYTES..)), Ok(frame));
        }
    }

    #[test]
    fn invalid_frames_are_refused() {
        let check = |bytes: &'static [u8], expected| {
            assert_eq!(Frame::decode(&Bytes::from_static(bytes)), Err(expected));
        };
        check(&[], FrameError::Malformed);
        check(&[0, 1], FrameError::Malformed);
        check(&[1, 0], FrameError::Malformed);
        check(&[2], FrameError::Malformed);
        check(&[3, 0, 0, 0, 0, 0, 0, 0, 0, 0], FrameError::Malformed);
        check(&[4, 0], FrameError::Malformed);
        check(&[7, 0], FrameError::Malformed);
        check(&[8], FrameError::Kind(8));
        assert_eq!(Frame::len_of([0; 4]), Err(FrameError::Length(0)));
        let long = MAX_FRAME_BYTES + 1;
        let prefix = u32::try_from(long).unwrap().to_be_bytes();
        assert_eq!(Frame::len_of(prefix), Err(FrameError::Length(long)));
        assert_eq!(Frame::Data(vec![0; long].into()).encode(), None);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic_and_what_is_read_is_written_alike(bytes: Vec<u8>) {
            let bytes = Bytes::from(bytes);
            if let Ok(frame) = Frame::decode(&bytes) {
                prop_assert_eq!(&whole(&frame)[Frame::LEN_BYTES..], &bytes[..]);
            }
        }
    }
}
