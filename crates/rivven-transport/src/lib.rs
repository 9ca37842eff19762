//! Calls, bulk streams and sealed datagrams between the nodes of one cluster, over QUIC with mutual TLS.
#![doc = ""]
#![doc = include_str!("../README.md")]

mod close;
mod driver;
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

pub use quic::{BindError, Carrier, QuicKeys, QuicKeysError, QuicTransport, QuicTransportBuilder};

pub use rivven_transport_pki::{identity, issuer};
pub use rivven_transport_rpc::{
    AddressAnswer, CallChain, CallCtx, CallError, Caller, Claim, Class, FaultLayer, FaultProfile, FaultStats,
    Incoming, Interruption, Lifecycle, LinkEstimate, LinkFault, LinkProfile, LocalIdentity, MAX_CALL_TIME,
    MAX_CHUNK_BYTES, MAX_PRESENTED, MAX_TRANSFERS, MAX_WINDOW_BYTES, METRICS, MemoryNetwork,
    MemoryNetworkError, MemorySocket, MemoryStats, Method, MethodSpec, Network, Offered, Outcome, PathStats,
    PeerIdentity, PeerStatus, PeerVerdict, Refused, Rejection, Router, Source, TaskGroup, TraceContext,
    Transfer, TransferCtx, TransferError, TransferPipe, TransferSpec, Transport, Work, admission, decode,
    max_body, methods,
};
pub use rivven_transport_seal::{datagram, gossip_keys};
pub use rivven_types::{BootEpoch, ClusterId, InstanceId, NodeId, PeerAddr};

/// Cryptography provider, and randomness of the operating system for ids that must be unique.
pub use rivven_crypto::{EntropyError, KeyKind, Provider, ProviderError, Sha256, random_bytes};

// For the other crates of this workspace. These may change in any release.
#[doc(hidden)]
pub use {
    https::TlsClient,
    quic::UdpBuffers,
    rivven_transport_rpc::{
        ByteStream, CalledPartition, FailingHandler, FairLimit, FairPermit, FairShare, FlowControl,
        FlowPermit, HandlerReport, Supervisor, TLS_HANDSHAKE_TIMEOUT, TaskFailure, TlsAccepted,
        TlsClientState, TlsPeer, TlsServer, bind_udp, call_key, panic_text, plain_addr,
    },
};
