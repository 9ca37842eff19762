//! Commands over TCP.

mod forwarded_port;

use std::process::Command;

use rivven_cluster::ClusterConfig;
use rivven_node::harness::Harness;

use crate::{
    streams::Shell,
    support::{fails, logged, prints},
};

fn prepare(nodes: u64) -> Harness {
    let harness = Shell::prepare(nodes);
    let enable = |config: &mut ClusterConfig| {
        config.tcp_clients = Some(true);
        Ok(())
    };
    (1..=nodes).for_each(|node| harness.configure(node, enable).unwrap());
    harness
}

fn over_tcp(mut command: Command) -> Command {
    command.env("RIVVEN_CARRIER", "tcp");
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_records_and_groups_work_with_their_permissions_while_a_node_is_killed() {
    let mut shell = Shell::start_prepared(prepare(3)).await;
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

#[tokio::test(flavor = "multi_thread")]
async fn only_a_command_over_quic_is_advised_to_use_tcp() {
    let mut shell = Shell::start_prepared(prepare(1)).await;
    shell.0.node_mut(1).unwrap().kill().unwrap();
    let get = || shell.client("app", "kv get greeting --timeout 1s", b"");
    let advises_tcp = |mut command| fails(&mut command, 1, "no-node-answered").contains("--carrier tcp");
    let mut over_quic = get();
    over_quic.env("RIVVEN_CARRIER", "quic");
    assert!(advises_tcp(over_quic));
    assert!(!advises_tcp(get()));
    assert!(!advises_tcp(over_tcp(get())));
}

/// Reaches the limit "of these, over TCP".
#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn clients_beyond_their_share_of_the_open_files_are_refused_and_others_go_on() {
    use rivven_cluster::{Carrier, Client, ClientConfig};

    use crate::support::set_ulimit;

    let mut harness = prepare(1);
    set_ulimit(&mut harness, "-n 1024").await;
    let shell = Shell::start_prepared(harness).await;
    let mut config = ClientConfig::new(
        shell.0.dir().join("tls/client-eyes"),
        [shell.server().parse().unwrap()],
    );
    config.carrier = Carrier::Tcp;
    let mut clients = Vec::new();
    let refusal = loop {
        match Client::connect(config.clone()).await {
            Ok(client) => clients.push(client),
            Err(error) => break error,
        }
        assert!(clients.len() <= 24);
    };
    assert_eq!(refusal.code(), "too-many-clients", "{refusal}");
    assert!(refusal.to_string().contains("open files"), "{refusal}");
    assert!(clients.len() >= 20);
    prints(&mut over_tcp(shell.client("app", "kv put greeting hello", b"")));
    for client in clients {
        client.shutdown().await;
    }
}
