//! Encoding and decoding of call frames, without I/O. See `docs/formats/wire.md`.

#[cfg(test)]
mod tests;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use rivven_transport_rpc::{CalledPartition, TraceContext, internal::CallHeader};

/// Size of the common header in bytes: length, kind, flags, method, call number.
pub(super) const PREFIX_LEN: usize = 4 + 1 + 1 + 2 + 8;

/// Bytes of the common header that the length field counts.
const COUNTED: usize = PREFIX_LEN - 4;

/// Size of the remaining time in bytes, which follows the common header of a request.
const DEADLINE_LEN: usize = 4;

/// Longest request of a joining node in bytes.
const MAX_JOIN_REQUEST: usize = 16 << 10;

/// Longest header in bytes.
pub(super) const MAX_HEAD: usize = Head::request_len(REQUEST_FLAGS);

/// Size of a hash in bytes: that of a method's name, of a key, or of the types in a request.
const HASH_LEN: usize = 4;

/// Size of a partition in bytes: id of the topic, number.
const PARTITION_LEN: usize = 8 + 4;

/// Size of an encoded trace context in bytes: trace id, span id, flags.
const TRACE_LEN: usize = 16 + 8 + 1;

/// Flag of a request: its header ends with a trace context.
const TRACED: u8 = 0x01;

/// Flag of a request: the hash of the method's name follows the remaining time.
const NAMED: u8 = 0x02;

/// Flag of a request, from protocol version 3 on: a partition follows the hash of the name.
const FOR_LEADER: u8 = 0x04;

/// Flag of a request, from protocol version 3 on: the hash of a key follows the partition.
const KEYED: u8 = 0x08;

/// Flag of a request, from protocol version 3 on: the depth of the call follows the key.
const INNER: u8 = 0x10;

/// Flag of a request, from protocol version 3 on: the checksum of the request's types follows the depth.
const SHAPED: u8 = 0x20;

/// Flag of a request, from protocol version 3 on: the caller takes parts.
const TAKES_PARTS: u8 = 0x40;

const REQUEST_FLAGS: u8 = TRACED | NAMED | FOR_LEADER | KEYED | INNER | SHAPED | TAKES_PARTS;

/// Optional fields of a request. Most are those of [`CallHeader`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RequestFields {
    pub(super) name_hash: Option<u32>,
    pub(super) partition: Option<CalledPartition>,
    pub(super) key: Option<u32>,
    pub(super) depth: u8,
    pub(super) shape: Option<u32>,
    pub(super) takes_parts: bool,
}

impl RequestFields {
    const fn flags(self) -> u8 {
        let named = if self.name_hash.is_some() { NAMED } else { 0 };
        let for_leader = if self.partition.is_some() { FOR_LEADER } else { 0 };
        let keyed = if self.key.is_some() { KEYED } else { 0 };
        let inner = if self.depth > 0 { INNER } else { 0 };
        let shaped = if self.shape.is_some() { SHAPED } else { 0 };
        let takes_parts = if self.takes_parts { TAKES_PARTS } else { 0 };
        named | for_leader | keyed | inner | shaped | takes_parts
    }

    fn encode(self, out: &mut BytesMut) {
        if let Some(name_hash) = self.name_hash {
            out.put_u32(name_hash);
        }
        if let Some(partition) = self.partition {
            out.put_u64(partition.topic);
            out.put_u32(partition.number);
        }
        if let Some(key) = self.key {
            out.put_u32(key);
        }
        if self.depth > 0 {
            out.put_u8(self.depth);
        }
        if let Some(shape) = self.shape {
            out.put_u32(shape);
        }
    }

    /// Takes the fields that `flags` announce from `bytes`, which must hold them all.
    fn decode(flags: u8, bytes: &mut &[u8]) -> Result<Self, FrameError> {
        let fields = Self {
            name_hash: (flags & NAMED != 0).then(|| bytes.get_u32()),
            partition: (flags & FOR_LEADER != 0).then(|| CalledPartition {
                topic: bytes.get_u64(),
                number: bytes.get_u32(),
            }),
            key: (flags & KEYED != 0).then(|| bytes.get_u32()),
            depth: if flags & INNER != 0 { bytes.get_u8() } else { 0 },
            shape: (flags & SHAPED != 0).then(|| bytes.get_u32()),
            takes_parts: flags & TAKES_PARTS != 0,
        };
        // The depth 0 is sent without its flag.
        match fields.flags() == flags & !TRACED {
            true => Ok(fields),
            false => Err(FrameError::Flags(flags)),
        }
    }
}

