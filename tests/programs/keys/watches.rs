//! Mirrors, and watches as streams.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicUsize, Ordering},
};

use futures_util::StreamExt;
use rivven_cluster::{
    Kv, KvTxn, Mirror, MirrorView, TopicSpec,
    keys::{KeyRange, KvOp, KvUpdate, WatchFrom},
    offline,
};
use rivven_sim::{Volume, run};
use serde::Deserialize;
use tokio::time::{sleep, timeout};

use super::{MINUTE, SECOND, assert_not_done, follower, leader, manual::Spec, manual_mirror, start};

/// Puts the numbers, 100 in one revision.
async fn put_all(kv: &Kv, numbers: impl IntoIterator<Item = (String, u64)>) {
    let put = |(key, number): (String, u64)| KvOp::put(key, number.to_string());
    for puts in Vec::from_iter(numbers.into_iter().map(put)).chunks(100) {
        let txn = puts.iter().cloned().fold(KvTxn::new(), KvTxn::then);
        kv.txn(txn).await.unwrap();
    }
}

async fn view_with(
    mirror: &mut Mirror<u64>,
    is_wanted: impl Fn(&MirrorView<u64>) -> bool,
) -> MirrorView<u64> {
    let wanted = async {
        loop {
            let view = mirror.next().await.unwrap();
            if is_wanted(&view) {
                return view;
            }
        }
    };
    timeout(MINUTE, wanted).await.unwrap()
}

#[test]
fn a_mirror_has_whole_revisions_and_one_bad_value_fails_alone() {
    run(0, async |world| {
        let node = start(&world, 1).await[0].cluster().unwrap();
        let client = world.client().await;
        let kv = node.kv();
        // A snapshot of these has two parts.
        put_all(&kv, (0..1_200).map(|number| (format!("n/{number}"), number))).await;
        kv.put("n/bad", "[]").await.unwrap();
        kv.put("other", "1").await.unwrap();

        let mirrors = [node.mirror::<u64>("n/").await, client.mirror("n/").await];
        for mut mirror in mirrors.map(Result::unwrap) {
            let first = mirror.current();
            assert_eq!((first.len(), first.is_current()), (1_201, true));
            assert_not_done(first.get("n/bad"), "value-not-decodable");
            assert_eq!(first.iter().filter(|(_, value)| value.is_ok()).count(), 1_200);
            assert_eq!(first.get("other").unwrap(), None);

            let next = kv.put("other", "2").await.unwrap() + 2_000;
            put_all(&kv, [("n/1".into(), next), ("n/2".into(), next)]).await;
            let view = view_with(&mut mirror, |view| view.get("n/1").unwrap() == Some(&next)).await;
            assert_eq!(view.get("n/2").unwrap(), Some(&next));
            assert_ne!(first.get("n/2").unwrap(), Some(&next));
        }
    });
}

#[test]
fn a_mirror_and_a_watch_outlast_a_lost_quorum_and_a_compaction() {
    run(0, async |world| {
        let hosts = start(&world, 3).await;
        let kv = leader(&hosts).cluster().unwrap().kv();
        let cut_off = follower(&hosts);
        let node = cut_off.cluster().unwrap();
        put_all(&kv, [("n/a".into(), 1), ("n/b".into(), 1)]).await;
        let mut mirror = node.mirror::<u64>("n/").await.unwrap();
        let mut watch = node.key::<u64>("n/a").watch();
        assert_eq!(watch.next().await.unwrap(), Some(1));

        let others = Vec::from_iter((1..=3).filter(|id| *id != node.node_id()));
        world.network().partition(&[node.node_id()], &others);
        assert_not_done(watch.next().await, "watch-lost");
        assert_eq!(view_with(&mut mirror, |view| !view.is_current()).await.len(), 2);
        kv.delete("n/b").await.unwrap();
        kv.compact(kv.put("n/a", "2").await.unwrap()).await.unwrap();

        world.network().heal();
        let view = view_with(&mut mirror, MirrorView::is_current).await;
        assert_eq!((view.len(), view.get("n/a").unwrap()), (1, Some(&2)));
        assert_eq!(watch.next().await.unwrap(), Some(2));

        cut_off.stop().await;
        assert_not_done(StreamExt::next(&mut watch).await.unwrap(), "stopped");
        assert!(StreamExt::next(&mut watch).await.is_none());
        let last = mirror.clone().collect::<Vec<_>>().await.pop().unwrap();
        assert_not_done(last, "stopped");
        assert!(!mirror.current().is_current());
    });
}

