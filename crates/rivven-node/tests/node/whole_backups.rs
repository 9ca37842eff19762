//! `rivven-node backup`, and the copy off the site.

use std::{
    fs::{self, File},
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
    process::Command,
    time::Duration,
};

use anyhow::ensure;
use rivven_admin::internal::ops;
use rivven_cluster::{ClusterConfig, lifecycle::BackupVolume, monitoring::unix_ms};
use rivven_node::harness::Harness;

use crate::{
    record_backups::Site,
    streams::Shell,
    support::{LIMIT, fails, logged, prints, said, snapshot, until},
};

impl Site {
    fn with_input(&self, words: &str, input: &str) -> Command {
        fs::write(self.path("input"), input).unwrap();
        let mut command = self.command(words);
        command.stdin(File::open(self.path("input")).unwrap());
        command
    }

    /// Restarts node 1 with scheduled backups of keys and records into the directory `name`.
    async fn restart_with_schedule(&mut self, name: &str) {
        let dir = self.path(name);
        let schedule = |config: &mut ClusterConfig| {
            config.backup.dir = Some(dir.clone());
            Ok(())
        };
        self.0.0.configure(1, schedule).unwrap();
        self.0.0.node_mut(1).unwrap().terminate(LIMIT).await.unwrap();
        self.start_nodes(&[1]).await;
    }

    fn restore_command(&self, path: &str) -> String {
        let config = self.0.0.node(1).unwrap().spec().config.display();
        format!("backup restore {path} --config {config}")
    }

    /// Directory in which node 1 keeps what it has yet to load.
    fn load_dir(&self) -> PathBuf {
        self.0.0.node(1).unwrap().spec().data_dir.join("loading")
    }

    async fn await_load(&self) {
        until("the records are loaded", async || {
            ensure!(
                !self.load_dir().exists(),
                said(self.command("status").output()?).0
            );
            Ok(())
        })
        .await;
        self.await_status(|text| !text.contains("records-loading") && !text.contains("records-not-loaded"))
            .await;
    }

    /// Restores the directory `saved` into node 1, after its disk was lost.
    fn restore(&mut self) -> String {
        self.restore_with("")
    }

    fn restore_with(&mut self, options: &str) -> String {
        self.0.0.wipe(1).unwrap();
        self.run(&format!("{}{options}", self.restore_command("saved")))
    }

    async fn start_nodes(&mut self, nodes: &[u64]) {
        for node in nodes {
            self.0.0.node_mut(*node).unwrap().start().unwrap();
        }
        self.0.0.wait_ready(nodes, LIMIT).await.unwrap();
    }

    /// The one file in `dir` whose name ends with `suffix`.
    #[track_caller]
    fn only_file(&self, dir: &str, suffix: &str) -> PathBuf {
        let mut names = rivven_cluster::disk::names(&self.path(dir)).unwrap();
        names.retain(|name| name.ends_with(suffix));
        assert_eq!(names.len(), 1, "{names:?}");
        self.path(dir).join(&names[0])
    }

    fn fencing_token(&self) -> u64 {
        let token = self.run("lock door -- printenv RIVVEN_FENCING_TOKEN");
        token.trim().parse().unwrap()
    }
}

