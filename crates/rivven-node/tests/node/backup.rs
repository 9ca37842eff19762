//! Tests of `backup` with keys alone, `check` and `recover` with the real program.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
    time::Duration,
};

use rivven_admin::internal::{CreateTopicBody, Json, ops};
use rivven_node::{
    client::{AdminClient, ReadLevel},
    harness::{Harness, NodeProcess, NodeSpec, STOP_GRACE, token_path},
};

use crate::support::{LIMIT, cluster, prints, program, ready, until};

/// Number of keys written before a backup.
const KEYS: u64 = 200;

/// Error code of a failed command.
#[track_caller]
fn code_of(output: &Output) -> String {
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{errors}");
    let code = errors
        .split_once("error[")
        .and_then(|(_, rest)| rest.split_once(']'));
    code.unwrap_or_else(|| panic!("no code in {errors}")).0.to_owned()
}

/// Runs a command that must fail, and returns its error code.
#[track_caller]
fn fails(command: &mut Command) -> String {
    code_of(&command.output().unwrap())
}

async fn fill(client: &mut AdminClient, keys: std::ops::Range<u64>) {
    for key in keys {
        let value = format!("{key}-").repeat(200);
        client.put(&format!("k{key:04}"), value.into()).await.unwrap();
    }
}

async fn check(client: &mut AdminClient, keys: std::ops::Range<u64>) {
    for key in keys {
        let name = format!("k{key:04}");
        // An election can take longer than one request may.
        let read = async || Ok(client.get(&name, ReadLevel::Linearizable).await?);
        let found = until("the read is answered", read).await;
        assert_eq!(found.unwrap().value, format!("{key}-").repeat(200));
    }
}

/// Waits until every partition of the topic has a leader, and returns the leaders.
async fn leaders(node: &NodeProcess) -> Vec<u64> {
    until("every partition has a leader", async || {
        let partitions = node
            .client()
            .send(ops::Topic {
                name: "orders".to_owned(),
                ..Default::default()
            })
            .await?
            .partitions;
        let leaders: Option<Vec<u64>> = partitions.iter().map(|one| one.leader).collect();
        leaders.ok_or_else(|| anyhow::anyhow!("{partitions:?}"))
    })
    .await
}

async fn create_topic(harness: &Harness) {
    let topic = CreateTopicBody {
        name: "orders".into(),
        partitions: 6,
        replication_factor: Some(3),
        ..Default::default()
    };
    harness
        .client(1)
        .unwrap()
        .send(ops::CreateTopic {
            body: Json::new(&topic),
        })
        .await
        .unwrap();
    leaders(harness.node(1).unwrap()).await;
}

