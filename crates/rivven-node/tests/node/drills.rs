//! Backups through pipes, restores into volumes, and partitions after a restore. `cargo xtask systemd` and `cargo xtask
//! kubernetes` run whole drills.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    path::Path,
    process::Command,
    sync::{Arc, Mutex},
};

use rivven_admin::{AdminOptions, AdminService, AdminToken};
use rivven_cluster::{Cluster, ClusterConfig, DataPlane, Lead, Release, Replica};
use rivven_node::harness::{Harness, token_path};

use crate::support::{LIMIT, fails, options, prints, program, said, snapshot, until};

#[tokio::test]
async fn a_backup_goes_through_pipes_into_a_volume() {
    let mut harness = Harness::prepare(options(1)).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let scheduled = |config: &mut ClusterConfig| {
        config.backup.dir = Some(dir.path().to_owned());
        Ok(())
    };
    harness.configure(1, scheduled).unwrap();
    harness.start_all().unwrap();
    harness.wait_ready(&[1], LIMIT).await.unwrap();
    let spec = harness.node(1).unwrap().spec().clone();
    let ask = |words: &str| {
        let mut command = program(words.split(' '));
        command.args(["--admin", &spec.admin.to_string(), "--admin-token"]);
        command.arg(token_path(&spec.data_dir)).current_dir(dir.path());
        command
    };
    until("the status has the age of the backup", async || {
        let (text, _) = said(ask("status").output()?);
        anyhow::ensure!(text.contains(" min ago, by node 1"), text);
        Ok(())
    })
    .await;
    for value in ["overwritten", "present"] {
        harness.client(1).unwrap().put("key", value.into()).await.unwrap();
    }
    let saved = ask("backup save - --only keys -o json").output().unwrap();
    assert!(saved.status.success() && !dir.path().join("-").exists());
    assert!(
        String::from_utf8_lossy(&saved.stdout).contains("overwritten"),
        "the manual says so"
    );
    #[cfg(target_os = "linux")]
    fails(
        ask("backup save - --only keys").stdout(File::create("/dev/full").unwrap()),
        1,
        "file-not-written",
    );
    restore_from_pipes(dir.path(), &spec.config, &saved.stdout);
}

fn restore_from_pipes(dir: &Path, config: &Path, backup: &[u8]) {
    let with_input = |words: &str, input: &[u8]| {
        fs::write(dir.join("input"), input).unwrap();
        let mut command = program(words.split(' '));
        command
            .current_dir(dir)
            .stdin(File::open(dir.join("input")).unwrap());
        command
    };
    assert!(prints(&mut with_input("backup verify -", backup)).contains("all checked"));
    let report = prints(&mut with_input("backup verify - -o json", backup));
    let member = &serde_json::from_str::<serde_json::Value>(&report).unwrap()["members"][0];
    assert!(member["instance"].is_array(), "{report}");
    assert_eq!(member["instance_id"].as_str().map(str::len), Some(36), "{report}");
    let gzip = [&[0x1f, 0x8b, 8, 0], backup].concat();
    let said = fails(&mut with_input("backup verify -", &gzip), 1, "backup-compressed");
    snapshot("backup-verify-compressed", &said);
    prints(&mut with_input("cert init --nodes 1 --out certs", b""));
    let restore = |target: &str, input: &[u8]| {
        let mut command = with_input(
            "backup restore - --any-signer --tls-dir certs/node-1 --data-dir",
            input,
        );
        command.arg(target).arg("--config").arg(config);
        command
    };
    let volume = dir.join("volume");
    fs::create_dir_all(volume.join("lost+found")).unwrap();
    // Neither a failure nor a look at the volume keeps it from being restored into.
    fails(&mut restore("volume", b""), 1, "backup-unreadable");
    let said = fails(
        &mut restore("volume", &backup[..backup.len() / 2]),
        1,
        "backup-damaged",
    );
    assert!(
        said.contains("the backup from standard input is damaged"),
        "{said}"
    );
    fails(
        &mut with_input("check --data-dir volume", b""),
        1,
        "data-dir-empty",
    );
    assert_eq!(fs::read_dir(&volume).unwrap().count(), 1);
    for target in ["volume", "new/data/"] {
        assert!(prints(&mut restore(target, backup)).contains("NEW cluster"));
        let checked = prints(with_input("check --data-dir", b"").arg(target));
        assert!(checked.contains("the node can be started"), "{checked}");
        fails(&mut restore(target, backup), 1, "data-dir-not-empty");
    }
    assert_eq!(fs::read_dir(dir.join("new")).unwrap().count(), 1);
    assert!(!volume.join("restore.partial").exists() && !volume.join("piped.backup.partial").exists());
}

