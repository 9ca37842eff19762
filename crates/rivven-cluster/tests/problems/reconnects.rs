//! Clients of a leader that has thousands of clients keep what they hold when the leader changes.

use std::{cell::Cell, collections::BTreeMap, net::IpAddr, sync::Mutex, time::Duration};

use bytes::Bytes;
use cluster_rig::Rig;
use futures_util::future::{BoxFuture, join_all};
use rivven_cluster::{Client, NodeId, identity::Role, keys::Lifetime, simulation};
use rivven_transport_rpc::{
    BootEpoch, CallCtx, CallError, InstanceId, LinkEstimate, LocalIdentity, MethodSpec, Network, PeerAddr,
    PeerIdentity, PeerStatus, Router, TransferPipe, TransferSpec, Transport,
};
use tokio::time::{Instant, sleep};

use crate::operator::healthy_cluster;

/// Default time to live of a lock.
const TTL: Duration = Duration::from_secs(10);

/// Queue that a node with 5,000 connections announces.
const QUEUE: Duration = Duration::from_millis(8_192);

/// Queue that a node with 2,000 connections announces.
const SHORT_QUEUE: Duration = Duration::from_millis(2_048);

/// Network of a client in which every node announces a queue, and is connected only once it has answered a call.
struct Crowded {
    inner: Transport,
    queue: Duration,
    connected: Mutex<BTreeMap<NodeId, Option<PeerIdentity>>>,
}

impl Network for Crowded {
    fn local(&self) -> &LocalIdentity {
        self.inner.local()
    }

    fn call(
        &self,
        to: NodeId,
        method: MethodSpec,
        body: Bytes,
        ctx: CallCtx,
    ) -> BoxFuture<'_, Result<Bytes, CallError>> {
        Box::pin(async move {
            let answer = self.inner.network().call(to, method, body, ctx).await?;
            self.connected.lock().unwrap().insert(to, self.peer(to));
            Ok(answer)
        })
    }

    fn status(&self, node: NodeId) -> PeerStatus {
        let is_connected = self.connected.lock().unwrap().get(&node) == Some(&self.peer(node));
        match is_connected {
            true => self.inner.status(node),
            false => PeerStatus::Unknown,
        }
    }

    fn link(&self, node: NodeId) -> Option<LinkEstimate> {
        let mut link = self.inner.link(node)?;
        link.queue = self.queue;
        Some(link)
    }

    fn open_transfer(
        &self,
        to: NodeId,
        spec: TransferSpec,
        until: Instant,
    ) -> BoxFuture<'_, Result<TransferPipe, CallError>> {
        self.inner.network().open_transfer(to, spec, until)
    }

    fn set_address(&self, node: NodeId, addr: PeerAddr) {
        self.inner.set_address(node, addr);
    }

    fn discover(&self, addr: PeerAddr, ctx: CallCtx) -> BoxFuture<'_, Result<PeerIdentity, CallError>> {
        self.inner.network().discover(addr, ctx)
    }

    fn peer(&self, node: NodeId) -> Option<PeerIdentity> {
        self.inner.peer(node)
    }

    fn deny(&self, node: NodeId) {
        self.inner.deny(node);
    }

    fn allow(&self, node: NodeId) {
        self.inner.allow(node);
    }

    fn observed_ip(&self) -> Option<IpAddr> {
        None
    }

    fn shutdown(&self, grace: Duration) -> BoxFuture<'_, ()> {
        self.inner.network().shutdown(grace)
    }
}

/// Client that is connected to the leader alone, and its transport. `number` decides its random pauses.
async fn client_of_a_crowd(rig: &Rig, number: u8, queue: Duration) -> (Client, Transport) {
    let local = LocalIdentity {
        cluster: rig.any().status().cluster_id.parse().unwrap(),
        node: 0,
        instance: InstanceId::from_bytes([number; 16]),
        boot_epoch: BootEpoch(1),
    };
    let leader = leader(rig).await;
    let transport = Transport::new(Crowded {
        inner: rig.network().join_as(local, Role::Client, Router::new()).unwrap(),
        queue,
        connected: Mutex::default(),
    });
    let client = simulation::connect(transport.clone(), &[rig.quic(leader).into()]).await;
    (client.unwrap(), transport)
}

async fn leader(rig: &Rig) -> NodeId {
    let client = rig.client_of(&[1, 2, 3]).await;
    client.kv().put("leader", "any").await.unwrap();
    client.leader().unwrap()
}

/// Number of locks that are lost, of ten whose clients go through `event`.
async fn locks_lost_in(event: impl AsyncFnOnce(&mut Rig)) -> usize {
    let mut rig = healthy_cluster(3).await;
    let mut holders = Vec::new();
    for number in 0..10 {
        let (client, _) = client_of_a_crowd(&rig, number, QUEUE).await;
        let guard = client.lock(format!("job-{number}")).lock().await.unwrap();
        holders.push((client, guard));
        // The renewals are spread over their whole interval.
        sleep(TTL / 3 / 10).await;
    }
    sleep(TTL / 3).await;
    event(&mut rig).await;
    holders.iter().filter(|(_, guard)| guard.check().is_err()).count()
}