/// Kind of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Request; the body is its content.
    Request {
        /// Milliseconds until the caller stops waiting.
        deadline_ms: u32,
        fields: RequestFields,
        /// Trace context of the caller.
        trace: Option<TraceContext>,
    },
    /// Response; the body is its content.
    Response,
    /// Refusal; the body is a [`crate::Rejection`] as postcard.
    Rejection,
    /// The caller no longer waits. Without a body.
    Cancel,
    /// The handler ended without an answer; it may have acted. Without a body.
    Lost,
    /// Message of the handler before its answer, for a caller that takes parts.
    Part,
}

impl Kind {
    const fn to_byte(self) -> u8 {
        match self {
            Self::Request { .. } => 0,
            Self::Response => 1,
            Self::Rejection => 2,
            Self::Cancel => 3,
            Self::Lost => 4,
            Self::Part => 5,
        }
    }

    const fn flags(self) -> u8 {
        match self {
            Self::Request { fields, trace, .. } => {
                let traced = if trace.is_some() { TRACED } else { 0 };
                fields.flags() | traced
            }
            Self::Response | Self::Rejection | Self::Cancel | Self::Lost | Self::Part => 0,
        }
    }
}

/// Header of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) kind: Kind,
    pub(super) method: u16,
    /// Call number, chosen by the caller, unique among the calls in flight on its stream.
    pub(super) call: u64,
    /// Length of the body in bytes.
    pub(super) len: usize,
}

/// Invalid frame, which no peer of this version sends. Closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum FrameError {
    #[error("a frame is shorter than its header")]
    TooShort,
    #[error("a frame has {len} bytes, the limit is {limit}")]
    TooLong { len: usize, limit: usize },
    #[error("a frame has the unknown kind {0}")]
    Kind(u8),
    #[error("a frame has the unknown flags {0:#04x}")]
    Flags(u8),
    #[error("a frame has a kind that only the other side may send")]
    Direction,
    #[error("a request has the number of a call in flight")]
    DuplicateCall,
    #[error("the stream ended within a frame")]
    Unfinished,
}

impl Head {
    /// Length of the header of a request with these `flags`, in bytes.
    const fn request_len(flags: u8) -> usize {
        let name_hash = if flags & NAMED != 0 { HASH_LEN } else { 0 };
        let trace = if flags & TRACED != 0 { TRACE_LEN } else { 0 };
        let partition = if flags & FOR_LEADER != 0 { PARTITION_LEN } else { 0 };
        let key = if flags & KEYED != 0 { HASH_LEN } else { 0 };
        let depth = (flags & INNER != 0) as usize;
        let shape = if flags & SHAPED != 0 { HASH_LEN } else { 0 };
        PREFIX_LEN + DEADLINE_LEN + name_hash + partition + key + depth + shape + trace
    }

    /// Header of this call, as the router takes it.
    pub(super) fn call_header(self) -> CallHeader {
        let Kind::Request { fields, .. } = self.kind else {
            return self.method.into();
        };
        CallHeader {
            id: self.method,
            name_hash: fields.name_hash,
            partition: fields.partition,
            key: fields.key,
            depth: fields.depth,
            shape: fields.shape,
        }
    }

    /// Whether this is a request whose caller takes parts.
    pub(super) const fn takes_parts(self) -> bool {
        matches!(self.kind, Kind::Request { fields, .. } if fields.takes_parts)
    }

    /// Length of the header in bytes.
    const fn head_len(self) -> usize {
        match self.kind {
            Kind::Request { .. } => Self::request_len(self.kind.flags()),
            Kind::Response | Kind::Rejection | Kind::Cancel | Kind::Lost | Kind::Part => PREFIX_LEN,
        }
    }