fn save(node: &NodeProcess, file: &Path, more: &[&str]) -> Output {
    let spec = node.spec();
    let mut command = program(["backup", "save", "--only", "keys"]);
    command
        .arg(file)
        .args(more)
        .args(["--admin", &spec.admin.to_string(), "--admin-token"]);
    command.arg(token_path(&spec.data_dir)).output().unwrap()
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let mut names: Vec<_> = entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

/// Settings of a restore: certificates of the new cluster, and the old node whose configuration and addresses it
/// uses.
struct Restore {
    certs: PathBuf,
    spec: NodeSpec,
}

impl Restore {
    fn command(&self, file: &Path, data: &Path) -> Command {
        let mut command = program(["backup", "restore"]);
        command
            .arg(file)
            .args(["--any-signer", "--config"])
            .arg(&self.spec.config);
        command.arg("--tls-dir").arg(&self.certs).arg("--data-dir");
        command.arg(data);
        command
    }

    fn code(&self, file: &Path, data: &Path) -> String {
        fails(&mut self.command(file, data))
    }
}

/// Resident memory of the node, and its peak since the last call, in bytes.
#[cfg(target_os = "linux")]
fn memory(node: &NodeProcess) -> [u64; 2] {
    let proc = Path::new("/proc").join(node.pid().unwrap().to_string());
    let status = fs::read_to_string(proc.join("status")).unwrap();
    // Resets the peak.
    fs::write(proc.join("clear_refs"), "5").unwrap();
    ["VmRSS:", "VmHWM:"].map(|name| {
        let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        let kib: u64 = line.trim().trim_end_matches(" kB").parse().unwrap();
        kib << 10
    })
}

/// Two downloads that read nothing occupy both download slots. A third one is refused with an error, everything else
/// works, and the node buffers only a few chunks of 1 MiB for them.
/// Reaches the limit "backups that one node serves at once".
#[tokio::test]
async fn stalled_downloads_use_little_memory_and_block_only_further_backups() {
    let harness = cluster(1).await;
    let node = harness.node(1).unwrap();
    let mut client = node.client();
    // More than the socket buffers of two streams and 3 MiB.
    let values = 24_u64;
    for key in 0..values {
        let value = vec![u8::try_from(key).unwrap(); 1 << 20];
        client.put(&format!("large{key}"), value.into()).await.unwrap();
    }
    let files = tempfile::tempdir().unwrap();
    let file = files.path().join("cluster.backup");
    assert!(save(node, &file, &[]).status.success());
    #[cfg(target_os = "linux")]
    let before = memory(node)[0];

    let first = client.snapshot(ops::Snapshot::default()).await.unwrap();
    let mut second = client.snapshot(ops::Snapshot::default()).await.unwrap();
    assert_eq!(code_of(&save(node, &file, &["--force"])), "too-many-backups");
    fill(&mut client, 0..10).await;
    check(&mut client, 0..10).await;
    #[cfg(target_os = "linux")]
    {
        let grown = memory(node)[1].saturating_sub(before);
        assert!(
            grown < 16 << 20,
            "{grown} bytes for {} of backups",
            2 * second.total_bytes
        );
    }

    // A closed connection frees its slot, and so does a completed download.
    drop(first);
    let save_again = async || {
        let saved = save(node, &file, &["--force"]);
        anyhow::ensure!(saved.status.success(), code_of(&saved));
        Ok(())
    };
    until("a place is free", save_again).await;
    let mut received = 0;
    while let Some(bytes) = second.next().await.unwrap() {
        received += bytes.len() as u64;
    }
    assert!(received == second.total_bytes && received > values << 20);
    let third = client.snapshot(ops::Snapshot::default()).await.unwrap();
    until("the other place is free", save_again).await;
    drop(third);
    assert_eq!(names(files.path()), ["cluster.backup"]);
}

/// Backs up three nodes, and restores the backup as a new cluster of one node.
#[tokio::test]
async fn a_cluster_is_saved_verified_and_restored_as_a_new_one() {
    let mut harness = cluster(3).await;
    fill(&mut harness.client(1).unwrap(), 0..KEYS).await;
    create_topic(&harness).await;
    let old = harness.status(1).await.unwrap().cluster_id;
    let files = tempfile::tempdir().unwrap();
    let file = files.path().join("cluster.backup");

    saved(&mut harness, &file, &old).await;
    harness.stop_all().await.unwrap();
    restored(&harness, &file, &old).await;
}

/// Saves backups, and checks that existing files and requests without a token are refused.
async fn saved(harness: &mut Harness, file: &Path, old: &str) {
    let files = file.parent().unwrap();
    let output = save(harness.node(2).unwrap(), file, &[]);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    assert!(
        text.contains(old) && text.contains("all checked") && text.contains("node 3 votes"),
        "{text}"
    );
    assert_eq!(names(files), ["cluster.backup"]);
    #[cfg(unix)]
    {
        let mode = std::os::unix::fs::MetadataExt::mode(&fs::metadata(file).unwrap());
        assert_eq!(mode & 0o777, 0o600);
    }
    // This key is written after the backup, so the backup does not contain it.
    fill(&mut harness.client(1).unwrap(), KEYS..KEYS + 1).await;
    assert_eq!(code_of(&save(harness.node(2).unwrap(), file, &[])), "file-exists");
    let other = files.join("other.backup");
    fs::write(&other, "another file").unwrap();
    assert!(
        save(harness.node(3).unwrap(), &other, &["--force"])
            .status
            .success()
    );
    assert_eq!(names(files), ["cluster.backup", "other.backup"]);
    assert!(prints(program(["backup", "verify"]).arg(&other)).contains("all checked"));
    // A request without the admin token is refused.
    let anonymous = AdminClient::new(harness.node(1).unwrap().spec().admin);
    assert_eq!(
        anonymous
            .snapshot(ops::Snapshot::default())
            .await
            .unwrap_err()
            .code(),
        "token-missing"
    );
}

/// Restores a backup as a new cluster of one node.
async fn restored(harness: &Harness, file: &Path, old: &str) {
    let files = file.parent().unwrap();
    prints(program(["cert", "init", "--nodes", "1,2", "--out"]).arg(files.join("certs")));
    let restore = Restore {
        certs: files.join("certs/node-1"),
        spec: harness.node(1).unwrap().spec().clone(),
    };
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("data");
    refusals(&restore, file, home.path());

    // A restore that is killed leaves either a complete data directory or none.
    for pause_ms in [0, 5, 20, 60, 150] {
        let mut child = restore
            .command(file, &data)
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        let _ = child.kill();
        child.wait().unwrap();
        if data.exists() {
            assert_eq!(restore.code(file, &data), "data-dir-not-empty");
            fs::remove_dir_all(&data).unwrap();
        }
    }
    let output = restore.command(file, &data).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success() && text.contains("NEW cluster"), "{text}");
    assert_eq!(names(home.path()), ["data"]);

    let mut founder = node_with(&restore, &data, home.path());
    founder.start().unwrap();
    ready(&founder).await;
    assert_ne!(founder.client().send(ops::Status).await.unwrap().cluster_id, old);
    check(&mut founder.client(), 0..KEYS).await;
    let mut client = founder.client();
    let late = client.get(&format!("k{KEYS:04}"), ReadLevel::Linearizable).await;
    assert_eq!(late.unwrap(), None);
    let done = client.send(ops::Refoundings).await.unwrap().refoundings;
    assert_eq!(
        (done[0].cause.as_str(), &*done[0].cluster_id, &done[0].voters),
        ("restored", old, &vec![1, 2, 3])
    );
    assert_eq!(leaders(&founder).await, [1; 6]);
    fill(&mut client, KEYS + 1..KEYS + 5).await;
    check(&mut client, KEYS + 1..KEYS + 5).await;
    founder.terminate(STOP_GRACE).await.unwrap();
}

