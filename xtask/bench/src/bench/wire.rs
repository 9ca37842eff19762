//! Protocol between the two processes: methods of the transport, and frames of the references.

use std::fmt;

use bytes::Bytes;
use rivven_transport::{
    BootEpoch, Class, InstanceId, LocalIdentity, Method, Transport, identity::NodeIdentity,
};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// Size of every response, in bytes.
pub(super) const RESPONSE: usize = 32;

/// Maximum size of an encoded request: a chunk of 1 MiB and its length.
const MAX_BLOB: usize = (1 << 20) + 64;

/// Node id of the answering process.
pub(super) const PEER: u64 = 2;

/// Byte string, which is encoded as a whole instead of byte by byte.
#[derive(Clone, Debug)]
pub(super) struct Blob(pub(super) Bytes);

impl Blob {
    pub(super) fn zeros(len: usize) -> Self {
        Self(vec![0; len].into())
    }
}

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl de::Visitor<'_> for Visitor {
            type Value = Blob;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }
            fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Blob, E> {
                Ok(Blob(Bytes::copy_from_slice(bytes)))
            }
        }
        deserializer.deserialize_bytes(Visitor)
    }
}

macro_rules! method {
    (
        $(#[$doc:meta])* $name:ident, $id:literal, $text:literal, $class:ident, $max_request:expr,
        $request:ty => $response:ty
    ) => {
        $(#[$doc])*
        #[derive(Debug)]
        pub(super) struct $name;

        impl Method for $name {
            const ID: u16 = $id;
            const NAME: &'static str = $text;
            const CLASS: Class = Class::$class;
            const MAX_REQUEST: usize = $max_request;
            const MAX_RESPONSE: usize = 4096;
            type Request = $request;
            type Response = $response;
        }
    };
}

method!(
    /// Client call with any request, and a response of [`RESPONSE`] bytes.
    Call, 0x8000, "bench-call", Client, MAX_BLOB, Blob => Blob
);
method!(
    /// Heartbeat with the same response.
    Ping, 0x8001, "bench-ping", Control, 1 << 10, Blob => Blob
);
method!(
    /// Bulk call with the same response.
    Chunk, 0x8002, "bench-chunk", Bulk, MAX_BLOB, Blob => Blob
);
method!(
    /// Resources that the answering process has used so far.
    Usage, 0x8003, "bench-usage", Control, 16, () => Used
);

/// Identity of a node of the benchmark.
pub(super) fn local(identity: &NodeIdentity, boot_epoch: u64) -> LocalIdentity {
    let mut instance = [0; 16];
    instance[..8].copy_from_slice(&identity.node().to_be_bytes());
    LocalIdentity {
        cluster: identity.cluster(),
        node: identity.node(),
        instance: InstanceId::from_bytes(instance),
        boot_epoch: BootEpoch(boot_epoch),
    }
}

/// Resource usage of a process; 0 for values that the system does not report.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Used {
    pub(super) cpu_ns: u64,
    pub(super) resident: u64,
    pub(super) sleeps: u64,
}

impl Used {
    pub(super) fn now() -> Self {
        Self {
            cpu_ns: xtask_support::usage::cpu_ns().unwrap_or(0),
            resident: xtask_support::usage::resident_bytes().unwrap_or(0),
            sleeps: xtask_support::usage::sleeps().unwrap_or(0),
        }
    }
}

/// Requests the resource usage of the answering process.
pub(super) async fn usage(transport: &Transport) -> anyhow::Result<Used> {
    let ctx = rivven_transport::CallCtx::timeout(std::time::Duration::from_secs(5));
    Ok(transport.call::<Usage>(PEER, &(), ctx).await?)
}
