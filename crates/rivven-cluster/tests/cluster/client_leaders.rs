//! Clients that ask for the leaders of partitions.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use crate::common::{TIMEOUT, eventually, new_rig};
use futures_util::{FutureExt as _, StreamExt as _, stream};
use rivven_cluster::{
    Client, Cluster, Lapsed, NodeId, Outcome, TopicSpec,
    keys::{KeyRange, WatchFrom},
    topics::LeaderWatch,
    transport::{CallCtx, Rejection, identity::Roles, methods},
};
use tokio::time::{Instant, sleep, timeout};

/// Time for which the shutdown of a client waits for open calls.
const GRACE: Duration = Duration::from_secs(1);

methods! {
    /// Does what the text says, if the node leads partition 0 of `orders`. Returns the id of the node.
    Do = 0x8000, "test.do", Client, 16 => 16, String => NodeId, Roles::ANY;
}

/// Serves [`Do`], and notes each execution in `done`.
fn serve(node: &Cluster, done: &Arc<Mutex<Vec<String>>>) {
    let state = (node.downgrade(), Arc::clone(done));
    node.router().serve(Do, &state, |(node, done), what| async move {
        let (me, partitions) = node
            .upgrade()
            .map(|node| (node.node_id(), node.partitions()))
            .unwrap();
        if !partitions
            .leader("orders", 0)
            .is_ok_and(|leader| leader.node == me)
        {
            return Err(Lapsed::Superseded.into());
        }
        done.lock().unwrap().push(what.clone());
        match what.as_str() {
            "fail late" => Err(Rejection::maybe_executed(Lapsed::Unconfirmed)),
            "refuse" => Err(Rejection::new("bad-record", "send another one")),
            "take a while" => sleep(GRACE / 5).map(|()| Ok(me)).await,
            "hang" => std::future::pending().await,
            _ => Ok(me),
        }
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_finds_the_leader_of_a_partition_and_is_executed_at_most_once() {
    let hosts = new_rig(3);
    let mut nodes = hosts.start_all().await;
    let done = Arc::default();
    nodes.iter().for_each(|node| serve(node, &done));
    let client = hosts.client_of(&[1]).await;
    let topics = nodes[0].partitions();
    let call = async |partition, what: &str| {
        let what = what.to_owned();
        let ctx = CallCtx::timeout(TIMEOUT);
        let call = client.call_leader::<Do>("orders", partition, &what, ctx);
        timeout(TIMEOUT / 2, call)
            .await
            .expect("no wait for the deadline")
    };
    let failure = async |partition, what| {
        let error = call(partition, what).await.unwrap_err();
        (error.code().to_owned(), error.outcome())
    };
    assert_eq!(
        failure(0, "early").await,
        ("unknown-topic".into(), Outcome::NotDone)
    );
    let spec = || TopicSpec::new(1).replication_factor(3);
    let id = topics.create_topic("orders", spec()).await.unwrap();
    assert_eq!(client.topic_id("orders").await.unwrap(), id);
    let first = call(0, "first").await.unwrap();
    for (partition, what, code, outcome) in [
        (1, "elsewhere", "unknown-partition", Outcome::NotDone),
        (0, "longer than the method allows", "not-sent", Outcome::NotDone),
        (0, "refuse", "bad-record", Outcome::Unknown),
        (0, "fail late", "maybe-executed", Outcome::Unknown),
    ] {
        assert_eq!(failure(partition, what).await, (code.into(), outcome), "{what}");
    }

    let replace = async {
        eventually(&nodes, "the call hangs", || done.lock().unwrap().len() == 4).await;
        nodes[0].drain(first, TIMEOUT).await.unwrap();
        nodes[0].resume(first).await.unwrap();
    };
    let (hung, ()) = tokio::join!(failure(0, "hang"), replace);
    assert_eq!(hung, ("maybe-executed".into(), Outcome::Unknown));
    let second = call(0, "second").await.unwrap();
    assert_ne!(second, first);
    let victim = nodes.iter().position(|node| node.node_id() == second).unwrap();
    nodes.remove(victim).kill().await;
    assert_ne!(call(0, "third").await.unwrap(), second);
    assert_eq!(
        *done.lock().unwrap(),
        ["first", "refuse", "fail late", "hang", "second", "third"]
    );

    let topics = nodes[0].partitions();
    let mut watch = client.watch_assignments("orders").await.unwrap();
    topics.delete_topic("orders").await.unwrap();
    let again = topics
        .create_topic("orders", spec().replication_factor(2))
        .await
        .unwrap();
    while watch.current().id() != Some(again) {
        timeout(TIMEOUT, watch.changed()).await.unwrap();
    }
    assert_ne!(again, id);
    client.shutdown().await;
    for node in nodes {
        node.kill().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_follows_the_leaders_of_a_topic() {
    let hosts = new_rig(3);
    let mut nodes = hosts.start_all().await;
    let client = hosts.client_of(&[1, 2]).await;
    let unknown = client.leader_of("orders", 0).await.unwrap_err();
    assert_eq!(unknown.code(), "unknown-topic");

    let spec = TopicSpec::new(12).replication_factor(3);
    nodes[0].partitions().create_topic("orders", spec).await.unwrap();
    let mut watch = client.watch_assignments("orders").await.unwrap();
    assert_eq!(watch.current().partition_count(), 12);
    let led = client.leader_of("orders", 3).await.unwrap();
    assert_eq!(led, nodes[0].partitions().leader("orders", 3).unwrap());
    assert_eq!(
        client.leader_of("orders", 12).await.unwrap_err().code(),
        "unknown-partition"
    );

    // The client learns of new leaders without asking for each.
    let victim = nodes.iter().position(|node| node.node_id() == led.node).unwrap();
    nodes.remove(victim).kill().await;
    let replaced = async {
        while watch.current().leader(3).is_ok_and(|now| now.node == led.node) {
            watch.changed().await.unwrap();
        }
    };
    timeout(TIMEOUT, replaced).await.unwrap();
    let next = watch.current().leader(3).unwrap();
    assert!(next.epoch > led.epoch);
    assert_eq!(client.leader_of("orders", 3).await.unwrap().node, next.node);

    nodes[0].partitions().delete_topic("orders").await.unwrap();
    let deleted = async {
        while watch.current().partition_count() > 0 {
            watch.changed().await.unwrap();
        }
    };
    timeout(Duration::from_secs(5), deleted).await.unwrap();
    client.shutdown().await;
    let ended = async { while watch.changed().await.is_some() {} };
    timeout(Duration::from_secs(5), ended).await.unwrap();
    let error = client.leader_of("orders", 3).await.unwrap_err();
    assert!(error.to_string().contains("shut down"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shutdown_waits_for_open_calls_and_not_for_watches() {
    let hosts = new_rig(1);
    let nodes = hosts.start_all().await;
    let done = Arc::default();
    serve(&nodes[0], &done);
    let spec = TopicSpec::new(1).replication_factor(1);
    nodes[0].partitions().create_topic("orders", spec).await.unwrap();
    for watches_keys in [false, true] {
        let mut shortest = Duration::MAX;
        for _ in 0..3 {
            let client = hosts.client_of(&[1]).await;
            let what = "take a while".to_owned();
            let mut keys = client
                .kv()
                .watch(KeyRange::prefix("key"), WatchFrom::Current)
                .unwrap();
            let calls = done.lock().unwrap().len();
            // Without a change, the node answers a watch of keys after 0.25, 0.75, 1.75 and 3.75 s.
            while watches_keys && timeout(Duration::from_secs(2), keys.next()).await.is_ok() {}
            let shutdown = async {
                eventually(&nodes, "the call runs", || done.lock().unwrap().len() > calls).await;
                let began = Instant::now();
                client.shutdown().await;
                began.elapsed()
            };
            let call = client.call_leader::<Do>("orders", 0, &what, CallCtx::timeout(TIMEOUT));
            let (answer, took) = tokio::join!(call, shutdown);
            answer.unwrap();
            shortest = shortest.min(took);
            if took < GRACE {
                break;
            }
        }
        assert!(shortest < GRACE, "{shortest:?}, keys: {watches_keys}");
    }
    nodes[0].kill().await;
}

/// Creates topics of one partition with a replica on every node, and watches them.
async fn watch_many(nodes: &[Cluster], client: &Client, count: usize) -> Vec<LeaderWatch> {
    let topics = nodes[0].partitions();
    let spec = || TopicSpec::new(1).replication_factor(nodes.len().try_into().unwrap());
    let names = Vec::from_iter((0..count).map(|number| format!("topic-{number}")));
    let created = stream::iter(&names).map(|name| topics.create_topic(name, spec()));
    created.buffer_unordered(32).map(Result::unwrap).count().await;
    let knows_all = |node: &Cluster| node.partitions().assignments().topic_count() == count;
    eventually(nodes, "all nodes know the topics", || nodes.iter().all(knows_all)).await;
    let watches = stream::iter(&names).map(|name| client.watch_assignments(name));
    watches.buffered(32).map(Result::unwrap).collect().await
}

/// A connection carries 256 calls, which watches must leave to locks and writes.
async fn check_free_calls(client: &Client) {
    let calls = async {
        let _guard = client.lock("lock").lock().await.unwrap();
        client.kv().put("key", "value").await.unwrap();
    };
    timeout(Duration::from_secs(10), calls).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_watches_a_thousand_topics_writes_and_follows_a_fail_over() {
    let hosts = new_rig(3);
    let mut nodes = hosts.start_all().await;
    let client = hosts.client_of(&[1]).await;
    let watches = watch_many(&nodes, &client, 1_000).await;
    check_free_calls(&client).await;

    // The waiting call is at the Raft leader.
    let victim = client.leader().unwrap();
    let at = nodes.iter().position(|node| node.node_id() == victim).unwrap();
    nodes.remove(at).kill().await;
    eventually(&nodes, "the watches show live leaders", || {
        let topics = nodes[0].partitions();
        watches.iter().enumerate().all(|(number, watch)| {
            let leader = watch.current().leader(0);
            leader == topics.leader(&format!("topic-{number}"), 0)
                && leader.is_ok_and(|leader| leader.node != victim)
        })
    })
    .await;
    client.shutdown().await;
    for node in nodes {
        node.kill().await;
    }
}
