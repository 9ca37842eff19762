//! Typed keys: their values, guards and expiry, and writes that apply once.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "written like a program of a user, which fails by panicking"
)]

mod manual;
mod manual_mirror;
mod watches;

use std::{fmt::Debug, time::Duration};

use futures_util::{FutureExt as _, future::join_all};
use rivven_cluster::{Cluster, Consistency, Error, Key, Kv, Outcome, transport::LinkProfile};
use rivven_sim::{Host, World, run};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use self::manual::Spec;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// Id of a client in the simulated network.
const CLIENT: u64 = 0;

/// Starts a cluster without the simulator's own writers, so that a test can count entries of the log.
async fn start(world: &World, count: u64) -> Vec<Host<Cluster>> {
    let hosts = world.cluster(count, |node| Cluster::start(node.config())).await;
    world.end_history();
    hosts
}

fn leader(hosts: &[Host<Cluster>]) -> &Host<Cluster> {
    let leads = |host: &&Host<Cluster>| host.cluster().unwrap().status().controller == Some(host.id());
    hosts.iter().find(leads).unwrap()
}

fn follower(hosts: &[Host<Cluster>]) -> &Host<Cluster> {
    let leader = leader(hosts).id();
    hosts.iter().find(|host| host.id() != leader).unwrap()
}

async fn stored(kv: &Kv, key: &str) -> Option<(String, u64)> {
    let entry = kv.get(key, Consistency::Linearizable).await.unwrap()?;
    Some((String::from_utf8(entry.value.to_vec()).unwrap(), entry.version))
}

#[track_caller]
fn assert_not_done<T: Debug>(result: Result<T, Error>, code: &str) {
    let error = result.unwrap_err();
    assert_eq!((error.code(), error.outcome()), (code, Outcome::NotDone));
}

