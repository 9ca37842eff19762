//! Entry points for fuzz targets to private decoders, and for tests with strangers. Not part of the crate's public
//! interface.

use bytes::Bytes;
use rivven_transport_rpc::internal::Frame;

use crate::quic;

pub use crate::quic::begin_handshake;

/// Decodes `bytes` as a call stream and returns the number of complete frames before the end or the first
/// error.
#[must_use]
pub fn frames(bytes: &[u8]) -> usize {
    quic::count_frames(bytes)
}

/// Decodes `bytes` as a hello and encodes the result again.
#[must_use]
pub fn hello(bytes: &[u8]) -> Option<Vec<u8>> {
    quic::read_hello_again(bytes)
}

/// Decodes `bytes` as control stream messages and returns their number before the end or the first error.
#[must_use]
pub fn words(bytes: &[u8]) -> usize {
    quic::count_messages(bytes)
}

/// Decodes `bytes` as transfer frames and encodes those before the end or the first error again.
#[must_use]
pub fn transfer(mut bytes: &[u8]) -> Vec<u8> {
    let mut again = Vec::new();
    while let Some((prefix, rest)) = bytes.split_first_chunk::<{ Frame::LEN_BYTES }>() {
        let Some((body, rest)) = Frame::len_of(*prefix)
            .ok()
            .and_then(|len| rest.split_at_checked(len))
        else {
            break;
        };
        let frame = Frame::decode(&Bytes::copy_from_slice(body)).ok();
        let Some(pieces) = frame.and_then(|frame| frame.encode()) else {
            break;
        };
        again.extend(pieces.concat());
        bytes = rest;
    }
    again
}