/// Restores that must be refused, and that leave no files behind.
fn refusals(restore: &Restore, file: &Path, home: &Path) {
    let data = home.join("data");
    let bytes = fs::read(file).unwrap();
    let damaged = file.with_extension("damaged");
    fs::write(&damaged, &bytes[..bytes.len() - 1]).unwrap();
    assert_eq!(
        fails(program(["backup", "verify"]).arg(&damaged)),
        "backup-damaged"
    );
    assert_eq!(restore.code(&damaged, &data), "backup-damaged");
    fs::remove_file(&damaged).unwrap();
    assert_eq!(restore.code(&damaged, &data), "archive-unusable");
    // The certificates of the backed-up cluster restore it in place.
    let own = Restore {
        certs: fs::read_to_string(&restore.spec.config)
            .unwrap()
            .lines()
            .find_map(|line| {
                line.trim()
                    .strip_prefix("tls_dir: ")
                    .map(|dir| PathBuf::from(dir.trim_matches('"')))
            })
            .unwrap(),
        spec: restore.spec.clone(),
    };
    assert!(prints(own.command(file, &data).arg("--plan")).contains("nothing was changed"));
    assert_eq!(restore.code(file, &restore.spec.data_dir), "data-dir-not-empty");
    assert_eq!(names(home), Vec::<String>::new());
}

/// Node 1 of the new cluster, on the addresses of the old one.
fn node_with(restore: &Restore, data: &Path, home: &Path) -> NodeProcess {
    let text = fs::read_to_string(&restore.spec.config).unwrap();
    let mut config = rivven_cluster::ClusterConfig::from_yaml_str(&text, "old").unwrap();
    config.data_dir = Some(data.to_owned());
    config.tls_dir = Some(restore.certs.clone());
    let spec = NodeSpec {
        config: home.join("new.yaml"),
        data_dir: data.to_owned(),
        log: home.join("new.log"),
        ..restore.spec.clone()
    };
    fs::write(&spec.config, config.to_yaml()).unwrap();
    NodeProcess::new(spec)
}

/// One of three nodes survives and is recovered, and two new nodes join it. An old node that returns is refused, with
/// the reason.
///
/// Provokes and resolves `cluster-recovered`.
#[tokio::test]
async fn a_lost_quorum_is_recovered_from_one_survivor() {
    let mut harness = cluster(3).await;
    let cluster = harness.status(1).await.unwrap().cluster_id;
    fill(&mut harness.client(1).unwrap(), 0..KEYS).await;
    create_topic(&harness).await;
    let data = |harness: &Harness, id| harness.node(id).unwrap().spec().data_dir.clone();
    let first = data(&harness, 1);
    let recover = || {
        let mut command = program(["recover", "--yes-data-may-be-lost", "--data-dir"]);
        command.arg(&first);
        command
    };
    assert_eq!(fails(&mut recover()), "data-dir-locked");
    harness.kill_all().unwrap();

    // A killed node passes the check. Damage is found, and the check repairs nothing.
    let checked = prints(program(["check", "--data-dir"]).arg(&first));
    assert!(checked.contains("the node can be started"), "{checked}");
    let log = first.join("log.redb");
    let whole = fs::read(&log).unwrap();
    let mut damaged = whole.clone();
    let half = damaged.len() / 2;
    damaged[4_096..half].iter_mut().for_each(|byte| *byte ^= 0x55);
    fs::write(&log, &damaged).unwrap();
    let code = fails(program(["check", "--data-dir"]).arg(&first));
    assert_eq!(code, "log-damaged");
    assert_eq!(fs::read(&log).unwrap(), damaged);
    fs::write(&log, whole).unwrap();

    // The certificates do not matter, because recovery makes no connections.
    let before = fs::read(first.join("founding.json")).unwrap();
    let plan = prints(program(["recover", "--plan", "--data-dir"]).arg(&first));
    for part in [
        &*cluster,
        "node 2 votes",
        "given up: node 3",
        "revoked after entry",
        "nothing was changed",
    ] {
        assert!(plan.contains(part), "no {part:?} in {plan}");
    }
    assert_eq!(fs::read(first.join("founding.json")).unwrap(), before);
    let config = &harness.node(1).unwrap().spec().config;
    let done = prints(program(["recover", "--yes-data-may-be-lost", "--config"]).arg(config));
    assert!(done.contains("done: node 1 is the only voter"), "{done}");
    assert_eq!(fails(&mut recover()), "recover-not-needed");

    harness.node_mut(1).unwrap().start().unwrap();
    harness.wait_ready(&[1], LIMIT).await.unwrap();
    let status = harness.status(1).await.unwrap();
    assert_eq!((status.cluster_id, status.voters), (cluster, vec![1]));
    check(&mut harness.client(1).unwrap(), 0..KEYS).await;
    let refoundings = harness.client(1).unwrap().send(ops::Refoundings).await;
    let refoundings = refoundings.unwrap().refoundings;
    assert_eq!(
        (refoundings[0].cause.as_str(), &refoundings[0].voters),
        ("recovered", &vec![1, 2, 3])
    );

    assert_eq!(leaders(harness.node(1).unwrap()).await, [1; 6]);
    an_old_one_comes_back(&mut harness).await;
    new_ones_join(&mut harness).await;
}

