//! Keys with a time to live: writes that keep the expiry, and the leases that such keys leave to locks.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "written like a program of a user, which fails by panicking"
)]

use std::{sync::Arc, time::Duration};

use rivven_cluster::{
    Cluster, Consistency, KvTxn, Outcome, Swap,
    identity::{Access, Principal, Rights},
    keys::{KvOp, Lifetime},
    raft::features::RIVVEN_LEVEL,
};
use rivven_sim::run;
use tokio::time::sleep;

const MINUTE: Duration = Duration::from_secs(60);

#[test]
fn a_counter_keeps_its_expiry_through_every_kind_of_write_and_a_restart() {
    run(0, async |world| {
        let hosts = world.cluster(3, |node| Cluster::start(node.config())).await;
        for host in &hosts {
            assert!(host.cluster().unwrap().has_feature_level(RIVVEN_LEVEL).await);
        }
        let client = world.client().await;
        let kv = client.kv();
        let first = kv.put_for("used/ann", "1", Lifetime::Ttl(12_000)).await.unwrap();
        let lease = first.lease.unwrap();
        sleep(Duration::from_secs(8)).await;

        let named = kv.swap_for(
            "used/ann",
            Some(first.revision),
            Some("2".into()),
            Lifetime::Lease(lease),
        );
        assert!(matches!(named.await.unwrap(), Swap::Done { lease: kept, .. } if kept == Some(lease)));
        let kept = kv.put_for("used/ann", "3", Lifetime::Keep).await.unwrap();
        assert_eq!(kept.lease, Some(lease));
        let keep = |key: &str| KvOp::Put {
            key: key.into(),
            value: "4".into(),
            lifetime: Lifetime::Keep,
        };
        let both = KvTxn::new().then(keep("used/ann")).then(keep("used/bob"));
        kv.txn(both).await.unwrap();
        let refused = kv
            .put_for("used/eve", "1", Lifetime::Lease(lease))
            .await
            .unwrap_err();
        assert_eq!(
            (refused.code(), refused.outcome()),
            ("lease-not-shared", Outcome::NotDone)
        );

        hosts[2].kill().await;
        hosts[2].boot().await;
        // A time to live that a write had restarted would last 4 s longer.
        sleep(Duration::from_secs(8)).await;
        let left = kv.list("used/", 10, Consistency::Linearizable).await.unwrap();
        let left: Vec<_> = left
            .iter()
            .map(|(key, entry)| (key.as_str(), entry.lease))
            .collect();
        assert_eq!(left, [("used/bob", None)]);
        world.settle().await;
    });
}

#[test]
fn keys_with_a_time_to_live_count_against_the_quota_of_keys_only() {
    run(0, async |world| {
        let hosts = world.cluster(1, |node| Cluster::start(node.config())).await;
        let node = hosts[0].cluster().unwrap();
        let quota = |name: &str, value: &str| [(name.into(), Some(value.to_owned()))].into();
        node.partitions()
            .configure(quota("client-leases", "1"))
            .await
            .unwrap();
        let principal = Principal {
            name: "client/shop".into(),
            address: None,
            access: Access::ADMIN,
        };
        let kv = node.kv().on_behalf_of(Rights::of(Arc::new(principal)));
        let minute = Lifetime::Ttl(60_000);
        for number in 0..5 {
            kv.put_for(format!("visit/{number}"), "v", minute).await.unwrap();
        }
        kv.grant_lease(MINUTE).await.unwrap();
        assert_eq!(kv.grant_lease(MINUTE).await.unwrap_err().code(), "lease-quota");
        kv.put_for("visit/5", "v", minute).await.unwrap();
        let guard = kv.lock("report").lock().await.unwrap();
        guard.unlock().await.unwrap();
        assert_eq!(node.client_use().await.unwrap().total.used.leases, 1);

        node.partitions()
            .configure(quota("client-keys", "6"))
            .await
            .unwrap();
        kv.put_for("visit/0", "w", minute).await.unwrap();
        let refused = kv.put_for("visit/6", "v", minute).await.unwrap_err();
        assert_eq!(refused.code(), "key-quota");
    });
}
