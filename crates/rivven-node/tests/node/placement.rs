//! Moves of records between nodes, as an operator makes and sees them.

use anyhow::{Context as _, ensure};
use rivven_cluster::ClusterConfig;
use serde_json::Value;

use crate::{
    streams::Shell,
    support::{LIMIT, fails, prints, said, snapshot, until},
};

/// Waits until a command prints `text`, and returns its output.
async fn shows(shell: &Shell, words: &str, text: &str) -> String {
    until(text, async || {
        let (output, _) = said(shell.admin(words).output()?);
        ensure!(output.contains(text), output);
        Ok(output)
    })
    .await
}

fn json(shell: &Shell, words: &str) -> anyhow::Result<Value> {
    Ok(serde_json::from_slice(
        &shell.admin(&format!("{words} -o json")).output()?.stdout,
    )?)
}

fn mistakes_are_named(shell: &Shell) {
    let mistakes = [
        "rate 1.5MiB",
        "move logs --from 1 --to 2",
        "move lugs/0 --from 1 --to 2",
        "move logs/9 --from 1 --to 2",
    ];
    let errors = mistakes.map(|words| {
        let (error, exit) = said(shell.admin(&format!("rebalance {words}")).output().unwrap());
        assert_ne!(exit, Some(0), "{words}: {error}");
        error
    });
    snapshot("rebalance-mistakes", &errors.concat());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_moves_throttles_and_cancels_and_the_status_offers_relief_for_a_full_node() {
    let limit = |mib| {
        move |config: &mut ClusterConfig| {
            config.records.enabled = Some(true);
            config.records.max_size_mib = Some(mib);
            Ok(())
        }
    };
    let harness = Shell::prepare(1);
    harness.configure(1, limit(4)).unwrap();
    let mut shell = Shell::start_prepared(harness).await;
    prints(&mut shell.admin("topic create logs --partitions 4 --replication-factor 1"));
    // Several batches, so that a partition is not copied in one piece.
    let record = format!("{}\n", "x".repeat(320_000));
    for partition in (0..4).cycle().take(12) {
        shell.app(&format!("produce logs -p {partition}"), record.as_bytes());
    }
    shell.0.add(2).unwrap();
    shell.0.configure(2, limit(100)).unwrap();
    shell.0.node_mut(2).unwrap().start().unwrap();
    shell.0.wait_ready(&[2], LIMIT).await.unwrap();

    fails(&mut shell.admin("rebalance rate 5"), 1, "invalid-setting");
    fails(
        &mut shell.admin("rebalance move logs/0 --from 2 --to 1"),
        1,
        "invalid-move",
    );
    mistakes_are_named(&shell);
    shows(&shell, "rebalance rate 1kB", "is 1kB").await;
    shows(
        &shell,
        "rebalance move logs/0 --from 1 --to 2 --plan",
        "KiB at up to 1000 B/s, in 16 min",
    )
    .await;
    let moved = json(&shell, "rebalance move logs/0 --from 1 --to 2").unwrap();
    until("a part is copied", async || {
        let status = json(&shell, "rebalance status")?;
        let left = status["nodes"][1]["bytes_left"].as_u64().context("no bytes")?;
        ensure!(
            (600_000..700_000).contains(&left) && status["nodes"][1]["seconds_left"].is_u64(),
            status
        );
        Ok(())
    })
    .await;
    shows(&shell, "status", "TIME LEFT").await;
    shows(
        &shell,
        "rebalance plan",
        &format!("rebalance {} is under way", moved["id"]),
    )
    .await;
    assert_eq!(
        json(&shell, "rebalance status").unwrap()["waits_for"][0]["node"],
        2
    );
    prints(&mut shell.admin(&format!("rebalance cancel {}", moved["id"])));
    shows(&shell, "rebalance status", "no rebalance").await;

    shows(&shell, "status", "rivven-node rebalance start").await;
    prints(&mut shell.admin("rebalance start"));
    shows(&shell, "status", "rivven-node rebalance status").await;
    prints(&mut shell.admin("rebalance rate auto"));
    shows(&shell, "rebalance status", "no rebalance").await;
    shows(&shell, "rebalance plan", "1.8 MiB -> 1.8 MiB").await;
    assert_eq!(shell.app("consume logs -e", b"").lines().count(), 12);
    shell.0.kill_all().unwrap();
}