#[tokio::test(start_paused = true)]
async fn no_lock_is_lost_when_one_leader_after_the_other_restarts() {
    let restarts = async |rig: &mut Rig| {
        for _ in 0..2 {
            let leader = leader(rig).await;
            rig.stop(leader).await;
            sleep(TTL / 3).await;
            rig.boot(leader).await;
            sleep(TTL).await;
        }
    };
    assert_eq!(locks_lost_in(restarts).await, 0);
}

#[tokio::test(start_paused = true)]
async fn no_lock_is_lost_when_the_leader_falls_silent() {
    let silence = async |rig: &mut Rig| {
        let leader = leader(rig).await;
        // All clients have the id 0.
        let others = Vec::from_iter((0..=3).filter(|node| *node != leader));
        rig.network().partition(&[leader], &others);
        sleep(TTL).await;
    };
    assert_eq!(locks_lost_in(silence).await, 0);
}

#[tokio::test(start_paused = true)]
async fn no_put_fails_or_waits_for_a_dial_in_a_quick_rolling_restart() {
    let mut rig = healthy_cluster(3).await;
    // As in any crowd, some client notices a lost connection before the node is back, and asks its other node to stay.
    let clients = join_all((0..33).map(|number| client_of_a_crowd(&rig, number, SHORT_QUEUE))).await;
    let longest = Cell::new(Duration::ZERO);
    let writing = join_all(clients.iter().map(async |(client, _)| {
        loop {
            let began = Instant::now();
            client.kv().put("key", "value").await.unwrap();
            longest.set(longest.get().max(began.elapsed()));
            sleep(Duration::from_millis(1_700)).await;
        }
    }));
    let restarts = async {
        // The first restart begins before the clients have their spares.
        sleep(Duration::from_secs(1)).await;
        for _ in 0..2 {
            let leader = leader(&rig).await;
            rig.stop(leader).await;
            // These 33 clients review their connections as often in this time as the real 2,000 do in 8 ms.
            sleep(Duration::from_millis(500)).await;
            rig.boot(leader).await;
            rig.wait_ready().await;
        }
        sleep(Duration::from_secs(1)).await;
    };
    tokio::select! {
        _ = writing => {}
        () = restarts => {}
    }
    assert!(longest.get() < Duration::from_millis(200), "{longest:?}");
}

#[tokio::test(start_paused = true)]
async fn all_clients_write_soon_after_the_successor_of_a_silent_leader_is_elected() {
    let rig = healthy_cluster(3).await;
    let clients = join_all((0..5).map(|number| client_of_a_crowd(&rig, number, SHORT_QUEUE))).await;
    sleep(5 * SHORT_QUEUE).await;
    let old = leader(&rig).await;
    let others = Vec::from_iter((0..=3).filter(|node| *node != old));
    rig.network().partition(&[old], &others);
    let puts = join_all(clients.iter().map(
        async |(client, _)| {
            while client.kv().put("key", "value").await.is_err() {}
        },
    ));
    let elected = async {
        while rig.node(others[1]).kv().put("key", "value").await.is_err() {}
        Instant::now()
    };
    let (_, elected) = tokio::join!(puts, elected);
    assert!(
        elected.elapsed() < Duration::from_millis(600),
        "{:?}",
        elected.elapsed()
    );
}

#[tokio::test(start_paused = true)]
async fn clients_without_a_lease_or_a_spare_still_spread_their_dials_over_the_queue() {
    let mut rig = healthy_cluster(3).await;
    let clients = join_all((0..10).map(|number| client_of_a_crowd(&rig, number, QUEUE))).await;
    sleep(Duration::from_millis(100)).await;
    rig.kill(leader(&rig).await).await;
    let began = Instant::now();
    let puts = clients.iter().map(async |(client, _)| {
        client
            .kv()
            .with_timeout(6 * TTL)
            .put("key", "value")
            .await
            .unwrap();
    });
    join_all(puts).await;
    assert!(began.elapsed() > QUEUE / 2, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_lease_limits_the_pauses_of_its_client() {
    let rig = healthy_cluster(3).await;
    let (client, transport) = client_of_a_crowd(&rig, 0, QUEUE).await;
    let kv = client.kv();
    let seconds = Duration::from_secs;
    let longest_pause = || transport.pause_limit().pause(seconds(100)).as_secs();
    kv.put("key", "value").await.unwrap();
    kv.grant_lease(Duration::ZERO).await.unwrap_err();
    assert_eq!(longest_pause(), 100);
    kv.open_session(seconds(60)).await.unwrap();
    assert_eq!(longest_pause(), 6);
    kv.grant_lease(seconds(50)).await.unwrap();
    assert_eq!(longest_pause(), 5);
    let granted_elsewhere = rig.any().kv().grant_lease(seconds(40)).await.unwrap();
    kv.renew_lease(granted_elsewhere).await.unwrap();
    assert_eq!(longest_pause(), 4);
    kv.put_for("key", "value", Lifetime::Ttl(30_000)).await.unwrap();
    assert_eq!(longest_pause(), 3);
    let swap = kv.swap_for("other", None, Some("value".into()), Lifetime::Ttl(20_000));
    swap.await.unwrap();
    assert_eq!(longest_pause(), 2);
    let _guard = client.lock("job").lock().await.unwrap();
    assert_eq!(longest_pause(), 1);
}
