//! Typed calls and bulk streams between the nodes of one cluster, over any network, and a network in memory.
//!
//! Part of `rivven-transport`, which re-exports it, and usable without QUIC.
#![cfg_attr(doctest, doc = include_str!("../README.md"))]

mod call;
mod fault;
pub mod identity;
pub mod internal;
mod limits;
mod memory;
mod method;
mod metrics;
mod network;
mod peer;
mod router;
mod stream;
mod task;
mod udp;

pub use call::{
    CallCtx, CallError, Caller, Outcome, chain::CallChain, check::PeerVerdict, trace::TraceContext,
};
pub use fault::{FaultLayer, FaultProfile, FaultStats};
pub use limits::{MAX_CALL_TIME, fair::Source};
pub use memory::{LinkProfile, MemoryNetwork, MemoryNetworkError, MemorySocket, MemoryStats};
pub use method::{Class, Method, MethodSpec, decode, max_body, rejection::Rejection};
pub use metrics::METRICS;
pub use network::{AddressAnswer, MAX_PRESENTED, Network, PeerStatus, Transport, link_fault::LinkFault};
pub use peer::{LinkEstimate, LocalIdentity, PathStats, PeerIdentity};
pub use router::{Router, admission, claim::Claim, refused::Refused};
pub use stream::{
    Incoming, Interruption, MAX_CHUNK_BYTES, MAX_TRANSFERS, MAX_WINDOW_BYTES, Offered, Transfer, TransferCtx,
    TransferError, TransferPipe, TransferSpec,
};
pub use task::{
    TaskGroup,
    lifecycle::{Lifecycle, Work},
};

pub use rivven_types::{BootEpoch, ClusterId, InstanceId, NodeId, PeerAddr};

// For the other crates of this workspace. These may change in any release.
#[doc(hidden)]
pub use {
    limits::{
        fair::{FairLimit, FairPermit, FairShare},
        flow::{FlowControl, FlowPermit},
    },
    method::{CalledPartition, header::call_key},
    network::tls::{ByteStream, TLS_HANDSHAKE_TIMEOUT, TlsAccepted, TlsClientState, TlsPeer, TlsServer},
    router::program_calls::outcomes::{FailingHandler, HandlerReport},
    task::supervisor::{Supervisor, TaskFailure, panic_text},
    udp::{bind_udp, connect_udp, plain_addr},
};
