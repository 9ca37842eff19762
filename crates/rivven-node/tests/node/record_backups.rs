//! `rivven-node backup` with records alone, and scheduled backups of records.

#[expect(dead_code, reason = "its `main`")]
#[path = "../../../../tests/examples/sales.rs"]
mod sales;

use std::{
    fs::{self, File},
    path::PathBuf,
    process::Command,
    time::Duration,
};

use anyhow::ensure;
use rivven_admin::{AdminOptions, AdminService, AdminToken};
use rivven_cluster::{Cluster, ClusterConfig, monitoring::unix_ms};
use rivven_log::LogClient;
use rivven_node::harness::Harness;
use rivven_state::prelude::*;
use serde_json::Value;

use self::sales::{Query, Reply, Sales, Total};
use crate::{
    streams::Shell,
    support::{LIMIT, connect, fails, prints, said, snapshot, until},
};

/// Cluster with the operator `ann`.
pub(crate) struct Site(pub(crate) Shell);

impl Site {
    pub(crate) async fn start(harness: Harness) -> Self {
        let site = Self(Shell::start_prepared(harness).await);
        prints(&mut site.0.command("cert issue --ca tls --operator ann"));
        site
    }

    pub(crate) fn command(&self, words: &str) -> Command {
        let mut command = self.0.command(words);
        command
            .env("RIVVEN_SERVER", self.0.server())
            .env("RIVVEN_TLS_DIR", "tls/operator-ann");
        command
    }

    #[track_caller]
    pub(crate) fn run(&self, words: &str) -> String {
        prints(&mut self.command(words))
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.0.dir().join(name)
    }

    /// Appends records with keys and a header.
    pub(crate) fn produce(&self, topic: &str, numbers: std::ops::Range<u32>) {
        let lines: Vec<_> = numbers.map(|number| format!("key{number}:{number}\n")).collect();
        self.0.app(
            &format!("produce {topic} -K : --header shop=north"),
            lines.concat().as_bytes(),
        );
    }

    /// All that `consume` shows of the records, in the order of partitions and offsets.
    #[track_caller]
    pub(crate) fn read(&self, words: &str) -> Vec<Value> {
        let lines = self.run(&format!("consume {words} --exit -o json"));
        let mut records: Vec<Value> = lines
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect();
        for record in &mut records {
            record
                .as_object_mut()
                .unwrap()
                .retain(|field, _| field != "topic" && field != "epoch");
        }
        records.sort_by_key(|record| {
            (
                record["partition"].as_u64().unwrap(),
                record["offset"].as_u64().unwrap(),
            )
        });
        records
    }

