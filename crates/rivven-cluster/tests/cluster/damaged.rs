//! A node with a damaged file starts and heals without a command.

use std::fs;

use crate::common::*;
use rivven_cluster::Consistency;

/// Provokes and resolves `log-refilling`.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_damaged_log_says_so_until_the_other_voters_have_refilled_it() {
    let nodes = new_rig(3);
    let all = nodes.start_all().await;
    all[0].kv().put("a", "1").await.unwrap();
    for node in all {
        node.shutdown().await;
    }
    fs::write(nodes.path().join("data-1/log.redb"), "damaged").unwrap();
    let mut all = vec![nodes.start(1).await];
    assert!(
        problem(&all[0], "log-refilling").is_some(),
        "{:?}",
        all[0].status()
    );
    let health = all[0].health().await;
    assert_eq!(health.findings[0].code, "log-refilling", "{health:?}");

    // The intact node names the damage, and does not suspect itself.
    all.push(nodes.start(2).await);
    eventually(&all, "no quorum", || problem(&all[1], "no-quorum").is_some()).await;
    let health = all[1].health().await;
    let message = &health.findings[0].message;
    assert!(
        message.contains("Node 1: its damaged log is being refilled") && !message.contains("cut off"),
        "{health:#?}"
    );

    all.push(nodes.start(3).await);
    ready(&all).await;
    eventually(&all, "refilled", || problem(&all[0], "log-refilling").is_none()).await;
    all.remove(2).shutdown().await;
    ready(&all).await;
    assert!(
        all[0]
            .kv()
            .get("a", Consistency::Linearizable)
            .await
            .unwrap()
            .is_some()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_restores_its_small_files() {
    let nodes = new_rig(3);
    let mut all = nodes.start_all().await;
    all[0].rotate_gossip_keys().await.unwrap();
    let files = [
        "identity.json",
        "founding.json",
        "quic.key",
        "gossip.keys",
        "log.progress",
    ];
    let files = files.map(|name| nodes.path().join("data-3").join(name));
    eventually(&all, "keys stored", || files[3].with_extension("sha256").exists()).await;
    // Changes one digit, so that the text still has its form.
    let flip = |bytes: &mut Vec<u8>| {
        let digit = bytes.iter_mut().rfind(|byte| (b'2'..=b'7').contains(byte));
        digit.into_iter().for_each(|digit| *digit ^= 1);
    };
    for damage in [flip as fn(&mut Vec<u8>), |bytes| bytes.fill(0)] {
        all.remove(2).shutdown().await;
        let founding = fs::read(&files[1]).unwrap();
        for file in &files {
            let mut bytes = fs::read(file).unwrap();
            damage(&mut bytes);
            fs::write(file, bytes).unwrap();
        }
        let damaged_keys = fs::read(&files[3]).unwrap();
        all.push(nodes.start(3).await);
        ready(&all).await;
        let has_keys = || fs::read(&files[3]).is_ok_and(|keys| keys != damaged_keys);
        eventually(&all, "all alive", || has_keys() && all_alive(&all)).await;
        assert_eq!(fs::read(&files[1]).unwrap(), founding);
    }
}
