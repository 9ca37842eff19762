//! Maintenance of a running cluster from the command line.

use rivven_node::{
    client::ReadLevel,
    harness::{Harness, Load, LoadOptions, Outcome, STOP_GRACE},
};

use crate::support::{LIMIT, cluster, fails, prints, program, said, until};

/// Command of the program that asks node `asked`.
fn ask(harness: &Harness, asked: u64, words: &str) -> std::process::Command {
    let admin = harness.node(asked).unwrap().spec().admin.to_string();
    let mut command = program(words.split(' '));
    command.args(["--admin", &admin]);
    command
}

/// Drains each node of three from another one, and restarts it. Every write succeeds.
#[tokio::test]
async fn nodes_are_drained_and_restarted_one_after_the_other_without_a_failed_write() {
    let mut harness = cluster(3).await;
    prints(&mut ask(
        &harness,
        1,
        "topic create orders --partitions 12 --replication-factor 3",
    ));
    let load = Load::start(&harness, &LoadOptions::new("drain")).unwrap();
    for node in 1..=3 {
        let other = node % 3 + 1;
        let drain = format!("node drain {node} --wait");
        let text = prints(&mut ask(&harness, other, &drain));
        assert!(
            text.contains(&format!("safe to stop: node {node} leads nothing")),
            "{text}"
        );
        let status = harness.status(other).await.unwrap();
        assert_ne!(status.controller, Some(node));
        let status = harness
            .node_mut(node)
            .unwrap()
            .terminate(STOP_GRACE)
            .await
            .unwrap();
        assert!(status.success(), "{status}");
        harness.node_mut(node).unwrap().start().unwrap();
        harness.wait_ready(&[node], LIMIT).await.unwrap();
    }
    let history = load.stop().await.unwrap();
    assert_eq!(history.count(Outcome::Acknowledged), history.writes.len());
    let verdict = history
        .verify(&harness, 1, ReadLevel::Linearizable)
        .await
        .unwrap();
    assert_eq!(verdict.lost(), 0, "{verdict:?}");

    // Only one node is left that can lead, and it says so.
    let text = prints(&mut ask(&harness, 1, "leader transfer --to 3"));
    assert_eq!(text, "node 3 leads Raft\n");
    prints(&mut ask(&harness, 3, "node drain 1 --wait"));
    // On a busy machine, a drained node may win an election before it hands over again.
    until("node 1 is a drained follower", async || {
        let (text, _) = said(ask(&harness, 3, "status").output()?);
        anyhow::ensure!(
            text.contains("node 1 is drained") && text.contains("follower, drained"),
            text
        );
        Ok(())
    })
    .await;
    until("node 2 leads nothing", async || {
        let second = "node drain 2 --wait --timeout 1s";
        let text = fails(&mut ask(&harness, 3, second), 1, "not-safe-to-stop");
        anyhow::ensure!(
            text.contains("node 1 is drained too") && !text.contains("moving"),
            text
        );
        Ok(())
    })
    .await;
    let last = "node drain 3 --wait --timeout 1s";
    let text = fails(&mut ask(&harness, 1, last), 1, "not-safe-to-stop");
    assert!(
        text.contains("no other node can lead 12 partitions, such as orders/0"),
        "{text}"
    );
    for node in 1..=3 {
        prints(&mut ask(&harness, 2, &format!("node resume {node}")));
    }
    let nodes = prints(&mut ask(&harness, 2, "node list"));
    assert_eq!(nodes.matches("active").count(), 3, "{nodes}");
    settings_apply_to_the_whole_cluster(&harness).await;
}

async fn settings_apply_to_the_whole_cluster(harness: &Harness) {
    let get = "settings get moves-in-flight";
    assert_eq!(prints(&mut ask(harness, 1, get)), "256\n");
    prints(&mut ask(harness, 1, "settings set moves-in-flight 32"));
    until("every node has the setting", async || {
        let value = prints(&mut ask(harness, 3, get));
        anyhow::ensure!(value == "32\n", value);
        Ok(())
    })
    .await;
    let text = prints(&mut ask(harness, 2, "settings unset moves-in-flight"));
    assert!(text.contains("its default: 256"), "{text}");
    let text = prints(&mut ask(harness, 2, "settings list"));
    assert!(
        text.contains("moves-in-flight") && text.contains("VALID VALUES"),
        "{text}"
    );
    let wrong = "settings set moves-in-flight many";
    fails(&mut ask(harness, 2, wrong), 1, "invalid-setting");
    fails(&mut ask(harness, 2, "settings get moves"), 2, "unknown-setting");
}
