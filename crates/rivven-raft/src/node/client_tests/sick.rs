//! Tests of clients and watches beside nodes that answer, but cannot serve.

use std::{
    assert_matches,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use rivven_raft_client::{Client, ProposeOptions};
use rivven_raft_client::{
    Consistency, KvUpdate, KvWatchError, WatchFrom,
    wire::{CheckRelay, Members, Query, WireMembers, WireQuery, WireQueryResponse, WireWait},
};
use rivven_transport_rpc::{CallCtx, LinkProfile, Transport};
use rivven_types::{NodeId, PeerAddr};
use tokio::time::Instant;

use super::*;

const CLIENT: NodeId = 100;

const fn secs(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// The leader, and the two followers.
fn roles(nodes: &[Node]) -> (NodeId, [NodeId; 2]) {
    let leader = leader(nodes);
    (leader, [leader % 3 + 1, (leader + 1) % 3 + 1])
}

fn node(nodes: &[Node], id: NodeId) -> &Node {
    &nodes[usize::try_from(id).unwrap() - 1]
}

async fn connect(network: &MemoryNetwork, seeds: &[NodeId]) -> Client<KvStore> {
    let addr = |node| format!("seed{node}:9093").parse::<PeerAddr>().unwrap();
    seeds.iter().for_each(|node| network.bind(addr(*node), *node));
    let seeds: Vec<_> = seeds.iter().copied().map(addr).collect();
    let transport = network.join_as(identity(CLIENT), Role::Client, Router::new());
    Client::connect(transport.unwrap(), &seeds, secs(5))
        .await
        .unwrap()
}

async fn version(client: &Client<KvStore>, consistency: Consistency) -> u64 {
    let read = client.get("k", consistency).await.unwrap();
    read.value.unwrap().version
}

#[tokio::test(start_paused = true)]
async fn a_client_that_is_cut_from_the_leader_is_served_by_followers_until_the_cut_ends() {
    let network = MemoryNetwork::new();
    let nodes = group(&network).await;
    let (leader, followers) = roles(&nodes);
    network.partition(&[CLIENT], &[leader]);
    let began = Instant::now();
    let client = connect(&network, &[leader, followers[0]]).await;
    let mut watch = client.watch_kv(KeyRange::all(), WatchFrom::Current);
    watch.next().await.unwrap();
    client.propose(KvCommand::put("k", "v")).await.unwrap();
    assert_eq!(version(&client, Consistency::Linearizable).await, 1);
    assert_matches!(watch.next().await, Ok(KvUpdate::Changes { .. }));
    assert!(began.elapsed() < secs(1), "{:?}", began.elapsed());
    assert_eq!(client.leader(), Some(leader));

    // Each follower in turn loses the leader too, while the client still reaches it.
    let session = client.open_session(secs(600)).await.unwrap();
    for (follower, expected) in followers.into_iter().zip([2, 3]) {
        network.partition(&[follower], &[leader]);
        session.propose(KvCommand::put("k", "v"), secs(10)).await.unwrap();
        assert_eq!(version(&client, Consistency::Linearizable).await, expected);
        network.heal_link(follower, leader);
        network.heal_link(leader, follower);
        sleep(secs(3)).await;
    }

    network.heal();
    sleep(secs(5)).await;
    network.partition(&[CLIENT], &followers);
    let began = Instant::now();
    client.propose(KvCommand::put("k", "v")).await.unwrap();
    assert!(began.elapsed() < Duration::from_millis(100), "back at the leader");
}

#[tokio::test(start_paused = true)]
async fn a_watch_leaves_a_silent_leader_together_with_the_writes_of_its_client() {
    let network = MemoryNetwork::new();
    let nodes = group(&network).await;
    let (leader, [one, other]) = roles(&nodes);
    let client = client(&network, Role::Client);
    let session = client.open_session(secs(600)).await.unwrap();
    let mut watch = client.watch_kv(KeyRange::all(), WatchFrom::Current);
    watch.next().await.unwrap();
    let writing = async {
        // By then, the watch lets its node wait for seconds.
        sleep(secs(30)).await;
        network.partition(&[leader], &[one, other, CLIENT]);
        session.propose(KvCommand::put("k", "v"), secs(10)).await.unwrap();
        Instant::now()
    };
    let watching = async {
        assert_matches!(watch.next().await, Ok(KvUpdate::Changes { .. }));
        Instant::now()
    };
    let (written, seen) = tokio::join!(writing, watching);
    assert!(
        seen - written < Duration::from_millis(300),
        "{:?}",
        seen - written
    );
}

#[tokio::test(start_paused = true)]
async fn writes_whose_answers_are_lost_are_repeated_through_a_follower_and_applied_once() {
    let network = MemoryNetwork::new();
    let nodes = group(&network).await;
    let client = client(&network, Role::Client);
    let session = client.open_session(secs(60)).await.unwrap();
    network.cut(leader(&nodes), CLIENT);
    let writes = (0..20).map(|_| session.propose(KvCommand::put("k", "v"), secs(10)));
    for written in join_all(writes).await {
        written.unwrap();
    }
    assert_eq!(version(&client, Consistency::Linearizable).await, 20);
}

#[tokio::test(start_paused = true)]
async fn no_member_has_its_requests_relayed() {
    let network = MemoryNetwork::new();
    let nodes = group(&network).await;
    let (_, [one, other]) = roles(&nodes);
    let transport = &node(&nodes, one).inner().transport;
    let refused = transport
        .call::<CheckRelay>(other, &(), CallCtx::timeout(secs(1)))
        .await;
    assert_eq!(refused.unwrap_err().code(), "role-not-allowed");
}

#[tokio::test(start_paused = true)]
async fn a_client_passes_over_seeds_that_are_empty_starting_hung_or_cut_off() {
    let network = MemoryNetwork::new();
    let nodes = group(&network).await;
    let (leader, [cut_off, _]) = roles(&nodes);
    let _empty = start(&network, 4).await;
    let _starting = network.join(identity(5), Router::new()).unwrap();
    let hung = Router::new();
    hung.register::<Members, _, _>(|_, ()| std::future::pending());
    let _hung = network.join(identity(6), hung).unwrap();
    network.partition(&[cut_off], &[1, 2, 3]);
    sleep(secs(5)).await;
    node(&nodes, leader)
        .propose(KvCommand::put("k", "v"))
        .await
        .unwrap();
    let began = Instant::now();
    let client = connect(&network, &[4, 5, 6, leader]).await;
    assert_eq!(version(&client, Consistency::Stale).await, 1);
    assert!(began.elapsed() < secs(1), "{:?}", began.elapsed());
    let client = connect(&network, &[cut_off]).await;
    assert_eq!(version(&client, Consistency::Stale).await, 1);
    client.propose(KvCommand::put("k", "v")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_client_far_away_is_served_directly_and_through_a_follower() {
    for round_trip in [150, 300].map(Duration::from_millis) {
        let network = MemoryNetwork::new();
        let nodes = group(&network).await;
        let far = LinkProfile {
            delay: round_trip / 2,
            ..LinkProfile::default()
        };
        for node in 1..=3 {
            network.link(CLIENT, node, far);
            network.link(node, CLIENT, far);
        }
        let client = connect(&network, &roles(&nodes).1).await;
        for is_cut in [false, true] {
            if is_cut {
                network.partition(&[CLIENT], &[leader(&nodes)]);
                sleep(secs(5)).await;
            }
            client.propose(KvCommand::put("k", "v")).await.unwrap();
            let began = Instant::now();
            for _ in 0..10 {
                client.propose(KvCommand::put("k", "v")).await.unwrap();
                version(&client, Consistency::Linearizable).await;
            }
            assert!(began.elapsed() < 22 * round_trip, "{:?}", began.elapsed());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_on_a_node_that_is_cut_off_says_so_and_resumes() {
    let network = MemoryNetwork::new();
    let nodes = group(&network).await;
    let (leader, [cut_off, other]) = roles(&nodes);
    let mut watch = node(&nodes, cut_off).watch_kv(KeyRange::all(), WatchFrom::Revision(1));
    assert!(
        timeout(secs(8), watch.next()).await.is_err(),
        "silence is no fault"
    );
    node(&nodes, leader).transfer_leader(other).await.unwrap();
    assert!(
        timeout(secs(7), watch.next()).await.is_err(),
        "nor is another leader"
    );

    network.partition(&[cut_off], &[leader, other]);
    node(&nodes, other)
        .propose(KvCommand::put("k", "v"))
        .await
        .unwrap();
    let began = Instant::now();
    // A caller that never waits for long is told too.
    let error = loop {
        assert!(began.elapsed() < secs(7));
        if let Ok(update) = timeout(Duration::from_millis(100), watch.next()).await {
            break update.unwrap_err();
        }
    };
    let reason = format!("node {cut_off} has no quorum");
    assert_matches!(&error, KvWatchError::Lost { cause } if cause.contains(&reason),
        "{error}");
    network.heal();
    assert_matches!(watch.next().await, Ok(KvUpdate::Changes { .. }));
}

#[tokio::test(start_paused = true)]
async fn a_client_that_reaches_only_a_node_that_is_cut_off_is_told_why() {
    let network = MemoryNetwork::new();
    let nodes = group(&network).await;
    let (leader, followers) = roles(&nodes);
    let client = client(&network, Role::Client);
    client.propose(KvCommand::put("k", "v")).await.unwrap();
    let mut watch = client.watch_kv(KeyRange::all(), WatchFrom::Revision(2));
    network.partition(&[leader, CLIENT], &followers);
    let ended = timeout(secs(8), watch.next()).await.unwrap().unwrap_err();
    let refused = client.propose(KvCommand::put("k", "v")).await.unwrap_err();
    assert_eq!((ended.code(), refused.code()), ("watch-lost", "no-leader"));
    for error in [ended.to_string(), refused.to_string()] {
        assert!(error.contains(&format!("node {leader} has no quorum")), "{error}");
    }
    assert_eq!(version(&client, Consistency::Stale).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_call_that_waits_for_a_change_leaves_a_leader_that_is_cut_off() {
    let network = MemoryNetwork::new();
    let nodes = group(&network).await;
    let (leader, followers) = roles(&nodes);
    let client = client(&network, Role::Client);
    client.propose(KvCommand::put("k", "v")).await.unwrap();
    let wait = WireWait {
        beyond: node(&nodes, leader).status().applied_index,
        at_most_ms: 20_000,
    };
    let query = WireQuery {
        consistency: Consistency::Stale,
        wait: Some(wait),
        body: Bytes::new(),
    };
    // The first entry of the next leader is the change.
    network.partition(&[leader], &followers);
    let call = client.call_any::<Query>(&query, secs(25));
    timeout(secs(3), call).await.unwrap().unwrap();
}

/// Each write is repeated a hundred times a second, so that these would exceed the default rate.
#[tokio::test(start_paused = true)]
async fn a_lost_quorum_is_not_blamed_on_a_quota() {
    let network = MemoryNetwork::new();
    let nodes = group(&network).await;
    network.partition(&[1], &[2, 3]);
    network.partition(&[2], &[3]);
    sleep(secs(5)).await;
    let billing = Arc::new(Principal {
        name: "client/billing".into(),
        address: None,
        access: Access::ADMIN,
    });
    let value = Bytes::from(vec![0; 1 << 20]);
    for node in &nodes {
        let node = node.on_behalf_of(Rights::of(Arc::clone(&billing)));
        let put = || KvCommand::put("k", value.clone());
        let writes = (0..8).map(|_| node.propose_with(put(), ProposeOptions::within(secs(2))));
        for error in join_all(writes).await.into_iter().map(Result::unwrap_err) {
            assert_eq!(error.code(), "no-leader", "{error}");
            assert!(error.to_string().contains("has no quorum"), "{error}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn on_a_long_link_a_write_does_not_wait_for_the_reply_to_another() {
    let network = MemoryNetwork::new();
    let _nodes = group(&network).await;
    let round_trip = Duration::from_millis(60);
    let far = LinkProfile {
        delay: round_trip / 2,
        ..LinkProfile::default()
    };
    for node in 1..=3 {
        network.link(CLIENT, node, far);
        network.link(node, CLIENT, far);
    }
    let client = &client(&network, Role::Client);
    client.propose(KvCommand::put("k", "v")).await.unwrap();
    let write = |number: u32| async move {
        sleep(Duration::from_millis(3) * number).await;
        let began = Instant::now();
        client.propose(KvCommand::put("k", "v")).await.unwrap();
        began.elapsed()
    };
    let slowest = join_all((0..60).map(write)).await.into_iter().max().unwrap();
    assert!(slowest < round_trip * 3 / 2, "{slowest:?}");
}

/// Three nodes, of which the first claims to lead and answers each read after `delay`. Counts the questions to each.
fn slow_leader(network: &MemoryNetwork, delay: Duration) -> (Vec<Transport>, Arc<[AtomicUsize; 3]>) {
    let questions = Arc::<[AtomicUsize; 3]>::default();
    let join = |(index, node): (usize, NodeId)| {
        let router = Router::new();
        let questions = Arc::clone(&questions);
        router.register::<Members, _, _>(move |_, ()| {
            questions[index].fetch_add(1, Ordering::Relaxed);
            std::future::ready(Ok(WireMembers {
                leader: Some(1),
                nodes: members(),
                cause: None,
                history: None,
                log_time_ms: None,
            }))
        });
        router.register::<Query, _, _>(move |_, _| async move {
            sleep(delay).await;
            let applied_index = None;
            let body = Bytes::new();
            Ok(WireQueryResponse::Answer { applied_index, body })
        });
        network.join(identity(node), router).unwrap()
    };
    ((1..=3).enumerate().map(join).collect(), questions)
}

#[tokio::test(start_paused = true)]
async fn a_slow_leader_is_asked_a_few_times_and_no_other_member_however_many_requests_wait() {
    for (delay_ms, callers) in [(50, 1), (300, 1), (300, 200), (1_500, 200)] {
        let network = MemoryNetwork::new();
        let (_nodes, questions) = slow_leader(&network, Duration::from_millis(delay_ms));
        let client = &connect(&network, &[1]).await;
        questions
            .iter()
            .for_each(|count| count.store(0, Ordering::Relaxed));
        let caller = |number: u64| async move {
            sleep(Duration::from_millis(number)).await;
            for _ in 0..20 {
                client
                    .query(Consistency::Linearizable, "", secs(5))
                    .await
                    .unwrap();
            }
        };
        join_all((0..callers).map(caller)).await;
        let asked = questions.each_ref().map(|count| count.load(Ordering::Relaxed));
        assert_matches!(asked, [1..=8, 0, 0], "{delay_ms} ms, {callers}: {asked:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_leaves_a_silent_leader_as_soon_as_another_is_elected() {
    let network = MemoryNetwork::new();
    let nodes = group(&network).await;
    let (old, followers) = roles(&nodes);
    let client = client(&network, Role::Client);
    client.propose(KvCommand::put("k", "v")).await.unwrap();
    network.partition(&[old], &[followers[0], followers[1], CLIENT]);
    let elected = async {
        while node(&nodes, followers[0])
            .status()
            .leader
            .is_none_or(|leader| leader == old)
        {
            sleep(Duration::from_millis(1)).await;
        }
        Instant::now()
    };
    let (elected, _) = tokio::join!(elected, version(&client, Consistency::Linearizable));
    let late = elected.elapsed();
    assert!(late < Duration::from_millis(120), "{late:?}");
}
