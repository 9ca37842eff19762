//! Nodes on a transport of the caller: mistakes in the wiring are refused at the start.

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rivven_raft::{
    Fabric, NodeDir, NodeId, PeerAddr, RaftBuilder, RaftNode, keys::KvStore, membership::JoinAs,
    wiring::MemoryNetwork,
};
use rivven_transport_rpc::{
    CallCtx, CallError, LocalIdentity, MethodSpec, Network, PeerIdentity, PeerStatus, Router, TransferPipe,
    TransferSpec, Transport,
};
use rivven_types::{BootEpoch, ClusterId, InstanceId};
use tempfile::TempDir;
use tokio::time::Instant;

use crate::common::*;

type End = (Transport, Router);

const fn identity(node: NodeId) -> LocalIdentity {
    LocalIdentity {
        cluster: CLUSTER,
        node,
        instance: InstanceId::from_bytes([9; 16]),
        boot_epoch: BootEpoch(1),
    }
}

fn end(network: &MemoryNetwork, identity: LocalIdentity) -> End {
    let router = Router::new();
    (network.join(identity, router.clone()).unwrap(), router)
}

fn on((transport, router): &End) -> RaftBuilder<KvStore> {
    RaftNode::builder(config(transport.local().node, 1))
        .transport(transport.clone(), router.clone())
        .state_machine(KvStore::new())
}

fn addr(node: NodeId) -> PeerAddr {
    format!("node{node}:9093").parse().unwrap()
}

#[tokio::test(start_paused = true)]
async fn one_node_at_a_time_runs_on_a_transport_or_router() {
    let network = MemoryNetwork::new();
    let one = end(&network, identity(1));
    let two = end(&network, identity(2));
    let (first, second) = tokio::join!(on(&one).start(), on(&one).start());
    let first = first.unwrap();
    assert_eq!(second.unwrap_err().code(), "transport-in-use");
    for shared in [(one.0.clone(), Router::new()), (two.0.clone(), one.1.clone())] {
        assert_eq!(on(&shared).start().await.unwrap_err().code(), "transport-in-use");
    }
    // The refused starts have left nothing behind.
    first.initialize([(1, addr(1))].into()).await.unwrap();
    let joiner = on(&two).joining(JoinAs::new()).start().await.unwrap();
    joiner.wait_joined(WAIT).await.unwrap();

    first.shutdown().await;
    drop(on(&one).start().await.unwrap());
    on(&one).start().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_new_directory_needs_a_transport_with_its_identity() {
    let root = TempDir::new().unwrap();
    let start = async |change: fn(&NodeDir, &mut LocalIdentity)| {
        let dir = open(root.path(), 1);
        let mut local = identity(1);
        change(&dir, &mut local);
        let builder = on(&end(&MemoryNetwork::new(), local)).data_dir(dir);
        let node = builder
            .inline_writes()
            .start()
            .await
            .map_err(|error| error.code())?;
        node.shutdown().await;
        Ok(())
    };
    assert_eq!(start(|_, _| ()).await, Err("identity-mismatch"));
    let of_other_cluster = start(|dir, local| {
        (local.instance, local.cluster) = (dir.instance(), ClusterId::from_bytes([1; 16]));
    });
    assert_eq!(of_other_cluster.await, Err("identity-mismatch"));
    assert_eq!(start(|dir, local| local.instance = dir.instance()).await, Ok(()));
    // The group of a used directory may know it by an instance that the program stores itself.
    assert_eq!(start(|_, _| ()).await, Ok(()));
}

/// Network that has a socket, and reaches nobody.
struct WithSocket(LocalIdentity);

impl Network for WithSocket {
    fn local(&self) -> &LocalIdentity {
        &self.0
    }
    fn local_addr(&self) -> Option<SocketAddr> {
        Some(([127, 0, 0, 1], 9093).into())
    }
    fn call(
        &self,
        _: NodeId,
        _: MethodSpec,
        _: Bytes,
        _: CallCtx,
    ) -> BoxFuture<'_, Result<Bytes, CallError>> {
        Box::pin(async { Err(CallError::Deadline) })
    }
    fn open_transfer(
        &self,
        _: NodeId,
        _: TransferSpec,
        _: Instant,
    ) -> BoxFuture<'_, Result<TransferPipe, CallError>> {
        Box::pin(async { Err(CallError::Deadline) })
    }
    fn discover(&self, _: PeerAddr, _: CallCtx) -> BoxFuture<'_, Result<PeerIdentity, CallError>> {
        Box::pin(async { Err(CallError::Deadline) })
    }
    fn set_address(&self, _: NodeId, _: PeerAddr) {}
    fn status(&self, _: NodeId) -> PeerStatus {
        PeerStatus::Up
    }
    fn peer(&self, _: NodeId) -> Option<PeerIdentity> {
        None
    }
    fn deny(&self, _: NodeId) {}
    fn allow(&self, _: NodeId) {}
    fn observed_ip(&self) -> Option<std::net::IpAddr> {
        None
    }
    fn shutdown(&self, _: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_with_a_socket_needs_a_directory_or_says_that_it_has_none() {
    let end = (Transport::new(WithSocket(identity(1))), Router::new());
    assert_eq!(on(&end).start().await.unwrap_err().code(), "no-data-dir");
    on(&end).in_memory().start().await.unwrap().shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_stops_with_the_cause_if_one_of_its_tasks_panics() {
    let end = end(&MemoryNetwork::new(), identity(1));
    let node = on(&end).start().await.unwrap();
    end.1.lifecycle().supervisor().plant_panic("raft-restarts");
    tokio::time::sleep(Duration::from_secs(1)).await;
    let cause = node.status().stopped.unwrap();
    assert_eq!(cause, "the task `raft-restarts` has panicked: planted");
}

#[tokio::test(start_paused = true)]
async fn a_join_over_sockets_needs_an_address() {
    let end = (Transport::new(WithSocket(identity(2))), Router::new());
    let refused = on(&end).joining(JoinAs::new()).start().await.unwrap_err();
    assert_eq!(refused.code(), "join-without-address");
    let node = on(&end)
        .in_memory()
        .joining(JoinAs::new().addr(addr(2)))
        .start()
        .await
        .unwrap();
    let refused = node.announce(JoinAs::new()).await.unwrap_err();
    assert_eq!(refused.code(), "join-without-address");
}

#[tokio::test(start_paused = true)]
async fn an_announcement_without_an_address_keeps_the_known_one() {
    let node = start(&Fabric::new(), 1, 1).await;
    node.announce(JoinAs::new().addr(addr(1))).await.unwrap();
    tokio::time::sleep(Duration::from_secs(2)).await;
    node.announce(JoinAs::new().zone("east")).await.unwrap();
    tokio::time::sleep(Duration::from_secs(2)).await;
    let member = node.membership().await.unwrap().members.remove(0);
    assert_eq!((member.addr, member.zone.as_str()), (Some(addr(1)), "east"));
}
