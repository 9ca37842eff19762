//! Locks with several holders.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "written like a program of a user, which fails by panicking"
)]

mod manual;

use std::{pin::pin, sync::Mutex, time::Duration};

use futures_util::future::join_all;
use rivven_cluster::{Cluster, Consistency, KvTxn, Lock, LockGuard, keys::KvOp};
use rivven_sim::{Host, World, run};
use tokio::time::{sleep, timeout};

/// Far longer than a hand-over, and shorter than the time after which a waiter reads its queue without a signal.
const MOMENT: Duration = Duration::from_millis(300);

async fn start(world: &World) -> (Vec<Host<Cluster>>, Vec<Cluster>) {
    let hosts = world.cluster(3, |node| Cluster::start(node.config())).await;
    let nodes = hosts.iter().map(|host| host.cluster().unwrap()).collect();
    (hosts, nodes)
}

async fn acquire(lock: &Lock) -> LockGuard {
    lock.try_lock().await.unwrap().unwrap()
}

async fn is_refused(lock: &Lock) -> bool {
    lock.try_lock().await.unwrap().is_none()
}

#[test]
fn the_program_of_the_manual_writes_under_its_lock() {
    run(0, async |world| {
        let _hosts = world.cluster(1, |node| Cluster::start(node.config())).await;
        let client = world.client().await;
        manual::publish(&client, "rest").await.unwrap();
        let plan = client.key::<String>("plan").get().await.unwrap();
        assert_eq!(plan.as_deref(), Some("rest"));
        assert!(!is_refused(&client.lock("planner")).await);
    });
}

#[test]
fn readers_share_a_lock_and_starve_no_writer() {
    run(0, async |world| {
        let (_hosts, nodes) = start(&world).await;
        let client = world.client().await;
        let write = nodes[0].lock("prices");
        let read = client.lock("prices").shared();
        let first = acquire(&read).await;
        let second = acquire(&nodes[1].lock("prices").shared()).await;
        assert!(is_refused(&write).await);

        let mut writer = pin!(write.lock());
        assert!(timeout(MOMENT, &mut writer).await.is_err());
        assert!(is_refused(&read).await, "a writer waits");
        let mut late = pin!(join_all([read.lock(), read.lock()]));
        let read_token = second.token();
        second.unlock().await.unwrap();
        assert!(timeout(MOMENT, &mut late).await.is_err());
        assert!(timeout(MOMENT, &mut writer).await.is_err());

        let guarded = KvTxn::new().when(first.is_held()).then(KvOp::put("seen", "yes"));
        assert!(client.kv().txn(guarded.clone()).await.unwrap().succeeded);
        first.unlock().await.unwrap();
        assert!(!client.kv().txn(guarded).await.unwrap().succeeded);
        let writer = timeout(MOMENT, writer).await.unwrap().unwrap();
        let write_token = writer.token();
        assert!(write_token > read_token);
        assert!(timeout(MOMENT, &mut late).await.is_err());

        writer.unlock().await.unwrap();
        for reader in timeout(MOMENT, late).await.unwrap() {
            assert!(reader.unwrap().token() > write_token);
        }
    });
}

#[test]
fn any_holder_of_a_counted_lock_makes_room_for_the_next_waiter_at_once() {
    run(0, async |world| {
        let (_hosts, nodes) = start(&world).await;
        let client = world.client().await;
        let lock = client.lock("exports").counted(3);
        let mut holders = Vec::new();
        for node in &nodes {
            holders.push(acquire(&node.lock("exports").counted(3)).await);
        }
        assert!(is_refused(&lock).await);
        let mut waiters = Vec::new();
        for _ in 0..3 {
            let mut waiter = Box::pin(lock.lock());
            assert!(timeout(MOMENT / 3, &mut waiter).await.is_err());
            waiters.push(waiter);
        }
        // The holders leave in the order of their arrival, so no waiter sees the release of the key before its own.
        for waiter in waiters {
            holders.remove(0).unlock().await.unwrap();
            let guard = timeout(MOMENT, waiter).await.unwrap().unwrap();
            assert!(guard.token() > holders[1].token());
            holders.push(guard);
        }
        assert!(is_refused(&lock).await);
        for guard in &holders {
            guard.check().unwrap();
        }
    });
}

#[test]
fn a_holder_that_dies_gives_its_place_back_and_writes_nothing_more() {
    run(0, async |world| {
        let (hosts, nodes) = start(&world).await;
        let lock = |node: usize| nodes[node].lock("exports").counted(2);
        let dying = acquire(&lock(2).with_ttl(Duration::from_secs(3))).await;
        let staying = acquire(&lock(0)).await;
        hosts[2].kill().await;
        let _next = lock(1)
            .try_lock_for(Duration::from_secs(20))
            .await
            .unwrap()
            .unwrap();
        assert!(dying.check().is_err() && staying.check().is_ok());
        let guarded = KvTxn::new().when(dying.is_held()).then(KvOp::put("late", "v"));
        assert!(!nodes[0].kv().txn(guarded).await.unwrap().succeeded);
    });
}

/// Holds a lock of this `limit` three times, and checks the limits of all `holders`. Returns their largest number.
async fn contend(node: &Cluster, limit: u32, holders: &Mutex<Vec<usize>>) -> usize {
    let lock = node.lock("mixed").counted(limit);
    let limit = limit as usize;
    let mut most = 0;
    for _ in 0..3 {
        let guard = lock.lock().await.unwrap();
        {
            let mut limits = holders.lock().unwrap();
            limits.push(limit);
            assert!(limits.iter().all(|limit| limits.len() <= *limit), "{limits:?}");
            most = most.max(limits.len());
        }
        sleep(Duration::from_millis(100 + guard.token() % 50)).await;
        {
            let mut limits = holders.lock().unwrap();
            let own = limits.iter().position(|other| *other == limit).unwrap();
            limits.swap_remove(own);
        }
        guard.unlock().await.unwrap();
    }
    most
}

#[test]
fn the_limit_of_no_holder_is_exceeded_if_the_contenders_disagree() {
    run(0..2, async |world| {
        let (_hosts, nodes) = start(&world).await;
        let holders = Mutex::default();
        let mut contenders = Vec::new();
        for (number, limit) in [3, 3, u32::MAX, 2, 3, 4, u32::MAX, 1, 3, 3, 4, 3]
            .into_iter()
            .enumerate()
        {
            contenders.push(contend(&nodes[number % 3], limit, &holders));
        }
        let most = timeout(Duration::from_secs(15), join_all(contenders))
            .await
            .unwrap();
        assert!(most.into_iter().max() >= Some(3));
    });
}

#[test]
fn a_key_of_release_0_1_5_or_of_the_http_api_excludes_every_other_holder() {
    run(0, async |world| {
        let (_hosts, nodes) = start(&world).await;
        let kv = nodes[0].kv();
        kv.put("rivven/locks/a+2@0000000000000000000000000000002a", "")
            .await
            .unwrap();
        let lock = nodes[1].lock("a+2");
        assert!(is_refused(&lock.clone().shared()).await);
        assert!(is_refused(&lock.clone().counted(2)).await);
        let refused = lock.counted(0).lock().await.unwrap_err();
        assert_eq!(refused.code(), "invalid-lock-count");
        let keys = kv
            .list("rivven/locks/", 10, Consistency::Linearizable)
            .await
            .unwrap();
        assert_eq!(keys.len(), 1);
    });
}
