//! Gossip keys of a real cluster: rotated at runtime, stored, fetched, and created if there are none.

use std::{fs, time::Duration};

use crate::common::{all_alive, eventually, new_rig};
use rivven_cluster::{
    Cluster,
    membership::{MemberEvent, MemberEvents},
};
use tokio::time::timeout;

fn epochs(nodes: &[Cluster]) -> Vec<Option<u64>> {
    nodes.iter().map(|node| node.status().gossip_key_epoch).collect()
}

/// No member was declared dead so far. `rivven-swim` tests that none is even suspected, with fewer tasks per core.
async fn no_member_died(events: &mut MemberEvents) {
    while let Ok(Some(event)) = timeout(Duration::from_millis(100), events.next()).await {
        assert!(!matches!(event, MemberEvent::Dead(_)), "{event:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_change_under_live_gossip_without_a_suspicion_and_survive_restarts() {
    let hosts = new_rig(3);
    let mut nodes = hosts.start_all().await;
    eventually(&nodes, "members meet", || all_alive(&nodes)).await;
    assert_eq!(epochs(&nodes), [Some(0); 3], "gossip.key is the first");
    let mut events: Vec<MemberEvents> = nodes.iter().map(|node| node.members().events()).collect();
    for (round, node) in (1..).zip(&nodes) {
        assert_eq!(node.rotate_gossip_keys().await.unwrap(), round);
        let done = || epochs(&nodes).iter().all(|epoch| *epoch == Some(round));
        eventually(&nodes, "every node seals under the new key", done).await;
    }
    for events in &mut events {
        no_member_died(events).await;
    }
    assert!(all_alive(&nodes));

    // A rotation that is requested while the controller changes is carried out by the next one.
    for _ in 0..5 {
        let at = |node: u64| &nodes[usize::try_from(node).unwrap() - 1];
        let leader = nodes[0].status().controller.unwrap();
        let next = leader % 3 + 1;
        let third = (leader + 1) % 3 + 1;
        let (moved, rotated) = tokio::join!(at(leader).transfer_leader(next), at(third).rotate_gossip_keys());
        moved.unwrap();
        rotated.unwrap();
    }

    // Another controller takes over a rotation that is requested just after the loss of the first.
    let leader = nodes[0].status().controller.unwrap();
    let lost = nodes.remove(usize::try_from(leader).unwrap() - 1);
    lost.kill().await;
    drop(lost);
    assert!(nodes[0].rotate_gossip_keys().await.unwrap() >= 4);

    // A node that lost its keyring finds the others with the first key, and fetches the current one.
    let kept = hosts.path().join(format!("data-{leader}/gossip.keys"));
    assert!(fs::read_to_string(&kept).unwrap().contains("current "));
    fs::remove_file(&kept).unwrap();
    nodes.push(hosts.start(leader).await);
    let latest = || {
        let epochs = epochs(&nodes);
        epochs[0] >= Some(4) && epochs.iter().all(|epoch| *epoch == epochs[0])
    };
    eventually(&nodes, "the node fetches the keys", || {
        latest() && all_alive(&nodes)
    })
    .await;

    // All restart at once: the stored keyrings suffice, even without the first key.
    for node in &nodes {
        node.kill().await;
    }
    drop(nodes);
    for node in 1..=3 {
        fs::remove_file(hosts.tls_dir(node).join("gossip.key")).unwrap();
    }
    let nodes = hosts.start_all().await;
    let same = || epochs(&nodes).iter().all(|epoch| *epoch >= Some(4));
    eventually(&nodes, "members meet again", || same() && all_alive(&nodes)).await;
    for node in &nodes {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_without_gossip_key_files_makes_its_keys_over_quic() {
    let hosts = new_rig(3);
    for node in 1..=3 {
        fs::remove_file(hosts.tls_dir(node).join("gossip.key")).unwrap();
    }
    let nodes = hosts.start_all().await;
    eventually(&nodes, "members meet", || {
        epochs(&nodes) == [Some(1); 3] && all_alive(&nodes)
    })
    .await;
    let mut events = nodes[0].members().events();
    assert_eq!(nodes[1].rotate_gossip_keys().await.unwrap(), 2);
    eventually(&nodes, "the next key", || epochs(&nodes) == [Some(2); 3]).await;
    no_member_died(&mut events).await;
    for node in &nodes {
        node.kill().await;
    }
}
