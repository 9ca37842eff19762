//! Tests of the QUIC transport with real endpoints on loopback.

mod calls;
mod connections;
mod crowd;
mod handover;
mod identity;
mod join_server;
mod load;
mod names;
mod providers;
mod raw;
mod removal;
mod restart;
mod roles;
mod rotation;
mod tcp_clients;
mod transfers;

use std::{
    net::{SocketAddr, UdpSocket},
    ops::Deref,
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_transport_rpc::{CallCtx, CallError, Class, Method, PeerStatus, Rejection, methods};
use rivven_types::{BootEpoch, ClusterId, InstanceId, NodeId};
use tokio::time::{Instant, sleep};

use super::*;
use crate::{
    identity::{CertificateAuthority, IdentityWatch, NodeIdentity, NodeName},
    tests::{
        BulkEcho, Count, Echo, Events, Sleep, authority, client, ctx, echo, from_issued, identity,
        identity_of, introduce, local, network::on_loopback, quic, quic_at, router, start, transfers, until,
    },
};

/// Node whose certificate, handlers and connections a test can change or inspect.
struct Node {
    watch: IdentityWatch,
    router: Router,
    shared: Arc<Shared>,
    transport: Transport,
}

impl Deref for Node {
    type Target = Transport;

    fn deref(&self) -> &Transport {
        &self.transport
    }
}

impl Node {
    fn start(identity: impl Into<IdentityWatch>) -> Self {
        Self::start_at(identity, 1)
    }

    fn start_at(identity: impl Into<IdentityWatch>, boot_epoch: u64) -> Self {
        let watch = identity.into();
        let events = Events::default();
        let router = router(&events);
        let settings = quic_at(watch.clone(), boot_epoch, &events).router(router.clone());
        let network = settings.start_network().unwrap();
        Self {
            watch,
            router,
            shared: Arc::clone(&network.shared),
            transport: Transport::new(network),
        }
    }

    /// Number of open connections that this node has dialled to `peer`, main and bulk.
    fn connections(&self, peer: NodeId) -> usize {
        self.shared.peer(peer).map_or(0, |peer| peer.open_connections())
    }

    /// Number of connections that this node has ever dialled to `peer`.
    fn dialled(&self, peer: NodeId) -> u64 {
        self.shared.peer(peer).map_or(0, |peer| peer.dialled())
    }
}

/// Two nodes of one cluster that know each other's address.
fn pair() -> (Transport, Transport) {
    on_loopback([(); 2].map(|()| router(&Events::default()))).into()
}