    /// Appends the header to `out`. Returns `false` and writes nothing if the body is too long for the length
    /// field.
    pub(super) fn encode(self, out: &mut BytesMut) -> bool {
        let counted = (self.head_len() - 4).checked_add(self.len);
        let Some(counted) = counted.and_then(|counted| u32::try_from(counted).ok()) else {
            return false;
        };
        out.reserve(MAX_HEAD);
        out.put_u32(counted);
        out.put_u8(self.kind.to_byte());
        out.put_u8(self.kind.flags());
        out.put_u16(self.method);
        out.put_u64(self.call);
        if let Kind::Request {
            deadline_ms,
            fields,
            trace,
        } = self.kind
        {
            out.put_u32(deadline_ms);
            fields.encode(out);
            if let Some(trace) = trace {
                out.put_slice(&trace.trace_id());
                out.put_slice(&trace.span_id());
                out.put_u8(trace.flags());
            }
        }
        true
    }

    /// Decodes the header at the start of `bytes` and returns it with its length; `None` if it is incomplete.
    ///
    /// Compares the length of the whole frame with `limit` as soon as the common header is complete.
    fn decode(bytes: &[u8], limit: usize) -> Result<Option<(Self, usize)>, FrameError> {
        let Some((prefix, mut rest)) = bytes.split_first_chunk::<PREFIX_LEN>() else {
            return Ok(None);
        };
        let [l0, l1, l2, l3, kind, flags, m0, m1, call @ ..] = *prefix;
        let counted = u32::from_be_bytes([l0, l1, l2, l3]) as usize;
        let len = counted.saturating_add(4);
        if len > limit {
            return Err(FrameError::TooLong { len, limit });
        }
        let mut left = counted.checked_sub(COUNTED).ok_or(FrameError::TooShort)?;
        match (kind, flags) {
            (0..=5, 0) => {}
            (0, flags) if flags & !REQUEST_FLAGS == 0 => {}
            (0..=5, flags) => return Err(FrameError::Flags(flags)),
            (kind, _) => return Err(FrameError::Kind(kind)),
        }
        let traced = flags & TRACED != 0;
        let mut head_len = PREFIX_LEN;
        let kind = match kind {
            0 => {
                head_len = Self::request_len(flags);
                let own = head_len - PREFIX_LEN;
                left = left.checked_sub(own).ok_or(FrameError::TooShort)?;
                if rest.len() < own {
                    return Ok(None);
                }
                Kind::Request {
                    deadline_ms: rest.get_u32(),
                    fields: RequestFields::decode(flags, &mut rest)?,
                    trace: rest.first_chunk().filter(|_| traced).and_then(decode_trace),
                }
            }
            1 => Kind::Response,
            2 => Kind::Rejection,
            3 => Kind::Cancel,
            4 => Kind::Lost,
            _ => Kind::Part,
        };
        let head = Self {
            kind,
            method: u16::from_be_bytes([m0, m1]),
            call: u64::from_be_bytes(call),
            len: left,
        };
        Ok(Some((head, head_len)))
    }
}

/// Longest frame of a joining node in bytes, header included.
pub(super) const fn max_join_frame() -> usize {
    MAX_HEAD + MAX_JOIN_REQUEST
}

/// Output of the [`Decoder`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Part {
    /// Header of a new frame. Its body follows, unless [`Decoder::skip`] is called.
    Head(Head),
    /// Complete body of the current frame. A small one may share memory with the received chunk.
    Body(Head, Bytes),
}

/// Splits a byte stream into frames, independent of how the bytes were received.
///
/// Buffers the last chunk, at most one partial header, and one partial body, whose length was checked before.
#[derive(Debug)]
pub(super) struct Decoder {
    limit: usize,
    /// Received bytes that were not decoded yet.
    input: Bytes,
    state: State,
}

#[derive(Debug)]
enum State {
    /// Partial header; empty between two frames.
    Head(BytesMut),
    /// The header was returned; the body has not been read.
    Begun(Head),
    /// Partial body.
    Body(Head, BytesMut),
    /// Number of bytes still to be skipped.
    Skipping(usize),
}

impl Decoder {
    /// Creates a decoder for frames of at most `limit` bytes, headers included.
    pub(super) fn new(limit: usize) -> Self {
        Self {
            limit,
            input: Bytes::new(),
            state: State::Head(BytesMut::new()),
        }
    }

