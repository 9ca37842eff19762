//! Locks and elections: one holder at a time, with rising tokens, among nodes and remote clients.

use std::{
    assert_matches,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use futures_util::future::join_all;
use rivven_cluster::{
    Client, Cluster, Consistency, Election, ElectionGuard, Kv, KvTxn, Lock, LockGuard,
    keys::{KeyRange, KvCompare, KvOp, Lifetime},
    locks::ElectionWatch,
};
use tokio::{
    join,
    sync::oneshot,
    time::{Instant, sleep, timeout},
};

use crate::common::{TIMEOUT, new_rig};

/// Shortest time to live, for locks that are lost.
const SHORT: Duration = Duration::from_secs(1);

/// Time to live that no test waits for: the lock changes hands only by a release.
const LONG: Duration = Duration::from_mins(10);

async fn acquire(lock: &Lock) -> LockGuard {
    timeout(TIMEOUT, lock.lock()).await.expect("not in time").unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_has_one_holder_at_a_time_among_nodes_and_clients() {
    let hosts = new_rig(3);
    let mut nodes = hosts.start_all().await;
    let client = hosts.client_of(&[2]).await;
    contenders_take_turns(&nodes, &client).await;
    a_waiter_that_leaves_blocks_nobody(&nodes, &client).await;
    a_free_lock_is_acquired_without_waiting(&nodes, &client).await;
    a_lock_can_be_taken_away(&nodes, &client).await;
    an_election_tells_who_leads(&nodes, &client).await;
    a_lease_is_kept_alive_until_it_is_revoked(&client).await;
    for kv in [nodes[1].kv(), client.kv()] {
        contenders_are_listed_with_their_values(&kv).await;
        a_leader_publishes_a_new_value(&kv).await;
        a_lease_names_its_keys_and_a_group_is_deleted_once_empty(&kv).await;
    }
    assert!(client.members().await.unwrap().into_keys().eq(1..=3));
    bad_input_is_refused(&nodes[0]).await;
    a_holder_that_hangs_is_the_first_to_know(&nodes).await;
    a_holder_whose_node_dies_loses_the_lock(&mut nodes).await;
}

async fn a_lease_is_kept_alive_until_it_is_revoked(client: &Client) {
    let kv = client.kv();
    let unkept = kv.grant_lease(SHORT * 3).await.unwrap();
    let kept = kv.grant_lease(SHORT * 2).await.unwrap();
    let outlive = async {
        while kv
            .lease(unkept, Consistency::Linearizable)
            .await
            .unwrap()
            .is_some()
        {
            sleep(SHORT / 10).await;
        }
        kv.revoke_lease(kept).await.unwrap();
    };
    let (error, ()) = timeout(TIMEOUT, async { join!(kv.keep_alive(kept), outlive) })
        .await
        .unwrap();
    assert_eq!(error.code(), "lease-not-found");
    assert_eq!(kv.keep_alive(unkept).await.code(), "lease-not-found");
}

/// Locks below `seen/` as text, such as `seen/a: ann true`, and whether more follow.
async fn listed(kv: &Kv, after: Option<&str>, limit: usize) -> (Vec<String>, bool) {
    let listing = kv.locks("seen/", after, limit).await.unwrap();
    let mut lines = Vec::new();
    for lock in &listing.locks {
        for contender in &lock.contenders {
            let value = String::from_utf8_lossy(&contender.value);
            lines.push(format!("{}: {value} {}", lock.name, contender.is_holder));
        }
    }
    (lines, listing.more)
}

async fn contenders_are_listed_with_their_values(kv: &Kv) {
    let lock = |name: &str, value: &'static str| kv.lock(name).with_ttl(LONG).with_value(value);
    let ann = acquire(&lock("seen/a", "ann").shared()).await;
    let bob = acquire(&lock("seen/a", "bob").counted(2)).await;
    let other = acquire(&lock("seen/a@b", "cy")).await;
    let writer = lock("seen/a", "dee");
    let inspect = async {
        let contenders = loop {
            let contenders = writer.contenders().await.unwrap();
            if contenders.len() == 3 {
                break contenders;
            }
            sleep(SHORT / 100).await;
        };
        let limits: Vec<_> = contenders.iter().map(|contender| contender.max_holders).collect();
        assert_eq!(limits, [None, Some(2), Some(1)]);
        assert_eq!(contenders[1].token, bob.token());

        // In a key, the `%40` of a name sorts before the `@` that ends a name.
        let (first, more) = listed(kv, None, 1).await;
        assert_eq!((first, more), (vec!["seen/a@b: cy true".to_owned()], true));
        let (rest, more) = listed(kv, Some("seen/a@b"), 1).await;
        assert_eq!(
            rest,
            ["seen/a: ann true", "seen/a: bob true", "seen/a: dee false"]
        );
        assert!(!more);
        for guard in [ann, bob, other] {
            guard.unlock().await.unwrap();
        }
    };
    let (last, ()) = join!(acquire(&writer), inspect);
    last.unlock().await.unwrap();
    assert_eq!(listed(kv, None, 9).await, (Vec::new(), false));
}

async fn a_leader_publishes_a_new_value(kv: &Kv) {
    let election = kv.election("address").with_ttl(LONG);
    let guard = election.campaign("old").await.unwrap();
    let before = election.candidates().await.unwrap().remove(0);
    let mut watch = election.watch().unwrap();
    assert_eq!(next(&mut watch).await.as_deref(), Some("old"));

    guard.publish("new").await.unwrap();
    assert_eq!(next(&mut watch).await.as_deref(), Some("new"));
    assert!(!election.publish(guard.token() + 1, "foreign").await.unwrap());
    let after = election.candidates().await.unwrap().remove(0);
    assert_eq!(
        (after.token, after.lease, &after.value[..]),
        (before.token, before.lease, &b"new"[..])
    );

    kv.revoke_lease(after.lease.unwrap()).await.unwrap();
    assert_eq!(guard.publish("late").await.unwrap_err().code(), "lock-lost");
    assert_eq!(election.leader().await.unwrap(), None);
}

async fn a_lease_names_its_keys_and_a_group_is_deleted_once_empty(kv: &Kv) {
    let current = Consistency::Linearizable;
    let lease = kv.grant_lease(LONG).await.unwrap();
    kv.put("group", "x").await.unwrap();
    for key in ["group/1", "group/2"] {
        kv.put_for(key, "x", Lifetime::Lease(lease)).await.unwrap();
    }
    let leases = kv.leases(None, usize::MAX, current).await.unwrap().leases;
    let found = leases.iter().find(|found| found.id == lease).unwrap();
    assert!(
        (1..=found.ttl_ms).contains(&found.remaining_ms.unwrap()),
        "{found:?}"
    );
    let keys = kv
        .lease_keys(lease, Some("group/1"), 9, current)
        .await
        .unwrap()
        .unwrap();
    assert_eq!(keys.keys, ["group/2"]);
    let listing = kv
        .keys(&KeyRange::prefix("group/"), None, 1, current)
        .await
        .unwrap();
    assert_matches!(&listing.entries[..], [(_, entry)] if entry.value.is_empty() && listing.more);

    let delete = KvTxn::new()
        .when(KvCompare::prefix_empty("group/"))
        .then(KvOp::delete("group"));
    assert!(!kv.txn(delete.clone()).await.unwrap().succeeded);
    assert!(kv.remove("group/1").await.unwrap().existed);
    kv.revoke_lease(lease).await.unwrap();
    assert_eq!(kv.lease_keys(lease, None, 9, current).await.unwrap(), None);
    assert!(kv.txn(delete).await.unwrap().succeeded);
    assert!(!kv.remove("group").await.unwrap().existed);
}

async fn contenders_take_turns(nodes: &[Cluster], client: &Client) {
    let sources: Vec<Kv> = nodes.iter().map(Cluster::kv).chain([client.kv()]).collect();
    let is_held = AtomicBool::new(false);
    let contend = |kv: &Kv| {
        let lock = kv.lock("turns").with_ttl(LONG);
        let is_held = &is_held;
        async move {
            let mut turns = Vec::new();
            for _ in 0..3 {
                let guard = acquire(&lock).await;
                let begun = Instant::now();
                assert!(!is_held.swap(true, Ordering::SeqCst), "two holders");
                guard.check().unwrap();
                sleep(Duration::from_millis(1)).await;
                is_held.store(false, Ordering::SeqCst);
                turns.push((guard.token(), begun, Instant::now()));
                guard.unlock().await.unwrap();
            }
            turns
        }
    };
    let contenders = sources.iter().chain(&sources).map(contend);
    let mut turns = join_all(contenders).await.concat();
    turns.sort_by_key(|(_, begun, _)| *begun);
    assert_eq!(turns.len(), 24);
    assert!(turns.is_sorted_by_key(|(token, ..)| token), "{turns:?}");
    let pairs = turns.iter().zip(turns.iter().skip(1));
    let mut gaps: Vec<Duration> = pairs
        .map(|((.., ended), (_, begun, _))| *begun - *ended)
        .collect();
    gaps.sort_unstable();
    assert!(gaps[0] < Duration::from_millis(100), "{gaps:?}");
}

async fn a_waiter_that_leaves_blocks_nobody(nodes: &[Cluster], client: &Client) {
    let lock = |kv: Kv| kv.lock("leaving").with_ttl(LONG);
    let held = acquire(&lock(nodes[0].kv())).await;
    let leaving = lock(nodes[1].kv());
    let left = leaving.try_lock_for(Duration::from_millis(300));
    let last = lock(client.kv());
    let last = async {
        // Joins behind the one that leaves.
        sleep(Duration::from_millis(150)).await;
        acquire(&last).await
    };
    let release = async {
        assert!(left.await.unwrap().is_none());
        let token = held.token();
        drop(held);
        token
    };
    let (token, last) = join!(release, last);
    assert!(last.token() > token);
    last.unlock().await.unwrap();
}

async fn a_free_lock_is_acquired_without_waiting(nodes: &[Cluster], client: &Client) {
    let one = nodes[0].lock("free");
    let two = client.lock("free");
    let held = one.try_lock().await.unwrap().unwrap();
    assert!(two.try_lock().await.unwrap().is_none());
    held.unlock().await.unwrap();
    let held = two.try_lock().await.unwrap().unwrap();
    assert!(
        one.try_lock_for(Duration::from_millis(50))
            .await
            .unwrap()
            .is_none()
    );
    held.unlock().await.unwrap();
}

/// An operator deletes the keys of a holder and of a waiter behind it.
async fn a_lock_can_be_taken_away(nodes: &[Cluster], client: &Client) {
    let lock = |kv: Kv| kv.lock("taken").with_ttl(SHORT * 3);
    let held = acquire(&lock(nodes[0].kv())).await;
    let waits = lock(client.kv());
    let kv = nodes[1].kv();
    let delete = async {
        let keys = loop {
            let prefix = "rivven/locks/taken@";
            let keys = kv.list(prefix, 10, Consistency::Linearizable).await.unwrap();
            if keys.len() == 2 {
                break keys;
            }
        };
        let ops = keys.into_iter().map(|(key, _)| KvOp::delete(key));
        kv.txn(ops.fold(KvTxn::new(), KvTxn::then)).await.unwrap();
        timeout(TIMEOUT, held.lost()).await.expect("not in time");
    };
    let (waited, ()) = join!(waits.lock(), delete);
    assert_eq!(waited.unwrap_err().code(), "lock-lost");
    acquire(&lock(nodes[0].kv())).await.unlock().await.unwrap();
}

async fn next(watch: &mut ElectionWatch) -> Option<String> {
    let leader = timeout(TIMEOUT, watch.next()).await.expect("not in time");
    leader
        .unwrap()
        .map(|leader| String::from_utf8(leader.value.to_vec()).unwrap())
}

async fn an_election_tells_who_leads(nodes: &[Cluster], client: &Client) {
    let [one, two, observer] =
        [nodes[0].kv(), client.kv(), nodes[2].kv()].map(|kv| kv.election("jobs").with_ttl(LONG));
    let campaign = async |election: &Election, value: &'static str| -> ElectionGuard {
        let won = timeout(TIMEOUT, election.campaign(value)).await;
        won.expect("not in time").unwrap()
    };
    let mut watches = [observer.watch().unwrap(), two.watch().unwrap()];
    for watch in &mut watches {
        assert_eq!(next(watch).await, None);
    }
    let first = campaign(&one, "one").await;
    for watch in &mut watches {
        assert_eq!(next(watch).await.as_deref(), Some("one"));
    }
    let token = first.token();
    let resign = async {
        sleep(Duration::from_millis(50)).await;
        first.check().unwrap();
        first.resign().await.unwrap();
    };
    let (second, ()) = join!(campaign(&two, "two"), resign);
    assert!(second.token() > token);
    let leader = observer.leader().await.unwrap().unwrap();
    assert_eq!((&leader.value[..], leader.token), (&b"two"[..], second.token()));
    drop(second);
    for watch in &mut watches {
        let mut leader = next(watch).await;
        if leader.is_some() {
            assert_eq!(leader.as_deref(), Some("two"));
            leader = next(watch).await;
        }
        assert_eq!(leader, None);
    }
}

async fn bad_input_is_refused(node: &Cluster) {
    let long = "a".repeat(201);
    for name in ["", "a%b", "a b", "ä", "a\0", long.as_str()] {
        let error = node.lock(name).lock().await.unwrap_err();
        assert_eq!(error.code(), "invalid-lock-name", "{error}");
        let error = node.election(name).leader().await.unwrap_err();
        assert_eq!(error.code(), "invalid-lock-name", "{error}");
    }
    acquire(&node.lock(&long[1..])).await.unlock().await.unwrap();
    for ttl in [Duration::ZERO, Duration::from_millis(999), Duration::MAX] {
        let error = node.lock("a").with_ttl(ttl).lock().await.unwrap_err();
        assert_eq!(error.code(), "ttl-out-of-range", "{error}");
    }
}

/// The runtime of the holder stands still, so nothing renews the lock.
async fn a_holder_that_hangs_is_the_first_to_know(nodes: &[Cluster]) {
    let lock = nodes[0].lock("hangs");
    let (held, holding) = oneshot::channel();
    let (failed, failing) = oneshot::channel();
    let hang = {
        let lock = lock.clone().with_ttl(SHORT);
        move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            let guard = runtime.block_on(lock.lock()).unwrap();
            held.send(guard.token()).unwrap();
            while guard.check().is_ok() {
                std::thread::yield_now();
            }
            failed.send(Instant::now()).unwrap();
        }
    };
    std::thread::Builder::new().spawn(hang).unwrap();
    let token = holding.await.unwrap();
    let next = acquire(&lock.with_ttl(LONG)).await;
    let acquired = Instant::now();
    assert!(failing.await.unwrap() < acquired, "two holders");
    assert!(next.token() > token);
    next.unlock().await.unwrap();
}