/// Provokes and resolves `records-loading`.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_keeps_the_certificates_raises_the_tokens_and_refuses_old_disks() {
    let mut site = Site::start(Shell::prepare(3)).await;
    site.produce("orders", 0..20);
    site.run("topic create wide --partitions 2 --replication-factor 3");
    site.produce("wide", 0..5);
    site.run("kv put greeting hello");
    let expected = ["orders", "wide"].map(|topic| site.read(topic));
    site.run("backup save saved --keep 2");
    site.run("backup verify saved --ca tls");
    site.run("kv put greeting later");
    let token = site.fencing_token();

    site.0.0.kill_all().unwrap();
    let told = site.restore();
    assert!(told.contains("revo"), "{told}");
    site.0.0.wipe(2).unwrap();
    site.start_nodes(&[1, 2]).await;
    let old = site.0.0.node_mut(3).unwrap();
    old.start().unwrap();
    logged(old, "founding").await;
    let members = site.run("member list");
    let has_old = members.lines().any(|row| row.trim_start().starts_with("3 "));
    assert!(!has_old, "{members}");
    site.0.0.node_mut(3).unwrap().kill().unwrap();
    site.await_status(|text| text.contains("records-loading") && text.contains("to join: 3"))
        .await;
    let early = site.with_input("produce wide --timeout 1s", "early\n").output();
    assert!(!early.unwrap().status.success());
    site.0.0.node_mut(1).unwrap().kill().unwrap();
    site.0.0.wipe(3).unwrap();
    site.start_nodes(&[1, 3]).await;

    site.await_load().await;
    assert_eq!(["orders", "wide"].map(|topic| site.read(topic)), expected);
    // Scripts for release 0.1.5 have this second step.
    until("the second step finds nothing to do", async || {
        let (text, exit) = said(site.command("backup restore saved --ca tls").output()?);
        ensure!(exit == Some(0) && text.contains("nothing was changed"), text);
        Ok(())
    })
    .await;
    assert_eq!(site.0.app("kv get greeting", b""), "hello");
    assert!(site.fencing_token() > token);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_node_takes_over_the_restore_of_a_piped_archive() {
    let mut site = Site::start(Shell::prepare(1)).await;
    site.produce("orders", 0..20);
    let expected = site.read("orders");
    site.run("backup save saved");
    let mut archive = tar::Builder::new(File::create(site.path("saved.tar")).unwrap());
    archive.append_dir_all("saved", site.path("saved")).unwrap();
    archive.finish().unwrap();
    let restore = |site: &Site| {
        let mut command = site.command(&site.restore_command("-"));
        command.stdin(File::open(site.path("saved.tar")).unwrap());
        command
    };
    fails(&mut restore(&site), 1, "data-dir-not-empty");

    site.0.0.kill_all().unwrap();
    site.0.0.wipe(1).unwrap();
    site.0.0.node_mut(1).unwrap().start().unwrap();
    let token = site.load_dir().with_file_name("admin.token");
    until("the node waits", async || {
        ensure!(token.exists());
        Ok(())
    })
    .await;
    let told = prints(&mut restore(&site));
    assert!(told.contains("has restarted"), "{told}");
    site.await_load().await;
    assert_eq!(site.read("orders"), expected);
}