    /// Adds the next chunk of the stream. Call [`Self::next`] until it returns `None` before.
    pub(super) fn push(&mut self, chunk: Bytes) {
        if self.input.is_empty() {
            self.input = chunk;
        } else {
            self.input = [&self.input[..], &chunk[..]].concat().into();
        }
    }

    /// Next part; `None` if more bytes are needed. The stream cannot be decoded further after an error.
    pub(super) fn next(&mut self) -> Result<Option<Part>, FrameError> {
        loop {
            match &mut self.state {
                State::Head(partial) => {
                    let Some(head) = take_head(partial, &mut self.input, self.limit)? else {
                        return Ok(None);
                    };
                    self.state = State::Begun(head);
                    return Ok(Some(Part::Head(head)));
                }
                State::Begun(head) => {
                    let head = *head;
                    if self.input.len() < head.len {
                        self.state = State::Body(head, BytesMut::with_capacity(head.len));
                        continue;
                    }
                    let body = self.input.split_to(head.len);
                    self.state = State::Head(BytesMut::new());
                    return Ok(Some(Part::Body(head, body)));
                }
                State::Body(head, body) => {
                    let head = *head;
                    let missing = head.len.saturating_sub(body.len());
                    body.extend_from_slice(&self.input.split_to(missing.min(self.input.len())));
                    if body.len() < head.len {
                        return Ok(None);
                    }
                    let body = std::mem::take(body).freeze();
                    self.state = State::Head(BytesMut::new());
                    return Ok(Some(Part::Body(head, body)));
                }
                State::Skipping(left) => {
                    let step = (*left).min(self.input.len());
                    self.input.advance(step);
                    *left -= step;
                    if *left > 0 {
                        return Ok(None);
                    }
                    self.state = State::Head(BytesMut::new());
                }
            }
        }
    }

    /// Skips the body of the current frame without buffering it.
    pub(super) fn skip(&mut self) {
        if let State::Begun(head) = self.state {
            self.state = State::Skipping(head.len);
        }
    }

    /// Checks that the stream may end here, between two frames.
    pub(super) fn finish(&self) -> Result<(), FrameError> {
        let is_between = matches!(&self.state, State::Head(partial) if partial.is_empty());
        if is_between && self.input.is_empty() {
            Ok(())
        } else {
            Err(FrameError::Unfinished)
        }
    }
}

/// Decodes a header from `partial` and `input` together, or moves an incomplete one to `partial`.
fn take_head(partial: &mut BytesMut, input: &mut Bytes, limit: usize) -> Result<Option<Head>, FrameError> {
    if partial.is_empty() {
        if let Some((head, used)) = Head::decode(input, limit)? {
            input.advance(used);
            return Ok(Some(head));
        }
        partial.extend_from_slice(&input.split_to(input.len()));
        return Ok(None);
    }
    let before = partial.len();
    let look = input.len().min(MAX_HEAD.saturating_sub(before));
    partial.extend_from_slice(input.get(..look).unwrap_or(&[]));
    let head = Head::decode(partial, limit)?;
    let used = head.map_or(look, |(_, used)| used.saturating_sub(before));
    input.advance(used.min(input.len()));
    Ok(head.map(|(head, _)| head))
}

/// Implementation of [`crate::fuzzing::frames`].
#[cfg(feature = "fuzzing")]
pub(crate) fn count_frames(bytes: &[u8]) -> usize {
    use rivven_transport_rpc::{Class, internal::max_frame};

    let mut decoder = Decoder::new(max_frame(Class::Client));
    let mut frames = 0;
    // Small chunks split headers and bodies at every position.
    for piece in bytes.chunks(7).map(Bytes::copy_from_slice) {
        decoder.push(piece);
        loop {
            match decoder.next() {
                Ok(Some(Part::Body(..))) => frames += 1,
                Ok(Some(Part::Head(_))) => {}
                Ok(None) => break,
                Err(_) => return frames,
            }
        }
    }
    frames
}

/// Decodes a trace context. `None` for invalid ids: W3C Trace Context requires that such a context is ignored.
fn decode_trace(bytes: &[u8; TRACE_LEN]) -> Option<TraceContext> {
    let (trace_id, rest) = bytes.split_first_chunk()?;
    let (span_id, flags) = rest.split_first_chunk()?;
    TraceContext::new(*trace_id, *span_id, *flags.first()?)
}
