//! Tests of the QUIC transport with real endpoints on loopback.

mod calls;
mod chains;
mod connections;
mod crowd;
mod early_answers;
mod handover;
mod identity;
mod join_server;
mod load;
mod names;
#[cfg(target_os = "linux")]
mod packet_sizes;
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
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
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

/// Returns a port that passes packets on to `to` and back, and a limit in bytes above which it silently drops them.
async fn path_to(to: SocketAddr) -> (SocketAddr, Arc<AtomicUsize>) {
    let socket = tokio::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))
        .await
        .unwrap();
    let socket = Arc::new(socket);
    let addr = socket.local_addr().unwrap();
    let limit = Arc::new(AtomicUsize::new(usize::MAX));
    let max_bytes = Arc::clone(&limit);
    TaskGroup::current().spawn(async move {
        let mut packet = vec![0; 64 << 10];
        // Each sender gets a port of its own towards `to`, so that its answers find their way back.
        let mut onward = BTreeMap::new();
        while let Ok((len, from)) = socket.recv_from(&mut packet).await {
            let onward = onward.entry(from).or_insert_with(|| {
                let onward = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
                onward.connect(to).unwrap();
                onward.set_nonblocking(true).unwrap();
                let onward = Arc::new(tokio::net::UdpSocket::from_std(onward).unwrap());
                let back = pass_back(
                    Arc::clone(&onward),
                    Arc::clone(&socket),
                    from,
                    Arc::clone(&max_bytes),
                );
                TaskGroup::current().spawn(back);
                onward
            });
            if len <= max_bytes.load(Ordering::Relaxed) {
                onward.send(&packet[..len]).await.unwrap();
            }
        }
    });
    (addr, limit)
}

async fn pass_back(
    from: Arc<tokio::net::UdpSocket>,
    through: Arc<tokio::net::UdpSocket>,
    to: SocketAddr,
    max_bytes: Arc<AtomicUsize>,
) {
    let mut packet = vec![0; 64 << 10];
    while let Ok(len) = from.recv(&mut packet).await {
        if len <= max_bytes.load(Ordering::Relaxed) {
            through.send_to(&packet[..len], to).await.unwrap();
        }
    }
}