async fn a_holder_whose_node_dies_loses_the_lock(nodes: &mut Vec<Cluster>) {
    let dies = nodes.pop().unwrap();
    // On a busy machine, renewals may be late by a second.
    let ttl = SHORT * 2;
    let held = acquire(&dies.lock("dies").with_ttl(ttl)).await;
    // Kept for longer than its time to live.
    assert!(timeout(ttl * 3 / 2, held.lost()).await.is_err());
    let next = nodes[0].lock("dies").with_ttl(LONG);
    let lost = async {
        dies.kill().await;
        timeout(ttl, held.lost()).await.expect("within its time to live");
        Instant::now()
    };
    let next = async {
        let next = acquire(&next).await;
        (next, Instant::now())
    };
    let (lost, (next, acquired)) = join!(lost, next);
    assert!(lost < acquired, "two holders");
    assert!(next.token() > held.token());
    assert_eq!(held.check().unwrap_err().code(), "lock-lost");
    assert!(held.unlock().await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shutdown_releases_dropped_guards_and_no_others() {
    let hosts = new_rig(3);
    let nodes = hosts.start_all().await;
    let client = hosts.client_of(&[1]).await;
    let lock = |kv: Kv, name: &str| kv.lock(name).with_ttl(LONG);
    let _held = acquire(&lock(nodes[2].kv(), "held")).await;
    drop(acquire(&lock(client.kv(), "of-client")).await);
    client.shutdown().await;
    drop(acquire(&lock(nodes[2].kv(), "of-node")).await);
    let warnings = nodes[2].shutdown().await.warnings;
    let of_locks = Vec::from_iter(warnings.iter().filter(|warning| warning.contains("lock")));
    assert_matches!(of_locks[..], [warning] if warning.contains("elections held, so"));
    for name in ["of-client", "of-node"] {
        drop(acquire(&lock(nodes[0].kv(), name)).await);
    }
    assert!(nodes[0].lock("held").try_lock().await.unwrap().is_none());
}
