//! A node whose task has failed, or whose Raft has stopped.

use std::{assert_matches, time::Duration};

use tokio::time::sleep;

use crate::operator::{Operator as _, healthy_cluster};

#[tokio::test(start_paused = true)]
async fn a_node_without_its_controller_gives_up_all_leadership() {
    let mut rig = healthy_cluster(3).await;
    rig.topic(3, 2).await;
    rig.healthy().await;
    let led_by_first = |node: &rivven_cluster::Cluster| node.partitions().assignments().leaders_of(1);
    assert!(rig.node(2).status().controller == Some(1) && led_by_first(rig.node(2)) > 0);

    rig.node(1).lifecycle().supervisor().plant_panic("controller");
    sleep(Duration::from_secs(30)).await;
    assert!(rig.node(1).liveness().iter().any(|check| !check.ok));
    assert_matches!(rig.node(2).status().controller, Some(2 | 3));
    assert_eq!(led_by_first(rig.node(2)), 0);

    rig.restart(1).await;
    rig.healthy().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_raft_has_stopped_loses_all_leadership() {
    let rig = healthy_cluster(3).await;
    rig.topic(3, 2).await;
    rig.healthy().await;
    assert!(rig.node(2).partitions().assignments().leaders_of(1) > 0);

    rig.machine(1).log().cut_power();
    // The write makes the leader notice its disk, so it may fail.
    let _ = rig.node(2).kv().put("k", "v").await;
    sleep(Duration::from_secs(30)).await;
    assert!(rig.node(1).liveness().iter().any(|check| !check.ok));
    assert_matches!(rig.node(2).status().controller, Some(2 | 3));
    assert_eq!(rig.node(2).partitions().assignments().leaders_of(1), 0);
}