/// Provokes and resolves `records-not-loaded`.
#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_that_runs_before_the_load_continues_at_the_saved_offsets() {
    let mut site = Site::start(Shell::prepare(1)).await;
    site.0.app("produce orders -p 0", b"read\n");
    site.run("backup save saved");
    // Only the records have the offset of the group, so the load must set it.
    let keys = site.only_file("saved", ".backup");
    site.run("consume orders --group billing --exit");
    site.0.app("produce orders -p 0", b"unread\n");
    site.run("backup save saved");

    site.0.0.kill_all().unwrap();
    site.restore_with(&format!(" --keys {}", keys.display()));
    let copy = site.load_dir().join("records");
    fs::rename(&copy, site.path("away")).unwrap();
    site.start_nodes(&[1]).await;
    site.await_status(|text| text.contains("records-not-loaded"))
        .await;
    let mut consumer =
        tokio::process::Command::from(site.command("consume orders --group billing --timeout 1h"));
    let output = File::create(site.path("consumed")).unwrap();
    let _consumer = consumer.stdout(output).kill_on_drop(true).spawn().unwrap();
    until("the consumer has joined", async || {
        let (text, _) = said(site.command("group describe billing").output()?);
        ensure!(text.contains("1 member"), text);
        Ok(())
    })
    .await;

    fs::rename(site.path("away"), copy).unwrap();
    site.await_load().await;
    let consumed = until("the consumer has read", async || {
        let consumed = fs::read_to_string(site.path("consumed"))?;
        ensure!(consumed.contains("unread\n"), consumed);
        Ok(consumed)
    })
    .await;
    assert_eq!(consumed, "unread\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mistake_that_was_backed_up_leads_to_the_backup_before() {
    let site = Site::start(Shell::prepare(1)).await;
    site.produce("orders", 0..20);
    site.run("kv put shop/open yes");
    site.run("kv put other kept");
    site.run("backup save saved --keep 3");
    site.run("topic trim orders --before latest");
    site.run("kv delete shop/open");
    site.run("backup save saved --keep 3");

    let (text, exit) = said(
        site.command("backup restore saved orders --as copy")
            .output()
            .unwrap(),
    );
    assert!(exit == Some(1) && text.contains("--backup 1"), "{text}");
    site.run("backup restore saved orders --as copy --backup 1");
    assert_eq!(site.read("copy").len(), 20);

    let (text, exit) = said(site.command("kv export shop/ --backup saved").output().unwrap());
    assert_eq!(exit, Some(1), "{text}");
    let earlier = text
        .split([' ', '`', '\n'])
        .rfind(|word| word.ends_with(".backup"))
        .unwrap();
    let export = site.run(&format!("kv export shop/ --backup {earlier}"));
    let (text, exit) = said(
        site.with_input("kv import - --expect 2", &export)
            .output()
            .unwrap(),
    );
    assert_eq!(exit, Some(2), "{text}");
    prints(&mut site.with_input("kv import - --expect 1", &export));
    assert_eq!(site.run("kv get shop/open"), "yes");

    let stream = site.command("backup save - copy").output().unwrap().stdout;
    fs::write(site.path("stream"), stream).unwrap();
    site.run("backup verify stream --ca tls");
    site.run("cert init --nodes 1 --out foreign");
    fails(
        &mut site.command("backup verify stream --ca foreign"),
        1,
        "backup-not-authentic",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_finds_what_would_stop_the_restore() {
    let site = Site::start(Shell::prepare(1)).await;
    site.produce("orders", 0..2);
    site.run("backup save saved");
    for (options, code) in [
        ("--replication-factor 3", "not-enough-nodes"),
        ("--set min-in-sync-replicas=2", "not-enough-nodes"),
    ] {
        let words = format!("backup restore saved orders --as copy --plan {options}");
        fails(&mut site.command(&words), 1, code);
    }
    site.run("backup restore saved orders --as copy --plan");
    assert!(!site.run("topic list").contains("copy"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_notices_that_a_restore_has_lost_its_records() {
    let mut site = Site::start(Shell::prepare(1)).await;
    site.produce("orders", 0..2);
    site.run("backup save saved");
    let import = "produce orders -p 0 --progress import.json";
    prints(&mut site.with_input(import, "one\ntwo\n"));
    site.0.0.kill_all().unwrap();
    site.restore();
    site.start_nodes(&[1]).await;
    site.run("backup restore saved --timeout 30s");
    let error = fails(
        &mut site.with_input(import, "one\ntwo\nthree\n"),
        1,
        "bad-progress-file",
    );
    snapshot("produce-after-restore", &error);
}

/// Prepares one node with scheduled backups, whose copy program is the shell script `script`.
fn with_copy_program(script: &str) -> Harness {
    let harness = Shell::prepare(1);
    let dir = harness.dir().join("backups");
    let program = harness.dir().join("copy");
    fs::create_dir(&dir).unwrap();
    fs::write(&program, format!("#!/bin/sh\n{script}\n")).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    let schedule = |config: &mut ClusterConfig| {
        config.backup.dir = Some(dir.clone());
        config.backup.copy_program = Some(program.clone());
        Ok(())
    };
    harness.configure(1, schedule).unwrap();
    harness
}

/// Provokes and resolves `backup-copy-failed`.
#[tokio::test(flavor = "multi_thread")]
async fn a_failed_copy_is_reported_with_the_words_of_its_program() {
    let harness = with_copy_program("cp -r \"$1\" \"$1/../remote/\"");
    fs::write(harness.dir().join("remote"), "").unwrap();
    let mut site = Site::start(harness).await;
    site.await_status(|text| text.contains("backup-copy-failed") && text.contains("cp:"))
        .await;
    let (checks, _) = said(site.command("doctor").output().unwrap());
    assert!(checks.contains("writes, locks and renames work"), "{checks}");

    fs::remove_file(site.path("remote")).unwrap();
    fs::create_dir(site.path("remote")).unwrap();
    site.0.0.node_mut(1).unwrap().terminate(LIMIT).await.unwrap();
    site.start_nodes(&[1]).await;
    logged(site.0.0.node(1).unwrap(), "backups copied").await;
    site.await_status(|text| !text.contains("backup-copy-failed"))
        .await;
    site.run("backup verify remote/backups --ca tls");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_on_empty_disks_deletes_no_backup_and_a_deleted_topic_ages_out() {
    let mut site = Site::start(Shell::prepare(1)).await;
    site.run("topic create scratch --partitions 1 --replication-factor 1");
    site.produce("scratch", 0..5);
    site.produce("orders", 0..20);
    site.run("backup save saved --keep 1");
    site.run("topic delete scratch");
    site.run("backup save saved --keep 1");
    site.run("backup save saved --keep 1");
    assert!(!site.run("backup list saved").contains("scratch"));

    site.0.0.kill_all().unwrap();
    site.0.0.wipe(1).unwrap();
    rivven_cluster::offline::order_founding(&site.0.0.node(1).unwrap().spec().data_dir).unwrap();
    site.start_nodes(&[1]).await;
    for _ in 0..3 {
        site.run("backup save saved --keep 1");
    }
    let listed = site.run("backup list saved");
    assert!(
        listed.contains("20 records, of which the cluster has lost"),
        "{listed}"
    );
    let (text, exit) = said(site.command("backup restore saved --backup 3").output().unwrap());
    assert!(exit == Some(0) && text.contains("restores no key"), "{text}");
    assert_eq!(site.read("orders").len(), 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_records_follow_the_founding_whose_keys_were_restored() {
    for has_topic in [true, false] {
        let mut site = Site::start(Shell::prepare(1)).await;
        site.produce("orders", 0..20);
        // The two foundings must not end at the same entry of their logs.
        for _ in 0..20 {
            site.run("kv put beat yes");
        }
        site.run("backup save saved");

        site.0.0.kill_all().unwrap();
        site.0.0.wipe(1).unwrap();
        rivven_cluster::offline::order_founding(&site.0.0.node(1).unwrap().spec().data_dir).unwrap();
        site.start_nodes(&[1]).await;
        if has_topic {
            until("the topic is created", async || {
                let create = "topic create orders --partitions 2 --replication-factor 1";
                ensure!(site.command(create).output()?.status.success());
                Ok(())
            })
            .await;
            site.produce("orders", 0..3);
        }
        site.run("backup save saved");

        site.0.0.kill_all().unwrap();
        let first = site.only_file("saved", ".other-history.backup");
        let told = site.restore_with(&format!(" --keys {}", first.display()));
        assert!(told.contains("-job-records, backup 1"), "{told}");
        site.start_nodes(&[1]).await;
        site.await_load().await;
        assert_eq!(site.read("orders").len(), 20);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_founding_that_has_trimmed_the_same_topic_deletes_no_backup_of_records() {
    let mut site = Site::start(Shell::prepare(1)).await;
    site.0.app("produce orders -p 0", b"only\ncopy\n");
    site.run("backup save saved --keep 1");

    site.0.0.kill_all().unwrap();
    site.0.0.wipe(1).unwrap();
    rivven_cluster::offline::order_founding(&site.0.0.node(1).unwrap().spec().data_dir).unwrap();
    site.start_nodes(&[1]).await;
    // The first topic of each founding has the same id.
    until("the topic is created", async || {
        let create = "topic create orders --partitions 1 --replication-factor 1";
        ensure!(site.command(create).output()?.status.success());
        Ok(())
    })
    .await;
    for _ in 0..3 {
        site.produce("orders", 0..5);
        site.run("topic trim orders --before latest");
        site.produce("orders", 5..6);
        site.run("backup save saved --keep 1");
    }
    // The backups of the new founding age out, although it trims past them too.
    let listed = site.run("backup list saved");
    assert_eq!(
        listed.matches("of which the cluster has lost").count(),
        1,
        "{listed}"
    );
    site.run("backup restore saved orders --as copy --backup 1");
    assert_eq!(site.run("consume copy --exit"), "only\ncopy\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_disk_does_not_hide_that_the_backup_has_more() {
    let mut site = Site::start(Shell::prepare(1)).await;
    site.produce("orders", 0..10);
    let config = ClusterConfig::from_yaml_file(&site.0.0.node(1).unwrap().spec().config);
    let records = config.unwrap().effective().records.dir.unwrap();
    site.0.0.node_mut(1).unwrap().terminate(LIMIT).await.unwrap();
    prints(Command::new("cp").arg("-a").arg(&records).arg(site.path("old")));
    site.start_nodes(&[1]).await;
    site.produce("orders", 10..50);
    site.run("backup save saved");

    site.0.0.kill_all().unwrap();
    site.restore();
    fs::rename(site.path("old"), records).unwrap();
    site.start_nodes(&[1]).await;
    until("the plans lead to the backup", async || {
        let (plan, _) = said(site.command("topic elect --all --plan").output()?);
        ensure!(plan.contains("compare first"), plan);
        let (plan, _) = said(site.command("backup restore saved --plan").output()?);
        ensure!(plan.contains("the backup has 40 more"), plan);
        let (status, _) = said(site.command("status").output()?);
        ensure!(status.contains("node 1 still has records"), status);
        Ok(())
    })
    .await;
    site.run("topic delete orders");
    site.run("backup restore saved");
    assert_eq!(site.read("orders").len(), 50);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_names_the_records_that_only_another_schedule_has() {
    let mut site = Site::start(Shell::prepare(1)).await;
    site.produce("orders", 0..20);
    fs::create_dir(site.path("saved")).unwrap();
    site.restart_with_schedule("saved").await;
    logged(site.0.0.node(1).unwrap(), "records saved").await;
    site.run("topic trim orders --before latest");
    site.run("backup save saved");

    let restore = "backup restore saved orders --as copy";
    let (text, exit) = said(site.command(restore).output().unwrap());
    assert!(exit == Some(1) && text.contains("--backup 1"), "{text}");
    let advised = text
        .split([' ', ','])
        .find(|word| word.ends_with("-node-1-records"));
    fails(
        &mut site.command(&format!("{restore} --backup 1")),
        2,
        "bad-parameter",
    );
    site.run(&format!(
        "backup restore {} orders --as copy --backup 1",
        advised.unwrap()
    ));
    assert_eq!(site.read("copy").len(), 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_does_not_lead_to_a_directory_with_older_records() {
    let mut site = Site::start(Shell::prepare(1)).await;
    site.produce("orders", 0..2);
    site.run("backup save saved --every 1d");
    // Backups are dated to the second.
    tokio::time::sleep(Duration::from_secs(1)).await;
    site.run("backup save manual");
    site.produce("orders", 2..3);
    // These keys are saved before their records, so for them `manual` has the newest records.
    site.run("backup save saved --every 1d");

    site.0.0.kill_all().unwrap();
    site.0.0.wipe(1).unwrap();
    let names = rivven_cluster::disk::names(&site.path("saved")).unwrap();
    let keys = names
        .iter()
        .filter(|name| name.ends_with(".backup"))
        .max()
        .unwrap();
    site.run(&site.restore_command(&format!("saved/{keys}")));
    site.start_nodes(&[1]).await;
    site.await_status(|text| text.contains("backup restore")).await;
    let (status, _) = said(site.command("status").output().unwrap());
    assert!(!status.contains("manual --plan"), "{status}");
    assert!(
        status.contains("/saved") && status.contains("/manual"),
        "{status}"
    );
    for (dir, is_older) in [("manual", true), ("saved", false)] {
        let (plan, _) = said(
            site.command(&format!("backup restore {dir} --plan"))
                .output()
                .unwrap(),
        );
        assert_eq!(plan.contains("came from a later backup"), is_older, "{plan}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_tells_the_cluster_of_backups_that_it_has_forgotten() {
    let mut site = Site::start(Shell::prepare(1)).await;
    site.produce("orders", 0..2);
    fs::create_dir(site.path("saved")).unwrap();
    site.restart_with_schedule("saved").await;
    logged(site.0.0.node(1).unwrap(), "records saved").await;

    // No backup has the note about itself.
    site.0.0.kill_all().unwrap();
    site.restore();
    site.start_nodes(&[1]).await;
    until("both notes have a time", async || {
        let notes = site.0.0.node(1)?.client().send(ops::Health).await?.backups;
        let dated = notes.iter().filter(|note| note.taken_s.is_some());
        ensure!(dated.count() == 2, "{notes:?}");
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_to_an_earlier_time_finds_trimmed_records_and_keeps_the_later_backups() {
    let mut site = Site::start(Shell::prepare(1)).await;
    site.produce("orders", 0..20);
    site.run("topic create pay --partitions 1 --replication-factor 1");
    site.produce("pay", 0..5);
    site.run("backup save saved --keep 2");
    let until = format!(" --until @{}", unix_ms());
    // Backups of keys are dated to the second.
    tokio::time::sleep(Duration::from_secs(1)).await;
    site.run("topic trim orders --before latest");
    site.produce("orders", 20..21);
    site.run("kv put late yes");
    site.run("backup save saved --keep 2");

    site.0.0.kill_all().unwrap();
    site.restore_with(&until);
    site.start_nodes(&[1]).await;
    let restore = format!("backup restore saved --timeout 30s{until}");
    let (text, exit) = said(site.command(&restore).output().unwrap());
    assert!(exit == Some(1) && text.contains("--backup 1"), "{text}");
    site.run(&format!("{restore} orders --backup 1"));
    site.run(&format!("{restore} --skip-existing"));
    assert_eq!(site.read("orders").len(), 20);
    assert_eq!(site.read("pay").len(), 5);

    for _ in 0..2 {
        site.run("backup save saved --keep 1");
    }
    let (text, _) = said(site.command("kv export late --backup saved").output().unwrap());
    assert!(text.contains(".other-history.backup"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_former_leader_without_a_quorum_does_not_stop_the_restored_cluster() {
    let mut site = Site::start(Shell::prepare(3)).await;
    site.run("leader transfer --to 3");
    site.run("backup save saved");
    site.0.0.kill_all().unwrap();
    site.restore();
    site.start_nodes(&[1]).await;
    site.0.0.node_mut(3).unwrap().start().unwrap();
    site.await_status(|text| text.contains("other-founding")).await;
    site.run("kv put greeting hello");
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_of_keys_that_have_vanished_are_noticed() {
    let site = Site::start(Shell::prepare(1)).await;
    site.produce("orders", 0..2);
    site.run("backup save saved");
    fs::remove_file(site.only_file("saved", ".backup")).unwrap();
    fails(&mut site.command("backup verify saved"), 1, "backup-incomplete");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_command_saves_below_the_mount_point_of_an_absent_volume() {
    let site = Site::start(Shell::prepare(1)).await;
    let volume = site.path("volume");
    fs::create_dir(&volume).unwrap();
    // A run has stored this key while a volume was mounted there.
    let (key, _) = BackupVolume::of(&volume, None).forbidden_keys().remove(0);
    site.run(&format!("kv put {key} mounted"));
    for words in [
        "backup save volume",
        "backup save volume/monday --every 1d",
        "backup save volume/records --only records",
        "backup save volume/keys --only keys",
    ] {
        let error = fails(&mut site.command(words), 1, "backup-volume-absent");
        assert!(error.contains(&key), "{error}");
    }
    assert_eq!(fs::read_dir(&volume).unwrap().count(), 0);
    site.run(&format!("kv delete {key}"));
    site.run("backup save volume");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_accepts_no_backup_without_a_signature_of_the_callers_authority() {
    let site = Site::start(Shell::prepare(1)).await;
    site.produce("orders", 0..2);
    site.run("kv put greeting hello");
    site.run("backup save saved");
    let manifest = site.only_file("saved", "-records").join("000001.manifest");
    let text = fs::read_to_string(&manifest).unwrap();
    let (fields, _) = text.lines().last().unwrap().split_once(",\"signature\"").unwrap();
    let json = format!("{fields}}}");
    let checksum = crc32c::crc32c(json.as_bytes());
    fs::write(manifest, format!("rivven-records 1\n{checksum:08x}\n{json}")).unwrap();
    let restore = "backup restore saved orders --as copy";
    fails(&mut site.command(restore), 1, "backup-not-signed");
    site.run(&format!("{restore} --any-signer"));

    site.run("cert init --nodes 1 --out foreign");
    site.run("cert issue --ca foreign --operator bob");
    let export = "kv export --backup saved --tls-dir foreign/operator-bob";
    fails(&mut site.command(export), 1, "backup-not-authentic");
    assert!(site.run(&format!("{export} --ca tls")).contains("hello"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_decides_between_two_series_and_the_other_is_named() {
    let mut site = Site::start(Shell::prepare(1)).await;
    site.run("kv put price old");
    site.run("backup save saved");
    let file = site.only_file("saved", ".backup");
    let name = file
        .file_name()
        .unwrap()
        .to_str()
        .unwrap()
        .replace("-job-2", "-job-3");
    fs::rename(&file, file.with_file_name(&name)).unwrap();
    site.run("kv put price new");
    site.restart_with_schedule("saved").await;
    logged(site.0.0.node(1).unwrap(), "records saved").await;

    let (text, exit) = said(site.command("kv export price --backup saved").output().unwrap());
    assert!(exit == Some(0) && text.contains("\"new\""), "{text}");
    assert!(text.contains(&format!("{name} is passed over")), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_time_chooses_the_backup_that_an_earlier_restore_has_set_aside() {
    let mut site = Site::start(Shell::prepare(1)).await;
    site.run("kv put day monday");
    site.run("backup save saved");
    let monday = site.only_file("saved", ".backup");
    site.run("kv put day tuesday");
    site.run("backup save saved");
    let evening_s = unix_ms() / 1_000;
    site.0.0.kill_all().unwrap();
    site.restore_with(&format!(" --keys {}", monday.display()));
    site.start_nodes(&[1]).await;
    // Backups of keys are dated to the second.
    until("the next second has begun", async || {
        ensure!(unix_ms() / 1_000 > evening_s);
        Ok(())
    })
    .await;
    // The records of `orders` may not be loaded yet, and only the keys matter.
    site.command("backup save saved --timeout 2s").output().unwrap();
    site.only_file("saved", ".other-history.backup");

    let export = format!("kv export day --backup saved --until @{evening_s}999");
    assert!(site.run(&export).contains("tuesday"));
    let (text, _) = said(site.command("kv export day --backup saved").output().unwrap());
    assert!(
        text.contains("monday") && text.contains(".other-history.backup is passed over"),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_directory_is_one_finding_although_keys_and_records_fail() {
    let mut site = Site::start(Shell::prepare(1)).await;
    site.restart_with_schedule("missing").await;
    let node = site.0.0.node(1).unwrap();
    logged(node, "the records are not saved").await;

    let mut findings = node.client().send(ops::Health).await.unwrap().findings;
    findings.retain(|finding| finding.code == "backup-failed");
    assert_eq!(findings.len(), 1, "{findings:?}");
    assert!(findings[0].command.starts_with("mkdir"), "{findings:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_children_of_the_copy_program_end_with_the_node() {
    let harness = with_copy_program("sleep 100 &\necho $! >\"$1/../child\"\nwait");
    let mut site = Site::start(harness).await;
    let is_running = |site: &Site| {
        let child = fs::read_to_string(site.path("child")).unwrap_or_default();
        let state = Command::new("ps")
            .args(["-o", "args=", "-p", child.trim()])
            .output();
        state.unwrap().stdout.starts_with(b"sleep 100")
    };
    until("the child runs", async || {
        ensure!(is_running(&site));
        Ok(())
    })
    .await;
    site.0.0.node_mut(1).unwrap().terminate(LIMIT).await.unwrap();
    until("the child has ended", async || {
        ensure!(!is_running(&site));
        Ok(())
    })
    .await;
}
