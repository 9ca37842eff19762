//! Commands over TCP.

use std::process::Command;

use rivven_cluster::ClusterConfig;

use crate::{
    streams::Shell,
    support::{fails, logged, prints},
};

fn over_tcp(mut command: Command) -> Command {
    command.env("RIVVEN_CARRIER", "tcp");
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_records_and_groups_work_with_their_permissions_while_a_node_is_killed() {
    let harness = Shell::prepare(3);
    let enable = |config: &mut ClusterConfig| {
        config.tcp_clients = Some(true);
        Ok(())
    };
    (1..=3).for_each(|node| harness.configure(node, enable).unwrap());
    let mut shell = Shell::start_prepared(harness).await;
    prints(&mut shell.admin("topic create paid --partitions 3"));
    let app = |shell: &Shell, words: &str, input: &[u8]| {
        prints(&mut over_tcp(shell.client(
            "app",
            &format!("{words} --timeout 30s"),
            input,
        )))
    };
    app(&shell, "kv put greeting hello", b"");
    (0..3).for_each(|partition| drop(app(&shell, &format!("produce paid -p {partition}"), b"pizza\n")));
    fails(
        &mut over_tcp(shell.client("eyes", "produce orders", b"soup\n")),
        1,
        "topic-not-granted",
    );
    logged(shell.0.node(1).unwrap(), "carrier=tcp").await;

    shell.0.node_mut(3).unwrap().kill().unwrap();
    assert_eq!(app(&shell, "kv get greeting", b""), "hello");
    assert_eq!(
        app(&shell, "consume paid --group billing --exit", b""),
        "pizza\n".repeat(3)
    );
}
