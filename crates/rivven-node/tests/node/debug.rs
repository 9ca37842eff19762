//! Debug archives of a healthy cluster, and of one without a quorum.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use rivven_admin::internal::{ConfigureBody, Json, ops};
use rivven_cluster::ClusterConfig;
use rivven_node::harness::{Harness, token_path};
use serde_json::Value;

use crate::support::{cluster, fails, prints, program, until};

/// Files of an archive that need no quorum.
const LOCAL_FILES: &str = "status.txt health.json doctor.txt doctor.json asked-node.json gossip.json \
                           registrations.json features.json settings.json missing.txt";

#[tokio::test]
async fn a_debug_archive_has_every_node_or_its_cause_and_no_secret() {
    let mut harness = cluster(3).await;
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    let admin = harness.node(1).unwrap().spec().admin.to_string();
    let ask = |words: &str| {
        let mut command = program(words.split(' '));
        command.args(["--admin", &admin]).current_dir(dir);
        command
    };
    // Tokens need a feature level, which a new cluster finalises soon after it is ready.
    until("a token is created", async || {
        let created = ask("token create eyes --role viewer --out eyes.token").output()?;
        anyhow::ensure!(created.status.success(), "{created:?}");
        Ok(())
    })
    .await;
    let mut secrets = plant_secrets(&harness).await;
    secrets.push(fs::read_to_string(dir.join("eyes.token")).unwrap());

    let shown = prints(&mut ask("debug"));
    let name = shown.lines().last().unwrap().strip_prefix("wrote ").unwrap();
    let cluster_id = harness
        .client(1)
        .unwrap()
        .send(ops::Status)
        .await
        .unwrap()
        .cluster_id;
    assert!(
        name.starts_with(&format!("rivven-debug-{cluster_id}-")),
        "{shown}"
    );
    let files = unpack(&dir.join(name), &secrets);
    assert_eq!(files["missing.txt"], "");
    assert!(files.contains_key("membership.json"));
    (1..=3).for_each(|node| has_node(&files, node));

    let before = (fs::read(dir.join(name)).unwrap(), entries(dir));
    fails(&mut ask(&format!("debug --out {name}")), 2, "file-exists");
    fails(&mut ask("debug --out a.tar.gz"), 2, "wrong-usage");
    let refused = ask("debug --out viewer.tar --admin-token eyes.token").output();
    assert_eq!(refused.unwrap().status.code(), Some(1));
    assert!(before == (fs::read(dir.join(name)).unwrap(), entries(dir)));

    for node in [2, 3] {
        harness.node_mut(node).unwrap().kill().unwrap();
    }
    let shown = prints(&mut ask("debug --out sick.tar"));
    let files = unpack(&dir.join("sick.tar"), &secrets);
    has_node(&files, 1);
    assert_eq!(shown, format!("{}wrote sick.tar\n", files["missing.txt"]));
    for line in ["missing nodes/2/: ", "missing nodes/3/: "] {
        assert!(shown.contains(line) && !shown.contains(": \n"), "{shown}");
    }
}

/// Writes a key and a setting. Returns texts that no archive may contain: these, and the credentials of all nodes.
async fn plant_secrets(harness: &Harness) -> Vec<String> {
    until("the key and the setting are written", async || {
        let mut client = harness.client(1)?;
        client.put("planted-key", "planted-value".into()).await?;
        let setting = ("x-planted".to_owned(), Some("planted-setting".to_owned()));
        client
            .send(ops::Configure {
                body: Json::new(&ConfigureBody {
                    settings: [setting].into(),
                }),
            })
            .await?;
        Ok(())
    })
    .await;
    let tls = harness.dir().join("tls");
    let mut paths = vec![tls.join("ca.key")];
    for node in harness.ids() {
        paths.extend(["node.key", "gossip.key"].map(|file| tls.join(format!("node-{node}/{file}"))));
        paths.push(token_path(&harness.node(node).unwrap().spec().data_dir));
    }
    let texts = paths.iter().map(|path| fs::read_to_string(path).unwrap());
    texts
        .chain(["planted-key\nplanted-value\nplanted-setting".to_owned()])
        .collect()
}

/// Checks that `archive` is private and has no line of `secrets`, and unpacks it with `tar`. Returns its files.
fn unpack(archive: &Path, secrets: &[String]) -> BTreeMap<String, String> {
    assert_eq!(fs::metadata(archive).unwrap().mode() & 0o777, 0o600);
    let whole = String::from_utf8_lossy(&fs::read(archive).unwrap()).into_owned();
    // The last line of a PEM file can be short enough to occur by chance.
    for secret in secrets.iter().flat_map(|text| text.lines()) {
        assert!(secret.len() < 10 || !whole.contains(secret), "{secret}");
    }
    let folder = tempfile::tempdir().unwrap();
    let tar = |action| {
        prints(
            Command::new("tar")
                .arg(action)
                .arg(archive)
                .current_dir(folder.path()),
        )
    };
    tar("-xf");
    let file = |path: &str| {
        let text = fs::read_to_string(folder.path().join(path)).unwrap();
        (path.split_once('/').unwrap().1.to_owned(), text)
    };
    let files: BTreeMap<_, _> = tar("-tf").lines().map(file).collect();
    for name in LOCAL_FILES.split(' ') {
        assert!(files.contains_key(name), "{name}: {}", files["missing.txt"]);
    }
    assert!(
        files["status.txt"].contains("ROUND TRIP"),
        "{}",
        files["status.txt"]
    );
    files
}

fn has_node(files: &BTreeMap<String, String>, node: u64) {
    let file = |name: &str| {
        let found = files.get(&format!("nodes/{node}/{name}"));
        found.unwrap_or_else(|| panic!("no {name} of node {node}: {}", files["missing.txt"]))
    };
    let report: Value = serde_json::from_str(file("report.json")).unwrap();
    assert!(report["raft"].is_object(), "{report}");
    assert_eq!(file("version.txt").trim(), rivven_types::VERSION);
    let config = ClusterConfig::from_yaml_str(file("config.yaml"), "config.yaml").unwrap();
    // The harness does not set the heartbeat interval: it is a derived value.
    assert!(config.node_id == node && config.raft.heartbeat_interval_ms.is_some());
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut paths: Vec<_> = paths.collect();
    paths.sort();
    paths
}
