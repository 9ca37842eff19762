//! A node whose task has failed.

use std::time::Duration;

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
    assert!(matches!(rig.node(2).status().controller, Some(2 | 3)));
    assert_eq!(led_by_first(rig.node(2)), 0);

    rig.restart(1).await;
    rig.healthy().await;
}