async fn an_old_one_comes_back(harness: &mut Harness) {
    harness.node_mut(2).unwrap().start().unwrap();
    until("the old node is told that it was given up", async || {
        let status = harness.status(2).await?;
        let is_told = status.problems.iter().any(|problem| {
            problem.code == "cluster-recovered" && problem.message.contains("rivven-node reset")
        });
        anyhow::ensure!(is_told, "{status:?}");
        Ok(())
    })
    .await;
    for (node, headline) in [
        (1, "node 2 runs with data from before"),
        (2, "this is the old one"),
    ] {
        // The node waits for those that are down.
        let mut client = harness.client(node).unwrap().with_timeout(LIMIT);
        let summary = client.send(ops::Health).await.unwrap().summary;
        assert!(summary.contains(headline), "{summary}");
    }
    assert!(!harness.client(2).unwrap().is_ready().await.unwrap());
    fill(&mut harness.client(1).unwrap(), KEYS..KEYS + 10).await;
    harness.node_mut(2).unwrap().terminate(STOP_GRACE).await.unwrap();
}

/// Adds a node with the id of an old one and an empty disk, and a node with a new id.
async fn new_ones_join(harness: &mut Harness) {
    harness.wipe(2).unwrap();
    harness.node_mut(2).unwrap().start().unwrap();
    harness.add(4).unwrap().start().unwrap();
    harness.wait_ready(&[1, 2, 4], LIMIT).await.unwrap();
    until("three vote", async || {
        let status = harness.status(1).await?;
        anyhow::ensure!(status.voters == [1, 2, 4], "{status:?}");
        Ok(())
    })
    .await;
    check(&mut harness.client(4).unwrap(), 0..KEYS + 10).await;
    // The new nodes also work without the survivor.
    harness.node_mut(1).unwrap().kill().unwrap();
    check(&mut harness.client(2).unwrap(), KEYS..KEYS + 10).await;
    until("the new nodes go on", async || {
        Ok(harness.client(4)?.put("after", "1".into()).await?)
    })
    .await;
}

#[tokio::test]
async fn a_survivor_without_a_quorum_saves_a_stale_backup() {
    let mut harness = cluster(2).await;
    harness.node_mut(2).unwrap().kill().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let saved = save(harness.node(1).unwrap(), &dir.path().join("backup"), &["--stale"]);
    assert!(saved.status.success(), "{saved:?}");
    assert_eq!(names(dir.path()), ["backup"]);
}

#[cfg(unix)]
#[tokio::test]
async fn root_recovers_a_directory_that_its_owner_cannot_reach_and_leaves_no_file_of_its_own() {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
    const USER: u32 = 65_534;
    let mut harness = cluster(2).await;
    harness.kill_all().unwrap();
    let data = &harness.node(1).unwrap().spec().data_dir;
    let files = || fs::read_dir(data).unwrap().map(|entry| entry.unwrap().path());
    // Only root can give files to somebody else.
    if files()
        .chain([data.clone()])
        .any(|path| chown(path, Some(USER), Some(USER)).is_err())
    {
        return;
    }
    fs::set_permissions(data.parent().unwrap(), fs::Permissions::from_mode(0o700)).unwrap();
    prints(program(["recover", "--yes-data-may-be-lost", "--data-dir"]).arg(data));
    let of_root: Vec<_> = files()
        .filter(|path| path.metadata().unwrap().uid() != USER)
        .collect();
    assert!(of_root.is_empty(), "{of_root:?}");
}