/// Data plane that notes the partitions which it has led, and keeps its data.
#[derive(Clone, Default)]
struct Plane(Arc<Mutex<BTreeSet<u32>>>);

impl DataPlane for Plane {
    async fn lead(&self, lead: &Lead) {
        self.0.lock().unwrap().insert(lead.replica().partition);
    }

    async fn release(&self, _: &Release) {}

    async fn close(&self, replica: &Replica) {
        self.0.lock().unwrap().remove(&replica.partition);
    }
}

/// Starts two nodes with a data plane, with the certificates and the data in `home`.
async fn embedded(harness: &Harness, home: &Path, plane: &Plane) -> Vec<(Cluster, AdminService)> {
    let mut nodes = Vec::new();
    for id in [1, 2] {
        let mut config = ClusterConfig::from_yaml_file(&harness.node(id).unwrap().spec().config).unwrap();
        config.tls_dir = Some(home.join(format!("node-{id}")));
        config.data_dir = Some(home.join(format!("data-{id}")));
        let cluster = Cluster::start_with(config, plane.clone()).await.unwrap();
        let options = AdminOptions {
            token: AdminToken::from_random(std::array::from_fn(|_| 7)),
            host_names: Vec::new(),
            metrics: None,
        };
        nodes.push((
            cluster.clone(),
            AdminService::new(cluster, options).with_remote_operators(),
        ));
    }
    for (node, _) in &nodes {
        node.wait_ready(LIMIT).await.unwrap();
    }
    nodes
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_lets_intact_partitions_be_led_after_a_restore() {
    let harness = Harness::prepare(options(2)).unwrap();
    let config = &harness.node(1).unwrap().spec().config;
    let server = ClusterConfig::from_yaml_file(config)
        .unwrap()
        .bind_address
        .to_string();
    let run = |home: &str, words: &str| -> Command {
        let mut command = program(words.split(' '));
        command.current_dir(harness.dir()).env("RIVVEN_SERVER", &server);
        command.env("RIVVEN_TLS_DIR", format!("{home}/operator-ann"));
        command
    };
    for home in ["old", "new"] {
        prints(&mut run(home, &format!("cert init --nodes 1,2 --out {home}")));
        prints(&mut run(home, &format!("cert issue --ca {home} --operator ann")));
    }
    let before = Plane::default();
    let after = Plane::default();
    let nodes = embedded(&harness, &harness.dir().join("old"), &before).await;
    prints(&mut run(
        "old",
        "topic create orders --partitions 4 --replication-factor 2",
    ));
    all_are_led(&before).await;
    prints(&mut run("old", "backup save backup --only keys"));
    for (node, _) in nodes {
        node.shutdown().await;
    }

    let restore = "backup restore backup --any-signer --tls-dir new/node-1 --data-dir new/data-1 --config";
    prints(run("new", restore).arg(config));
    let nodes = embedded(&harness, &harness.dir().join("new"), &after).await;
    elect(|words| run("new", words), &after).await;
    for (node, _) in nodes {
        node.shutdown().await;
    }
}

async fn all_are_led(plane: &Plane) {
    until("all partitions are led", async || {
        anyhow::ensure!(plane.0.lock().unwrap().len() == 4);
        Ok(())
    })
    .await;
}

/// Follows the status of a restored cluster to the elections.
async fn elect(run: impl Fn(&str) -> Command, after: &Plane) {
    until("the status names the command", async || {
        let (text, _) = said(run("status").output()?);
        let (plan, _) = said(run("topic elect --all --accept-loss --plan").output()?);
        let is_named = text
            .lines()
            .next()
            .is_some_and(|line| line.contains("topic elect --all"));
        anyhow::ensure!(
            is_named && plan.matches("node 2 would lead").count() == 2,
            text + &plan
        );
        Ok(())
    })
    .await;
    fails(
        &mut run("topic elect orders --node 7 --reason typo"),
        1,
        "no-replica-to-elect",
    );
    fails(
        &mut run("topic elect orders --partition 4 --plan"),
        1,
        "unknown-partition",
    );
    // The plane does not say where its replicas end, so any of them may be empty.
    fails(
        &mut run("topic elect --all --reason restore"),
        1,
        "no-replica-to-elect",
    );
    assert!(after.0.lock().unwrap().is_empty());
    let one = prints(&mut run(
        "topic elect orders --partition 3 --node 2 --reason newer",
    ));
    assert_eq!(one, "node 2 leads orders/3\n");
    let elect = || prints(&mut run("topic elect --all --accept-loss --reason restore"));
    assert_eq!(elect().matches("leads orders/").count(), 3);
    all_are_led(after).await;
    assert_eq!(elect(), "no partition lacks a leader\n");
}
