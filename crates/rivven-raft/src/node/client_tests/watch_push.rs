//! Tests of the changes that a node pushes to a client.

use rivven_kv::{ChangePosition, KvAnswer};
use rivven_raft_client::{
    KvClientWatch, KvUpdate, WatchFrom,
    watch::wire::{PollPosition, PollWatches, Wanted, WatchAnswer, WatchPoll},
};
use rivven_transport_rpc::CallCtx;

use super::*;

/// Watch of all keys from the first revision on, which a node has received.
async fn begun_watch(client: &Client<KvStore>) -> KvClientWatch<KvStore> {
    let mut watch = client.watch_kv(KeyRange::all(), WatchFrom::Revision(1));
    assert!(timeout(Duration::from_secs(1), watch.next()).await.is_err());
    watch
}

/// Revisions of the next changes.
async fn revisions(watch: &mut KvClientWatch<KvStore>) -> Vec<u64> {
    match watch.next().await {
        Ok(KvUpdate::Changes { events }) => events.iter().map(|event| event.revision).collect(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_costs_one_frame_and_no_call() {
    let network = MemoryNetwork::new();
    let nodes = group(&network).await;
    let client = client(&network, Role::Client);
    let mut watch = begun_watch(&client).await;
    let leader = nodes
        .iter()
        .find(|node| node.status().node_id == leader(&nodes))
        .unwrap();
    let put = async || leader.propose(KvCommand::put("k", "v")).await.unwrap();
    // The followers have served linearizable reads, so they get the first commits in more frames.
    for revision in 1..=100 {
        put().await;
        assert_eq!(revisions(&mut watch).await, [revision]);
    }
    let frames = network.stats().sent;
    for revision in 101..=200 {
        put().await;
        assert_eq!(revisions(&mut watch).await, [revision]);
    }
    let watched = network.stats().sent - frames;
    client.stop_watching();
    sleep(Duration::from_secs(1)).await;
    let frames = network.stats().sent;
    for _ in 0..100 {
        put().await;
    }
    let unwatched = network.stats().sent - frames;
    assert!(watched < unwatched + 150, "{watched} {unwatched}");
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_gets_a_bounded_amount_and_then_misses_nothing() {
    let network = MemoryNetwork::new();
    let _nodes = group(&network).await;
    let client = client(&network, Role::Client);
    let mut slow = begun_watch(&client).await;
    let mut fast = begun_watch(&client).await;
    for revision in 1..=300 {
        let put = KvCommand::put(format!("k{revision}"), vec![0; 2_000]);
        client.propose(put).await.unwrap();
        assert_eq!(revisions(&mut fast).await, [revision]);
    }
    let mut seen = revisions(&mut slow).await;
    assert!((2..=32).contains(&seen.len()), "{seen:?}");
    while seen.len() < 300 {
        seen.extend(revisions(&mut slow).await);
    }
    assert!(seen.into_iter().eq(1..=300));
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_takes_no_parts_gets_each_change_in_a_response() {
    let network = MemoryNetwork::new();
    let nodes = group(&network).await;
    let transport = network
        .join_as(identity(100), Role::Client, Router::new())
        .unwrap();
    let poll = async |position, wanted| {
        let poll = WatchPoll {
            position,
            wait_ms: 6_000,
            wanted,
            ended: Vec::new(),
        };
        let ctx = CallCtx::timeout(Duration::from_secs(1));
        match transport.call::<PollWatches>(leader(&nodes), &poll, ctx).await {
            Ok(WatchAnswer::Results(results)) => results,
            other => panic!("{other:?}"),
        }
    };
    let open = PollPosition::Open {
        may_redirect: false,
        replaces: None,
    };
    let wanted = Wanted {
        id: 7,
        range: KeyRange::all(),
        from: ChangePosition::at(1),
    };
    let session = poll(open, vec![wanted]).await.session;
    let next = poll(PollPosition::Next { session, number: 1 }, Vec::new());
    let (answer, _) = tokio::join!(next, nodes[0].propose(KvCommand::put("k", "v")));
    assert_matches!(&answer.results[..], [(7, Ok(KvAnswer::Changes { events, .. }))] if events.len() == 1);
}