    pub(crate) async fn await_status(&self, is_expected: impl Fn(&str) -> bool) {
        until("the status is as expected", async || {
            let (text, _) = said(self.command("status").output()?);
            ensure!(is_expected(&text), text);
            Ok(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_topic_has_the_offsets_times_and_groups_of_the_saved_one() {
    let site = Site::start(Shell::prepare(1)).await;
    site.produce("orders", 0..40);
    site.read("orders --group billing");
    site.run("topic trim orders --partition 0 --before 5");
    site.run("topic trim orders --partition 1 --before latest");
    let early = site.read("orders");
    site.run("backup save saved --only records");
    let between_ms = unix_ms();
    site.produce("orders", 40..50);
    assert!(
        site.run("backup save saved orders")
            .contains("saved 1 topic (copied records: 10,")
    );
    site.run("backup verify saved");
    assert!(site.run("backup list saved").contains("backup 2: "));
    fails(&mut site.command("backup list ."), 1, "backup-not-found");
    let (plan, _) = said(
        site.command("backup restore saved --as copy --plan")
            .output()
            .unwrap(),
    );
    assert!(plan.contains("older than 7d would expire"), "{plan}");

    fails(&mut site.command("backup restore saved"), 1, "topic-exists");
    site.run("backup restore saved --as copy --groups");
    assert_eq!(site.read("copy"), site.read("orders"));
    assert_eq!(site.read("copy --group billing").len(), 10);
    let settings = site.run("topic list copy");
    assert!(
        settings.contains("7d") && !settings.contains("restoring"),
        "{settings}"
    );

    site.run(&format!("backup restore saved --as early --until @{between_ms}"));
    assert_eq!(site.read("early"), early);
    // Also the partition without records continues at its offset.
    site.produce("early", 40..50);
    let offsets = |topic| Vec::from_iter(site.read(topic).iter().map(|record| record["offset"].clone()));
    assert_eq!(offsets("early"), offsets("orders"));
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_is_named_and_accepted_losses_stay_visible() {
    let site = Site::start(Shell::prepare(1)).await;
    site.0.app("produce orders -p 0", b"kept\n");
    site.0.app("produce orders -p 0", b"lost\n");
    site.run("backup save saved --only records");
    let file = fs::read_dir(site.path("saved/batches"))
        .unwrap()
        .next()
        .unwrap()
        .unwrap()
        .path();
    let bytes = fs::read(&file).unwrap();
    fs::write(&file, &bytes[..bytes.len() - 1]).unwrap();
    for words in [
        "backup verify saved",
        "backup restore saved --as copy --any-signer",
    ] {
        let error = fails(&mut site.command(words), 1, "backup-damaged");
        assert!(error.contains("offsets 1 to 1 of orders/0"), "{error}");
    }
    assert!(!site.run("topic list").contains("copy"));

    site.run("backup restore saved --as copy --accept-loss --any-signer");
    site.0.app("produce copy -p 0", b"later\n");
    let (saved, exit) = said(site.command("backup save second copy").output().unwrap());
    assert!(
        exit == Some(0) && saved.contains("had lost 1 of these"),
        "{saved}"
    );
    site.run("backup restore second --as again");
    assert_eq!(site.run("consume again -p 0 --count 1"), "kept\n");
    fails(
        &mut site.command("consume again -p 0 --from 1 --exit"),
        1,
        "replica-unreadable",
    );
    assert_eq!(site.run("consume again -p 0 --from 2 --exit"), "later\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_with_records_that_the_cluster_has_lost_is_kept() {
    let mut site = Site::start(Shell::prepare(1)).await;
    site.produce("orders", 0..10);
    let lost = site.read("orders");
    site.run("backup save saved --only records --keep 1");
    let node = site.0.0.node_mut(1).unwrap();
    node.terminate(LIMIT).await.unwrap();
    let config = ClusterConfig::from_yaml_file(&node.spec().config).unwrap();
    fs::remove_dir_all(config.effective().records.dir.unwrap()).unwrap();
    node.start().unwrap();
    until("the loss is accepted", async || {
        site.command("topic elect orders --accept-loss --reason lost")
            .output()?;
        let (text, exit) = said(site.command("consume orders --exit --timeout 2s").output()?);
        ensure!(exit == Some(0), text);
        Ok(())
    })
    .await;
    site.run("backup save saved --only records --keep 1");
    let error = fails(&mut site.command("backup restore saved"), 1, "backup-not-found");
    snapshot("records-restore-of-lost-records", &error);
    site.produce("orders", 10..40);
    assert!(
        site.run("backup save saved --only records --keep 1")
            .contains("copied records: 30,")
    );
    site.run("backup restore saved --backup 1 --as lost");
    assert_eq!(site.read("lost"), lost);
}

#[tokio::test(flavor = "multi_thread")]
async fn records_from_before_and_after_an_old_disk_are_not_joined() {
    let mut site = Site::start(Shell::prepare(1)).await;
    let old = site.path("old");
    let config = &site.0.0.node(1).unwrap().spec().config;
    let data = ClusterConfig::from_yaml_file(config)
        .unwrap()
        .effective()
        .records
        .dir
        .unwrap();
    let error = fails(
        site.command("backup save --only records").arg(&data),
        1,
        "archive-unusable",
    );
    snapshot("records-save-into-node", &error);
    let data = data.parent().unwrap();
    for is_set_back in [false, true] {
        let node = site.0.0.node_mut(1).unwrap();
        node.terminate(LIMIT).await.unwrap();
        if is_set_back {
            fs::remove_dir_all(data).unwrap();
            fs::rename(&old, data).unwrap();
        } else {
            prints(Command::new("cp").arg("-a").arg(data).arg(&old));
        }
        node.start().unwrap();
        site.0.0.wait_ready(&[1], LIMIT).await.unwrap();
        site.0
            .app("produce orders -p 0", format!("{is_set_back}\n").as_bytes());
        site.run("backup save saved --only records");
    }
    site.run("backup restore saved --as copy");
    assert_eq!(site.run("consume copy --exit"), "true\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_stream_serves_no_client_and_is_continued_under_new_leaders() {
    let mut site = Site::start(Shell::prepare(3)).await;
    site.run("topic create large --partitions 3 --set min-in-sync-replicas=2");
    let lines: Vec<_> = (0..600)
        .map(|number| format!("{number}:{number:10000}\n"))
        .collect();
    site.0.app("produce large -K :", lines.concat().as_bytes());
    site.run("topic trim large --before -150");
    let expected = site.read("large");
    let whole = site.command("backup save - large").output().unwrap().stdout;
    let restore = |site: &Site, bytes: &[u8]| {
        fs::write(site.path("stream"), bytes).unwrap();
        let mut command = site.command("backup restore - --as copy --timeout 30s");
        command.stdin(File::open(site.path("stream")).unwrap());
        command
    };
    fails(
        &mut restore(&site, &whole[..whole.len() - 100]),
        1,
        "backup-damaged",
    );
    for words in ["consume copy --exit --timeout 2s", "produce copy --timeout 2s"] {
        let (text, exit) = said(site.0.client("app", words, b"early\n").output().unwrap());
        assert!(
            exit == Some(1) && text.contains("until its restore is finished"),
            "{text}"
        );
    }
    site.await_status(|text| text.contains("topic-restoring")).await;
    site.0.0.node_mut(3).unwrap().kill().unwrap();
    prints(&mut restore(&site, &whole));
    assert!(site.read("copy") == expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn scheduled_backups_bring_back_keys_records_and_positions_after_all_disks_are_lost() {
    let harness = Shell::prepare(3);
    let backups = harness.dir().join("backups");
    fs::create_dir(&backups).unwrap();
    let mut site = Site::start(harness).await;
    site.run("topic create paid --partitions 3 --set min-in-sync-replicas=2");
    site.produce("orders", 0..10);
    site.produce("paid", 0..30);
    site.read("paid --group billing");
    site.run("topic trim paid --before -5");
    site.produce("paid", 30..37);
    site.run("kv put greeting hello");
    let expected = [site.read("orders"), site.read("paid")];
    let client = connect(&site.0.0, "reader").await;
    let log = LogClient::from(&client).partition("paid", 0).await.unwrap();
    let position = log
        .follow(log.offsets().await.unwrap().start)
        .next()
        .await
        .unwrap()
        .position_after();
    client.shutdown().await;
    site.await_status(|text| text.contains("no backup of topic"))
        .await;

    let schedule = |config: &mut ClusterConfig| {
        config.backup.dir = Some(backups.clone());
        Ok(())
    };
    site.0.0.configure(2, schedule).unwrap();
    let node = site.0.0.node_mut(2).unwrap();
    node.terminate(LIMIT).await.unwrap();
    node.start().unwrap();
    site.await_status(|text| text.contains("last backup") && !text.contains("no backup"))
        .await;

    site.0.0.kill_all().unwrap();
    (1..=3).for_each(|node| site.0.0.wipe(node).unwrap());
    let saved = |suffix: &str| {
        let mut paths = fs::read_dir(&backups)
            .unwrap()
            .map(|entry| entry.unwrap().path().display().to_string());
        paths.find(|path| path.ends_with(suffix)).unwrap()
    };
    let keys = saved(".backup");
    let records = saved("-records");
    fs::rename(site.path("tls"), site.path("old-tls")).unwrap();
    site.run("cert init --nodes 1,2,3 --out tls");
    site.run("cert issue --ca tls --operator ann");
    let config = site.0.0.node(1).unwrap().spec().config.display().to_string();
    let restore = format!("backup restore {keys} --config {config}");
    fails(&mut site.command(&restore), 2, "backup-authority-unusable");
    site.run(&format!("{restore} --ca old-tls"));
    site.0.0.start_all().unwrap();
    site.0.0.wait_ready(&[1, 2, 3], LIMIT).await.unwrap();
    let restore = format!("backup restore {records} --timeout 30s");
    fails(&mut site.command(&restore), 1, "backup-not-authentic");
    site.run(&format!("{restore} --ca old-tls"));

    assert_eq!([site.read("orders"), site.read("paid")], expected);
    // The lease of the lost cluster's coordinator must end first.
    until("the groups have a coordinator", async || {
        let (text, exit) = said(site.command("consume orders --group probe --exit").output()?);
        ensure!(exit == Some(0), text);
        Ok(())
    })
    .await;
    assert_eq!(site.read("paid --group billing").len(), 7);
    assert_eq!(site.run("kv get greeting"), "hello");
    let client = connect(&site.0.0, "reader").await;
    let log = LogClient::from(&client).partition("paid", 0).await.unwrap();
    let next = log.read_after(position, 0, Duration::ZERO).await.unwrap();
    assert_eq!(next.records[0].offset, position.offset);
    client.shutdown().await;
}

/// Starts the example `sales` as node 1, with the admin API for remote operators.
async fn start_sales(site: &Site) -> (Cluster, AdminService) {
    let config = ClusterConfig::from_yaml_file(&site.0.0.node(1).unwrap().spec().config).unwrap();
    let node = sales::start(config).await.unwrap();
    let options = AdminOptions {
        token: AdminToken::from_random([7; 32]),
        host_names: Vec::new(),
        metrics: None,
    };
    let admin = AdminService::new(node.clone(), options).with_remote_operators();
    node.wait_ready(LIMIT).await.unwrap();
    (node, admin)
}

/// Consumes `orders` until the state has `count` sales. Returns its total before and after.
async fn count_sales(site: &Site, count: u64) -> [Reply; 2] {
    let client = connect(&site.0.0, "counter").await;
    let state = client.state::<Sales>("sales").unwrap();
    let query = Query::Total { shop: "north".into() };
    let before = state.query(Linearizable, query.clone()).await.unwrap();
    let mut watch = state.watch(query);
    let counted = watch.until(|reply| matches!(reply, Reply::Total(total) if total.sales >= count));
    let after = tokio::select! {
        counted = tokio::time::timeout(LIMIT, counted) => counted.unwrap().unwrap().answer,
        never = sales::work(&client, "totals", "orders") => match never {},
    };
    client.shutdown().await;
    [before, after]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_with_records_that_does_not_schedule_them_fails_its_backups() {
    let mut site = Site::start(Shell::prepare(1)).await;
    site.0.0.node_mut(1).unwrap().terminate(LIMIT).await.unwrap();
    fs::create_dir(site.path("saved")).unwrap();
    let schedule = |config: &mut ClusterConfig| {
        config.backup.dir = Some(site.path("saved"));
        Ok(())
    };
    site.0.0.configure(1, schedule).unwrap();
    let (node, _admin) = start_sales(&site).await;
    site.await_status(|text| text.contains("backup-failed") && text.contains("lacks the records"))
        .await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_state_counts_each_restored_record_once() {
    let mut site = Site::start(Shell::prepare(1)).await;
    site.0.0.node_mut(1).unwrap().terminate(LIMIT).await.unwrap();
    let running = start_sales(&site).await;
    site.0.app("produce orders -K :", b"north:1\nnorth:10\n");
    count_sales(&site, 2).await;
    site.run("backup save cluster.backup --only keys");
    site.0.app("produce orders -K :", b"north:100\n");
    site.run("backup save saved --only records");
    running.0.shutdown().await;
    drop(running);

    site.0.0.wipe(1).unwrap();
    fs::rename(site.path("tls"), site.path("old-tls")).unwrap();
    site.run("cert init --nodes 1 --out tls");
    site.run("cert issue --ca tls --operator ann");
    let config = site.0.0.node(1).unwrap().spec().config.display().to_string();
    site.run(&format!(
        "backup restore cluster.backup --ca old-tls --config {config}"
    ));
    let (node, _admin) = start_sales(&site).await;
    site.run("backup restore saved --ca old-tls --timeout 30s");

    let total = |sales, cents| Reply::Total(Total { sales, cents });
    assert_eq!(count_sales(&site, 3).await, [total(2, 11), total(3, 111)]);
    node.shutdown().await;
}
