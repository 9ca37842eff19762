//! Tests that the cost of watches and listings follows their own keys.

use std::{assert_matches, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use rivven_raft_client::KvClientWatch;
use rivven_raft_client::{KvUpdate, KvWatchError, WatchFrom};
use tokio::time::Instant;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// Watches of the prefixes `w0/`, `w1/` and so on, which the node has received.
async fn quiet_watches(client: &Client<KvStore>, count: usize) -> Vec<KvClientWatch<KvStore>> {
    let watch = |number| client.watch_kv(KeyRange::prefix(format!("w{number}/")), WatchFrom::Revision(1));
    let mut watches: Vec<_> = (0..count).map(watch).collect();
    let mut waiting: FuturesUnordered<_> = watches.iter_mut().map(KvClientWatch::next).collect();
    assert!(timeout(SECOND, waiting.next()).await.is_err());
    drop(waiting);
    watches
}

async fn put(client: &Client<KvStore>, key: impl Into<String>, value: impl Into<Bytes>) {
    client.propose(KvCommand::put(key, value)).await.unwrap();
}

fn only_key(update: Result<KvUpdate, KvWatchError>) -> String {
    match update {
        Ok(KvUpdate::Changes { events }) if events.len() == 1 => events[0].key.clone(),
        other => panic!("{other:?}"),
    }
}

/// Reaches the limit "watches of one client on one node".
#[tokio::test(start_paused = true)]
async fn a_full_quota_of_watches_costs_other_writes_neither_frames_nor_time() {
    let network = MemoryNetwork::new();
    let _nodes = group(&network).await;
    let client = client(&network, Role::Client);
    let cost = async || {
        let frames = network.stats().sent;
        let began = Instant::now();
        for _ in 0..50 {
            put(&client, "other", "v").await;
            sleep(SECOND / 50).await;
        }
        (network.stats().sent - frames, began.elapsed())
    };
    put(&client, "other", "v").await;
    let without = cost().await;
    let mut watches = quiet_watches(&client, 1_000).await;
    let with = tokio::select! {
        biased;
        _ = join_all(watches.iter_mut().map(KvClientWatch::next)) => unreachable!(),
        with = cost() => with,
    };
    assert!(
        with.0 <= without.0 * 11 / 10 && with.1 <= without.1 * 11 / 10,
        "{with:?} {without:?}"
    );
    put(&client, "w777/k", "v").await;
    assert_eq!(only_key(watches[777].next().await), "w777/k");
    assert!(timeout(7 * SECOND, watches[0].next()).await.is_err());
    assert_eq!(watches[0].next_revision(), Some(103));

    let mut beyond = client.watch_kv(KeyRange::prefix("w777/"), WatchFrom::Revision(1));
    let error = beyond.next().await.unwrap_err();
    assert!(
        error.code() == "watch-quota" && error.to_string().contains("`client-watches`"),
        "{error}"
    );
    watches.pop();
    assert_eq!(only_key(beyond.next().await), "w777/k");
}

#[tokio::test(start_paused = true)]
async fn a_full_quota_of_watches_returns_to_its_node_after_an_interruption() {
    let network = MemoryNetwork::new();
    let nodes = group(&network).await;
    let client = client(&network, Role::Client);
    let mut watches = quiet_watches(&client, 1_000).await;
    network.partition(&[100], &[1, 2, 3]);
    sleep(5 * SECOND).await;
    network.heal();
    nodes[0].propose(KvCommand::put("w999/k", "v")).await.unwrap();
    assert_eq!(only_key(watches[999].next().await), "w999/k");
}

#[tokio::test(start_paused = true)]
async fn a_deletion_that_empties_the_history_ends_only_the_watches_of_its_keys() {
    let network = MemoryNetwork::new();
    let nodes = group(&network).await;
    let client = client(&network, Role::Client);
    let value = Bytes::from(vec![0; 1 << 20]);
    for number in 0..17 {
        put(&client, format!("old/{number}"), value.clone()).await;
    }
    let other = KeyRange::prefix("w/");
    let old = KeyRange::prefix("old/");
    let from = WatchFrom::Revision(18);
    let mut remote = [&other, &old].map(|range| client.watch_kv(range.clone(), from));
    let mut local = [&other, &old].map(|range| nodes[1].watch_kv(range.clone(), from));
    for (remote, local) in remote.iter_mut().zip(&mut local) {
        assert!(
            timeout(SECOND, async { tokio::join!(remote.next(), local.next()) })
                .await
                .is_err()
        );
    }
    // The readers are busy with the first change when the second one and the deletion arrive.
    put(&client, "w/1", "v").await;
    sleep(SECOND).await;
    assert_eq!(
        [only_key(remote[0].next().await), only_key(local[0].next().await)],
        ["w/1"; 2]
    );
    put(&client, "w/2", "v").await;
    client
        .propose(KvCommand::DeleteRange { range: old })
        .await
        .unwrap();
    sleep(SECOND).await;
    assert_eq!(
        [only_key(remote[0].next().await), only_key(local[0].next().await)],
        ["w/2"; 2]
    );
    put(&client, "w/3", "v").await;
    assert_eq!(
        [only_key(remote[0].next().await), only_key(local[0].next().await)],
        ["w/3"; 2]
    );
    let compacted = Err(KvWatchError::Compacted { oldest: 20 });
    assert_eq!(
        [remote[1].next().await, local[1].next().await],
        [compacted.clone(), compacted]
    );
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_in_pages_outlasts_the_history() {
    let network = MemoryNetwork::new();
    let _nodes = group(&network).await;
    let client = client(&network, Role::Client);
    let puts = (0..2_500).map(|number| KvCommand::put(format!("w/{number:04}"), "v"));
    assert!(
        client
            .propose_many(puts, 30 * SECOND)
            .await
            .iter()
            .all(Result::is_ok)
    );
    let mut watch = client.watch_kv(KeyRange::prefix("w/"), WatchFrom::Current);
    for _ in 0..2 {
        watch.next().await.unwrap();
    }
    let value = Bytes::from(vec![0; 1 << 20]);
    for _ in 0..18 {
        put(&client, "other", value.clone()).await;
    }
    client.propose(KvCommand::delete("w/2400")).await.unwrap();
    let last = watch.next().await;
    assert_matches!(&last, Ok(KvUpdate::Snapshot { entries, last: true, .. }) if entries.len() == 500);
    assert_eq!(only_key(watch.next().await), "w/2400");
}

#[tokio::test(start_paused = true)]
async fn many_clients_watch_on_all_members_that_they_reach() {
    let network = MemoryNetwork::new();
    let nodes = group(&network).await;
    sleep(SECOND).await;
    let followers: Vec<NodeId> = (1..=3).filter(|node| *node != leader(&nodes)).collect();
    let watch = |id| {
        let transport = network
            .join_as(identity(id), Role::Client, Router::new())
            .unwrap();
        Client::<KvStore>::over(transport, members()).watch_kv(KeyRange::all(), WatchFrom::Revision(1))
    };
    let mut watches: Vec<_> = (100..220).map(watch).collect();
    network.partition(&(210..220).collect::<Vec<_>>(), &followers);
    assert!(
        timeout(3 * SECOND, join_all(watches.iter_mut().map(KvClientWatch::next)))
            .await
            .is_err()
    );
    let sessions: Vec<_> = nodes
        .iter()
        .map(|node| node.inner().shared.readers.sessions.count())
        .collect();
    assert!(sessions.iter().all(|count| *count >= 3), "{sessions:?}");
    nodes[0].propose(KvCommand::put("k", "v")).await.unwrap();
    for update in join_all(watches.iter_mut().map(KvClientWatch::next)).await {
        assert_eq!(only_key(update), "k");
    }
    drop(watches);
    sleep(15 * SECOND).await;
    assert!(
        nodes
            .iter()
            .all(|node| node.inner().shared.readers.sessions.count() == 0)
    );
}

#[tokio::test(start_paused = true)]
async fn a_follower_learns_of_commits_at_once_only_while_its_watches_get_changes() {
    let network = MemoryNetwork::new();
    let nodes = group(&network).await;
    let client = client(&network, Role::Client);
    put(&client, "other", "v").await;
    let leader = leader(&nodes);
    let follower = nodes.iter().find(|node| node.status().node_id != leader).unwrap();
    let mut watch = follower.watch_kv(KeyRange::key("k"), WatchFrom::Current);
    watch.next().await.unwrap();
    for _ in 0..100 {
        put(&client, "k", "v").await;
        let written = Instant::now();
        assert_eq!(only_key(watch.next().await), "k");
        assert_eq!(written.elapsed(), Duration::ZERO);
    }
    for _ in 0..100 {
        put(&client, "other", "v").await;
    }
    assert!(!follower.inner().shared.readers.feed.demand.spend());
}
