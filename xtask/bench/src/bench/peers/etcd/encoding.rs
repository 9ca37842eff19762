//! Requests and answers of etcd. Field numbers are those of its `rpc.proto`, `kv.proto` and `v3lock.proto`.

use std::time::Duration;

use anyhow::{Result, bail};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

/// Request in the encoding of protocol buffers, with fields from 1 to 15.
#[derive(Default)]
pub(in crate::bench) struct Message(BytesMut);

impl Message {
    /// `PutRequest`.
    pub(in crate::bench) fn put(key: &str, value: &[u8]) -> Self {
        let empty = Self(BytesMut::with_capacity(key.len() + value.len() + 32));
        empty.bytes(1, key).bytes(2, value)
    }

    /// `LeaseGrantRequest`, for an id that etcd chooses.
    pub(in crate::bench) fn grant(ttl: Duration) -> Self {
        Self::default().number(1, ttl.as_secs())
    }

    /// `LockRequest`.
    pub(in crate::bench) fn lock(name: &str, lease: u64) -> Self {
        Self::default().bytes(1, name).number(2, lease)
    }

    /// `WatchRequest` for the changes of `key` from `revision` on; with 0, for later changes.
    pub(in crate::bench) fn watch(key: &str, revision: u64) -> Self {
        Self::default().message(1, Self::default().bytes(1, key).number(3, revision))
    }

    /// Adds a put to a `TxnRequest`.
    pub(in crate::bench) fn then_put(self, key: &str, value: &[u8]) -> Self {
        self.message(2, Self::default().message(2, Self::put(key, value)))
    }

    pub(in crate::bench) fn number(mut self, field: u8, value: u64) -> Self {
        self.0.put_u8(field << 3);
        self.put_varint(value);
        self
    }

    pub(in crate::bench) fn bytes(mut self, field: u8, value: impl AsRef<[u8]>) -> Self {
        self.0.put_u8((field << 3) | 2);
        self.put_varint(value.as_ref().len() as u64);
        self.0.put_slice(value.as_ref());
        self
    }

    pub(in crate::bench) fn message(self, field: u8, value: Self) -> Self {
        self.bytes(field, value.0)
    }

    fn put_varint(&mut self, mut value: u64) {
        while value > 0x7f {
            self.0.put_u8(value.to_le_bytes()[0] | 0x80);
            value >>= 7;
        }
        self.0.put_u8(value.to_le_bytes()[0]);
    }

    /// The message behind the flag and the length that gRPC puts before it.
    pub(super) fn framed(self) -> Result<Bytes> {
        let mut framed = BytesMut::with_capacity(self.0.len() + 5);
        framed.put_u8(0);
        framed.put_u32(u32::try_from(self.0.len())?);
        framed.put(self.0);
        Ok(framed.freeze())
    }
}

/// Answer in the encoding of protocol buffers. An absent field is zero or empty.
#[derive(Default)]
pub(in crate::bench) struct Fields {
    numbers: Vec<(u64, u64)>,
    bytes: Vec<(u64, Bytes)>,
}

impl Fields {
    pub(in crate::bench) fn parse(mut message: Bytes) -> Result<Self> {
        let mut fields = Self::default();
        while message.has_remaining() {
            let tag = take_varint(&mut message)?;
            let value = take_varint(&mut message)?;
            match tag & 7 {
                0 => fields.numbers.push((tag >> 3, value)),
                2 if value <= message.len() as u64 => {
                    fields.bytes.push((tag >> 3, message.split_to(value.try_into()?)));
                }
                _ => bail!("field {} of an answer of etcd cannot be read", tag >> 3),
            }
        }
        Ok(fields)
    }

    pub(in crate::bench) fn number(&self, field: u64) -> u64 {
        let found = self.numbers.iter().find(|(other, _)| *other == field);
        found.map_or(0, |(_, value)| *value)
    }

    pub(in crate::bench) fn bytes(&self, field: u64) -> Bytes {
        self.all_bytes(field).next().unwrap_or_default()
    }

    /// Values of a repeated field.
    pub(in crate::bench) fn all_bytes(&self, field: u64) -> impl Iterator<Item = Bytes> {
        let same = self.bytes.iter().filter(move |(other, _)| *other == field);
        same.map(|(_, value)| value.clone())
    }
}

fn take_varint(message: &mut Bytes) -> Result<u64> {
    let mut value = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = message.try_get_u8()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(value);
        }
    }
    bail!("a number in an answer of etcd is too long")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_read_as_they_were_written() {
        let message = Message::default()
            .number(2, u64::MAX)
            .bytes(11, "a")
            .bytes(11, "b");
        let message = message.0.freeze();
        let fields = Fields::parse(message.clone()).unwrap();
        assert_eq!([fields.number(2), fields.number(3)], [u64::MAX, 0]);
        assert_eq!(fields.all_bytes(11).collect::<Vec<_>>(), ["a", "b"]);
        assert!(Fields::parse(message.slice(..message.len() - 1)).is_err());
    }

    #[test]
    fn a_put_has_the_encoding_of_protocol_buffers() {
        let bytes = Message::put("key", &[7; 256]).framed().unwrap();
        assert_eq!(bytes[..13], *b"\0\0\0\x01\x08\x0a\x03key\x12\x80\x02");
        assert_eq!(bytes.len(), 13 + 256);
    }
}
