//! Calls, bulk streams and sealed datagrams between the nodes of one cluster, over QUIC with mutual TLS.
#![doc = ""]
#![doc = include_str!("../README.md")]

mod close;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod https;
pub mod join;
mod limits;
mod quic;
mod tcp;
#[cfg(test)]
mod tests;

/// Parts for the crates of `rivven-cluster`. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use rivven_transport_pki::internal::AuthorityRecord;

    pub use crate::{https::connect_to_any_key, tcp::options::prepare_for_client};
}

pub use https::TlsClient;
pub use quic::{
    BindError, Carrier, QuicKeys, QuicKeysError, QuicTransport, QuicTransportBuilder, UdpBuffers,
};

pub use rivven_transport_pki::{identity, issuer};
pub use rivven_transport_rpc::{
    AddressAnswer, ByteStream, CallCtx, CallError, CalledPartition, Caller, Claim, Class, FairLimit,
    FairPermit, FairShare, FaultLayer, FaultProfile, FaultStats, FlowControl, FlowPermit, Incoming,
    Interruption, Lifecycle, LinkEstimate, LinkFault, LinkProfile, LocalIdentity, MAX_CALL_TIME,
    MAX_CHUNK_BYTES, MAX_PRESENTED, MAX_TRANSFERS, MAX_WINDOW_BYTES, METRICS, MemoryNetwork,
    MemoryNetworkError, MemorySocket, MemoryStats, Method, MethodSpec, Network, Offered, Outcome, PathStats,
    PeerIdentity, PeerStatus, PeerVerdict, Refused, Rejection, Router, Source, Supervisor,
    TLS_HANDSHAKE_TIMEOUT, TaskFailure, TaskGroup, TlsAccepted, TlsClientState, TlsPeer, TlsServer,
    TraceContext, Transfer, TransferCtx, TransferError, TransferPipe, TransferSpec, Transport, Work,
    admission, bind_udp, decode, max_body, methods, plain_addr,
};
pub use rivven_transport_seal::{datagram, gossip_keys};
pub use rivven_types::{BootEpoch, ClusterId, InstanceId, NodeId, PeerAddr};

/// Cryptography provider, and randomness of the operating system for ids that must be unique.
pub use rivven_crypto::{EntropyError, KeyKind, Provider, ProviderError, Sha256, random_bytes};
