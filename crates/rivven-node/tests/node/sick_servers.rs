//! Commands whose first address is a node that answers, but cannot speak for the cluster.

use std::process::Command;

use rivven_admin::internal::ops;
use rivven_cluster::{ClusterConfig, PeerAddr};

use crate::{
    remote::Laptop,
    support::{LIMIT, cluster, prints, until},
};

#[tokio::test(flavor = "multi_thread")]
async fn commands_pass_over_a_hung_or_empty_node_and_a_watch_without_a_quorum_ends() {
    let mut harness = cluster(3).await;
    let address = |id| {
        let config = ClusterConfig::from_yaml_file(&harness.node(id).unwrap().spec().config);
        PeerAddr::from(config.unwrap().bind_address)
    };
    let laptop = Laptop::new(&harness.dir().join("tls"), &[1, 2, 3].map(address));
    let run = |words: &str| prints(&mut laptop.as_holder("operator-me", words));
    run("topic create orders --partitions 1");
    run("kv put k first");
    let reads_work = || {
        assert!(run("topic list").contains("orders"));
        for get in ["kv get k", "kv get k --stale"] {
            assert!(run(get).contains("first"), "{get}");
        }
    };

    harness.node(1).unwrap().pause().unwrap();
    reads_work();
    harness.node_mut(1).unwrap().kill().unwrap();
    harness.wipe(1).unwrap();
    harness.node_mut(1).unwrap().start().unwrap();
    until("the empty node answers", async || {
        Ok(harness.client(1)?.send(ops::Status).await?)
    })
    .await;
    reads_work();
    run("member replace 1");
    harness.wait_ready(&[1, 2, 3], LIMIT).await.unwrap();

    let mut watch = harness.client(3).unwrap().events("/v1/watch").await.unwrap();
    for id in [1, 2] {
        harness.node_mut(id).unwrap().kill().unwrap();
    }
    // The question of the commands fails, although the node is ready for some seconds more.
    let readyz = format!("http://{}/readyz", harness.node(3).unwrap().spec().admin);
    let checks =
        prints(Command::new("curl").args(["--silent", "--header", "Rivven-Confirm: quorum", &readyz]));
    assert!(checks.contains("readyz check failed"), "{checks}");
    let mut seen = Vec::new();
    while let Some(bytes) = tokio::time::timeout(LIMIT, watch.next()).await.unwrap().unwrap() {
        seen.extend(bytes);
        assert!(
            !seen.windows(3).any(|text| text == b"\n:\n"),
            "a keep-alive hides the fault"
        );
    }
    let seen = String::from_utf8(seen).unwrap();
    for part in [
        "event: end",
        "watch-lost",
        "node 3 has no quorum",
        "Last-Event-ID",
    ] {
        assert!(seen.contains(part), "{seen}");
    }
    // No node is ready, so the one that is left answers.
    assert!(run("topic list").contains("orders"));
}
