//! The commands of `docs/operating/records.md`, on a program that stores records.

use std::{fs, path::Path, process::Command};

use anyhow::Context as _;
use cluster_rig::Rig;
use rivven_admin::{AdminOptions, AdminService, AdminToken};
use rivven_cluster::{Cluster, NodeId, TopicSpec};
use rivven_log::{Log, LogClient, LogOptions, PartitionLog, SegmentStore, SetAside};
use tokio::{net::TcpListener, task::block_in_place};

use crate::support::{LIMIT, fails, prints, program, until};

/// Boots `node` with the store `NAME-NODE`.
async fn boot(rig: &mut Rig, node: NodeId, name: &str) {
    let store = SegmentStore::open(rig.path().join(format!("{name}-{node}"))).unwrap();
    let log = Log::open(store, LogOptions::default()).unwrap();
    rig.boot_with(node, log).await;
}

async fn boot_both(rig: &mut Rig, name: &str) {
    boot(rig, 1, name).await;
    boot(rig, 2, name).await;
    rig.wait_ready().await;
}

async fn orders(node: &Cluster) -> PartitionLog {
    LogClient::from(node)
        .with_timeout(LIMIT)
        .partition("orders", 0)
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_accepts_a_loss_replays_what_returns_and_salvages_a_store() {
    let mut rig = Rig::new(2);
    rig.configure(|config| config.raft.election_timeout_min_ms = Some(400));
    let dir = rig.path().to_owned();
    let command = |words: &str| {
        let mut command = program(words.split(' '));
        command.current_dir(&dir);
        command
    };
    boot_both(&mut rig, "records").await;
    let spec = TopicSpec::new(1).setting("min-in-sync-replicas", "2");
    let first = rig.node(1);
    first.partitions().create_topic("orders", spec).await.unwrap();
    orders(first).await.append_all(["a", "b", "c"]).await.unwrap();
    rig.stop_all().await;

    boot_both(&mut rig, "unmounted").await;
    let first = rig.node(1).clone();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let admin = format!("--admin {} --admin-token token", listener.local_addr().unwrap());
    let token = AdminToken::load_or_create(&dir.join("token"), AdminToken::from_random([7; _])).unwrap();
    let options = AdminOptions {
        token,
        host_names: Vec::new(),
        metrics: None,
    };
    let serving = AdminService::new(first.clone(), options).serve(listener, std::future::pending());
    let server = first.tasks().spawn(serving);
    until("both have told their positions", async || {
        let positions = first.partitions().positions("orders", 0).await?;
        let is_active = |node: &rivven_cluster::topics::Node| node.status.as_str() == "active";
        (positions.len() == 2 && first.partitions().assignments().nodes().all(is_active))
            .then_some(())
            .context("not yet")
    })
    .await;
    block_in_place(|| {
        let elect = format!("topic elect orders --reason gone {admin}");
        fails(&mut command(&elect), 1, "no-replica-to-elect");
        let said = prints(&mut command(&format!("{elect} --accept-loss")));
        assert!(
            said.contains("leads orders/0 (node 1 ends at offset 0 of epoch 0, node 2")
                && said.contains("the new leader of orders/0 has no record (such partitions: 1)"),
            "{said}"
        );
    });
    assert_eq!(orders(&first).await.append("new").await.unwrap(), 0);

    rig.stop(2).await;
    boot(&mut rig, 2, "records").await;
    let listed = async || SetAside::list(&dir.join("records-2"))?.pop().context("no file");
    let file = until("the records are set aside", listed).await;
    let server_addr = first.local_addr();
    let path = file.path().display();
    let replay =
        format!("store replay {path} --server {server_addr} --tls-dir certs/client-app --timeout 60s");
    let said = block_in_place(|| prints(&mut command(&replay)));
    assert!(
        said.starts_with("appended the 3 records that had offsets 0 to 2 of orders/0"),
        "{said}"
    );
    assert_eq!(orders(&first).await.follow(3).next().await.unwrap().value, "c");

    copy_replica(
        &first,
        &replay.replace(&path.to_string(), "records-1/0-0"),
        command,
    )
    .await;

    block_in_place(|| fails(&mut command("store check records-2"), 1, "store-unusable"));
    server.abort();
    rig.stop_all().await;
    salvage(&dir, command);
}

fn salvage(dir: &Path, command: impl Fn(&str) -> Command) {
    fs::remove_file(dir.join("records-1/0-0/state")).unwrap();
    fails(&mut command("store check records-1"), 1, "store-damaged");
    assert!(prints(&mut command("store salvage records-1 0-0")).starts_with("0-0  offsets 0 to 2\n"));
    assert!(prints(&mut command("store check records-1")).ends_with("no replica is damaged\n"));
}

/// Appends the three records in the directory of a replica to another topic.
async fn copy_replica(first: &Cluster, replay: &str, command: impl Fn(&str) -> Command) {
    first
        .partitions()
        .create_topic("copy", TopicSpec::new(1))
        .await
        .unwrap();
    block_in_place(|| {
        fails(&mut command(replay), 2, "wrong-usage");
        fails(
            &mut command(&format!("{replay} --topic orders")),
            1,
            "store-unusable",
        );
        for _ in 0..2 {
            assert!(
                prints(&mut command(&format!("{replay} --topic copy"))).starts_with("appended the 3 records")
            );
        }
    });
    let copy = LogClient::from(first).partition("copy", 0).await.unwrap();
    assert_eq!(copy.offsets().await.unwrap(), 0..3);
}