#[test]
fn a_key_holds_json_and_an_update_keeps_what_it_does_not_know() {
    run(0, async |world| {
        let _hosts = start(&world, 1).await;
        let client = world.client().await;
        let kv = client.kv();
        assert_eq!(manual::scale_up(&client).await.unwrap().unwrap().replicas, 3);
        client.key("greeting").put("hello").await.unwrap();
        assert_eq!(stored(&kv, "greeting").await.unwrap().0, r#""hello""#);

        kv.put("spec/new", r#"{"replicas":1,"zone":"b"}"#).await.unwrap();
        let spec = client.key::<Spec>("spec/new");
        spec.update(|spec| spec.replicas += 1).await.unwrap();
        let expected = Some((r#"{"replicas":2,"zone":"b"}"#.to_owned(), 2));
        assert_eq!(stored(&kv, "spec/new").await, expected);

        // An update that changes nothing writes nothing.
        assert_eq!(spec.update(|spec| spec.replicas).await.unwrap(), 2);
        assert_eq!(stored(&kv, "spec/new").await, expected);
        spec.delete().await.unwrap();
        assert_eq!(spec.update(|spec| spec.replicas).await.unwrap(), 0);
        assert_eq!(stored(&kv, "spec/new").await, None);
    });
}

#[test]
fn an_option_updates_a_type_without_a_default() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Owner(String);

    run(0, async |world| {
        let node = start(&world, 1).await[0].cluster().unwrap();
        let owner = node.key::<Option<Owner>>("owner");
        for name in ["ann", "bob"] {
            let claim = |owner: &mut Option<Owner>| owner.get_or_insert(Owner(name.into())).0.clone();
            assert_eq!(owner.update(claim).await.unwrap(), "ann");
        }
        assert_eq!(node.key("owner").get().await.unwrap(), Some(Owner("ann".into())));
        assert!(owner.update(Option::take).await.unwrap().is_some());
        assert_eq!(stored(&node.kv(), "owner").await, None);
    });
}

#[test]
fn a_bad_value_fails_alone_and_changes_nothing() {
    run(0, async |world| {
        let node = start(&world, 1).await[0].cluster().unwrap();
        node.kv().put("text", "not json").await.unwrap();
        let text = node.key::<u64>("text");
        assert_not_done(text.get().await, "value-not-decodable");
        assert_not_done(text.update(|number| *number = 1).await, "value-not-decodable");
        assert_eq!(stored(&node.kv(), "text").await, Some(("not json".into(), 1)));
        assert_not_done(node.key("ratio").put(&f64::NAN).await, "value-not-encodable");

        let lines = node.key::<Vec<String>>("lines");
        let push = |bytes| lines.update(move |lines| lines.push("a".repeat(bytes)));
        let (first, large, last) = tokio::join!(push(1), push(1 << 20), push(2));
        assert_not_done(large, "value-too-large");
        first.and(last).unwrap();
        assert_eq!(lines.get().await.unwrap().unwrap(), ["a", "aa"]);
    });
}

#[test]
fn an_update_keeps_the_expiry_of_its_key() {
    run(0, async |world| {
        let node = start(&world, 1).await[0].cluster().unwrap();
        let used = node.key::<u64>("used/ann").with_ttl(10 * SECOND);
        used.update(|used| *used += 1).await.unwrap();
        sleep(7 * SECOND).await;
        used.update(|used| *used += 1).await.unwrap();
        node.key::<u64>("used/ann")
            .update(|used| *used += 1)
            .await
            .unwrap();
        assert_eq!(used.get().await.unwrap(), Some(3));
        sleep(7 * SECOND).await;
        assert_eq!(used.get().await.unwrap(), None);
    });
}

#[test]
fn a_former_holder_writes_nothing() {
    run(0, async |world| {
        let node = start(&world, 1).await[0].cluster().unwrap();
        let guard = node.lock("planner").lock().await.unwrap();
        let plain = node.key::<u64>("plan");
        let guarded = plain.clone().only_if(guard.is_held());
        guarded.put(&1).await.unwrap();
        guarded.update(|plan| *plan += 1).await.unwrap();
        guard.unlock().await.unwrap();

        assert_not_done(guarded.put(&9).await, "guard-failed");
        assert_not_done(guarded.delete().await, "guard-failed");
        assert_not_done(guarded.update(|_| ()).await, "guard-failed");
        let (late, other) = tokio::join!(guarded.update(|plan| *plan = 9), plain.update(|plan| *plan += 1));
        assert_not_done(late, "guard-failed");
        other.unwrap();
        assert_eq!(plain.get().await.unwrap(), Some(3));
    });
}

#[test]
fn many_updates_of_one_key_all_finish_and_share_their_writes() {
    run(0, async |world| {
        let hosts = start(&world, 3).await;
        let client = world.client().await;
        let nodes = Vec::from_iter(hosts.iter().map(|host| host.cluster().unwrap()));
        let mut keys = Vec::from_iter(nodes.iter().map(|node| node.key::<u64>("total")));
        keys.push(client.key("total"));
        let entries = || nodes[0].status().last_log_index;
        let before = entries();

        let updates = (0..1_000).map(|index| next_number(&keys[index % keys.len()]));
        let mut numbers = join_all(updates).await;
        numbers.sort_unstable();
        assert_eq!(numbers, Vec::from_iter(1..=1_000));
        assert!(entries() - before < 200, "{} entries", entries() - before);
    });
}

async fn next_number(key: &Key<u64>) -> u64 {
    let next = key.update(|number| {
        *number += 1;
        *number
    });
    next.await.unwrap()
}

#[test]
fn a_dropped_update_does_not_fail_those_that_share_its_write() {
    run(0, async |world| {
        let _hosts = start(&world, 3).await;
        let client = world.client().await;
        let key = client.key::<u64>("total");
        for patience in 1..20 {
            let dropped = timeout(Duration::from_millis(patience), key.update(|_| ()));
            let (_, number) = tokio::join!(dropped, next_number(&key));
            assert_eq!(number, patience);
        }
    });
}

#[test]
fn an_update_that_is_always_overtaken_ends_as_not_done() {
    run(0, async |world| {
        let hosts = start(&world, 3).await;
        let kv = leader(&hosts).cluster().unwrap().kv();
        let client = world.client().await;
        let slow = LinkProfile {
            delay: Duration::from_millis(50),
            ..LinkProfile::default()
        };
        for host in &hosts {
            world.network().link(CLIENT, host.id(), slow);
        }
        let key = client.key::<u64>("total").with_timeout(2 * SECOND);
        let overtake = async {
            loop {
                kv.put("total", "0").await.unwrap();
                sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::select! {
            biased;
            () = overtake => {}
            updated = key.update(|total| *total += 1) => assert_not_done(updated, "key-busy"),
        }
    });
}

#[test]
fn writes_apply_once_through_lost_answers_and_a_dead_leader() {
    run(0..2, async |world| {
        let hosts = start(&world, 3).await;
        let client = world.client().await;
        let old_leader = leader(&hosts);
        let node = follower(&hosts).cluster().unwrap();
        let faults = async {
            sleep(Duration::from_millis(30)).await;
            world.network().cut(old_leader.id(), CLIENT);
            world.network().cut(old_leader.id(), node.node_id());
            sleep(Duration::from_millis(100)).await;
            old_leader.kill().await;
        };
        let of_client = write_ten_times(client.kv(), "client").boxed();
        let of_node = write_ten_times(node.kv(), "node").boxed();
        tokio::join!(of_client, of_node, faults);
        assert_eq!(node.key::<u64>("total").get().await.unwrap(), Some(20));
    });
}

/// Puts the key `name`, and raises the key `total`.
async fn write_ten_times(kv: Kv, name: &str) {
    let kv = kv.with_timeout(MINUTE);
    let plain = Key::<u64>::new(kv.clone(), name);
    let total = Key::<u64>::new(kv.clone(), "total");
    for round in 0..10 {
        let (put, _) = tokio::join!(plain.put(&round), next_number(&total));
        put.unwrap();
    }
    assert_eq!(stored(&kv, name).await, Some(("9".into(), 10)));
}

#[test]
fn a_burst_of_puts_takes_about_one_entry_each() {
    run(0, async |world| {
        let node = start(&world, 1).await[0].cluster().unwrap();
        let client = world.client().await;
        let before = node.status().last_log_index;
        let key = client.key::<u64>("burst");
        for put in join_all((0..600).map(|number| key.put(&number))).await {
            put.unwrap();
        }
        assert_eq!(stored(&node.kv(), "burst").await.unwrap().1, 600);
        assert!(node.status().last_log_index - before < 630);

        // The sessions expire meanwhile.
        sleep(MINUTE).await;
        key.put(&0).await.unwrap();
        key.put(&0).await.unwrap();
        assert_eq!(stored(&node.kv(), "burst").await.unwrap().1, 602);
    });
}
