//! Health of a cluster with failures, as an operator sees it. One cluster goes through several states.

use rivven_admin::internal::ops;
use rivven_cluster::HealthState;
use rivven_node::harness::Harness;

use crate::support::{LIMIT, cluster, program, said, until};

/// Output of a command that asks `node`, and its exit code.
fn ask(harness: &Harness, node: u64, words: &str) -> (String, Option<i32>) {
    let admin = harness.node(node).unwrap().spec().admin.to_string();
    said(
        program(words.split(' '))
            .args(["--admin", &admin])
            .output()
            .unwrap(),
    )
}

/// Waits until the first line of `status` contains `part`. Returns the whole output.
async fn status(harness: &Harness, node: u64, part: &str) -> String {
    until(part, async || {
        let (text, code) = ask(harness, node, "status");
        let first = text.lines().next().unwrap_or_default();
        anyhow::ensure!(first.contains(part), text);
        assert_eq!(code, Some(i32::from(!first.starts_with("HEALTHY"))), "{text}");
        Ok(text)
    })
    .await
}

#[tokio::test]
async fn any_node_says_what_is_wrong_and_how_to_mend_it() {
    let mut harness = cluster(3).await;
    status(
        &harness,
        1,
        "survives 1 more failure · 0 partitions without leader",
    )
    .await;
    let (text, code) = ask(&harness, 2, "doctor");
    let measured = "measured nodes: 1, 2, 3";
    assert!(
        text.contains("settings: ") && text.contains(measured),
        "{code:?} {text}"
    );

    let create = "topic create orders --partitions 6 --replication-factor 3";
    assert_eq!(ask(&harness, 1, create).1, Some(0));
    harness.node_mut(3).unwrap().kill().unwrap();
    let text = status(&harness, 1, "DEGRADED · node 3 does not answer · on node 3 (").await;
    assert!(
        text.contains("rivven-node run --config") && text.contains("survives 0 more failures"),
        "{text}"
    );
    harness.node_mut(2).unwrap().kill().unwrap();
    let text = status(&harness, 1, "UNHEALTHY · no quorum: nodes 2, 3 do not take part").await;
    assert!(
        text.contains("recover --plan") && text.contains("no answer"),
        "{text}"
    );

    harness.start_all().unwrap();
    harness.wait_ready(&harness.ids(), LIMIT).await.unwrap();
    status(&harness, 3, "HEALTHY").await;
    let health = harness.client(2).unwrap().send(ops::Health).await.unwrap();
    assert_eq!((health.state, health.nodes.len()), (HealthState::Healthy, 3));
    assert_eq!(health.partitions.total, 6);
}