#[test]
fn a_mirror_of_a_client_follows_a_cluster_that_is_recovered_from_an_older_disk() {
    run(0, async |world| {
        let hosts = start(&world, 3).await;
        let client = world.client().await;
        let survivor = follower(&hosts);
        client.key("n/kept").put(&1_u64).await.unwrap();
        let mut mirror = client.mirror::<u64>("n/").await.unwrap();
        sleep(SECOND).await;
        survivor.kill().await;
        client.key("n/lost").put(&1_u64).await.unwrap();
        view_with(&mut mirror, |view| view.len() == 2).await;

        for host in &hosts {
            host.kill().await;
        }
        let recovered = survivor.offline(Volume::DataDir, |dir| async move { offline::recover(&dir).await });
        Box::pin(recovered).await.unwrap();
        world.end_history();
        survivor.boot().await;
        let view = view_with(&mut mirror, |view| view.is_current() && view.len() == 1).await;
        assert_eq!(view.get("n/kept").unwrap(), Some(&1));
        client.key("n/new").put(&1_u64).await.unwrap();
        view_with(&mut mirror, |view| view.len() == 2).await;
    });
}

#[test]
fn a_mirror_decodes_only_what_changes_and_ends_with_its_last_handle() {
    static DECODED: AtomicUsize = AtomicUsize::new(0);

    #[derive(Deserialize)]
    #[serde(from = "u64")]
    struct Counted;

    impl From<u64> for Counted {
        fn from(_: u64) -> Self {
            DECODED.fetch_add(1, Ordering::Relaxed);
            Self
        }
    }

    run(0, async |world| {
        let node = start(&world, 1).await[0].cluster().unwrap();
        put_all(&node.kv(), (0..10).map(|number| (format!("n/{number}"), number))).await;
        let mirror = node.mirror::<Counted>("n/").await.unwrap();
        let decoded_by_a_put = async || {
            let before = DECODED.load(Ordering::Relaxed);
            node.kv().put("n/0", "1").await.unwrap();
            sleep(SECOND).await;
            DECODED.load(Ordering::Relaxed) - before
        };
        for handle in [mirror.clone(), mirror] {
            assert_eq!(decoded_by_a_put().await, 1);
            drop(handle);
        }
        assert_eq!(decoded_by_a_put().await, 0);
    });
}

#[test]
fn every_watch_is_a_stream_that_can_also_be_awaited() {
    run(0, async |world| {
        let node = start(&world, 1).await[0].cluster().unwrap();
        let client = world.client().await;
        let kv = client.kv();

        let mut bytes = kv.watch(KeyRange::key("k"), WatchFrom::Current).unwrap();
        let mut typed = client.key::<u64>("k").watch();
        assert!(matches!(
            StreamExt::next(&mut bytes).await,
            Some(Ok(KvUpdate::Snapshot { .. }))
        ));
        assert_eq!(StreamExt::next(&mut typed).await.unwrap().unwrap(), None);
        // A poll that is given up loses nothing.
        timeout(SECOND, StreamExt::next(&mut bytes)).await.unwrap_err();
        assert!(bytes.next_revision().is_some());
        kv.put("k", "bad").await.unwrap();
        assert!(matches!(bytes.next().await, Ok(KvUpdate::Changes { .. })));
        assert_not_done(StreamExt::next(&mut typed).await.unwrap(), "value-not-decodable");
        kv.put("k", "1").await.unwrap();
        assert_eq!(StreamExt::next(&mut typed).await.unwrap().unwrap(), Some(1));

        let election = client.election("chief");
        let mut chiefs = election.watch().unwrap().map(|chief| chief.unwrap().is_some());
        assert_eq!(chiefs.next().await, Some(false));
        let _guard = election.campaign("me").await.unwrap();
        assert_eq!(chiefs.next().await, Some(true));

        node.partitions()
            .create_topic("orders", TopicSpec::new(1).replication_factor(1))
            .await
            .unwrap();
        let leaders = client.watch_assignments("orders").await.unwrap();
        node.partitions().delete_topic("orders").await.unwrap();
        assert!(leaders.any(async |leaders| leaders.id().is_none()).await);
    });
}

#[test]
fn the_reconciler_of_the_manual_sees_each_spec() {
    run(0, async |world| {
        let _hosts = start(&world, 1).await;
        let client = world.client().await;
        let mut scaled = BTreeMap::new();
        let scale = |name: &str, replicas| {
            scaled.insert(name.to_owned(), replicas);
        };
        let change = async {
            for replicas in [1, 2] {
                client.key("spec/shop").put(&Spec { replicas }).await.unwrap();
                sleep(SECOND).await;
            }
            client.shutdown().await;
        };
        let (ended, ()) = tokio::join!(manual_mirror::reconcile(&client, scale), change);
        assert!(ended.is_err());
        assert_eq!(scaled, BTreeMap::from([("spec/shop".to_owned(), 2)]));
    });
}
