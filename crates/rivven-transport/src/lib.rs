//! Calls, bulk streams and sealed datagrams between the nodes of one cluster, over QUIC with mutual TLS.
//!
//! The crate authenticates peers and moves bytes; the caller defines what the bytes mean.
#![cfg_attr(doctest, doc = include_str!("../README.md"))]

mod base32;
mod call;
mod call_limits;
mod clock;
pub mod datagram;
mod fair_limit;
mod fault;
#[doc(hidden)]
pub mod fuzzing;
pub mod gossip_keys;
pub mod identity;
pub mod issuer;
pub mod join;
mod keyed_limits;
mod limits;
mod memory;
mod method;
mod metrics;
mod mutex;
mod network;
mod peer;
mod quic;
mod refused;
mod router;
mod secret_file;
mod seeded;
mod stream;
mod task;
#[cfg(test)]
mod tests;
mod tls;
mod trace;
mod udp;

pub use call::{CallCtx, CallError, Caller, Outcome, Rejection};
pub use fair_limit::{FairLimit, FairPermit, FairShare, Source};
pub use fault::{FaultLayer, FaultProfile, FaultStats};
pub use limits::MAX_CALL_TIME;
pub use memory::{LinkProfile, MemoryNetwork, MemoryNetworkError, MemorySocket, MemoryStats};
pub use method::{Class, Method, MethodSpec, max_body};
pub use metrics::METRICS;
pub use network::{AddressAnswer, MAX_PRESENTED, Network, PeerStatus, Transport};
pub use peer::{LinkEstimate, LocalIdentity, PathStats, PeerIdentity};
pub use quic::{
    BindError, QuicKeys, QuicKeysError, QuicTransport, QuicTransportBuilder, TlsClient, UdpBuffers,
};
pub use refused::Refused;
pub use router::Router;
pub use stream::{
    Incoming, Interruption, MAX_CHUNK_BYTES, MAX_TRANSFERS, MAX_WINDOW_BYTES, Offered, Transfer, TransferCtx,
    TransferError, TransferPipe, TransferSpec,
};
pub use task::TaskGroup;
pub use tls::{ByteStream, TLS_HANDSHAKE_TIMEOUT, TlsAccepted, TlsClientState, TlsPeer, TlsServer};
pub use trace::TraceContext;
pub use udp::{bind_udp, connect_udp, connect_udp_from, plain_addr};

/// Cryptography provider, and randomness of the operating system for ids that must be unique.
pub use rivven_crypto::{EntropyError, KeyKind, Provider, ProviderError, Sha256, random_bytes};
pub use rivven_types::{BootEpoch, ClusterId, InstanceId, NodeId, PeerAddr};
