//! Backups: taken under load, verified, restored as a new cluster, refused if damaged, repeated after an
//! interruption.

use std::{
    assert_matches, fs,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use crate::common::{
    backup::{NEW, founder, restore, save},
    *,
};
use rivven_raft::{
    Consistency, Fabric, RaftConfig, RaftNode,
    features::BASE_LEVEL,
    keys::{KeyRange, KvCommand, KvStore, KvWatchError, WatchFrom},
    membership::JoinAs,
    recovery::{
        BackupOptions, BackupReport, OfflineError, REFOUNDING_GAP, RefoundingCause, Trust, restore_backup,
        verify_backup,
    },
    storage::PartialDir,
};
use rivven_raft_store::{SNAPSHOT_END_BYTES, Trailer};
use rivven_transport::{
    Provider,
    identity::{Authorities, CertificateAuthority, NodeIdentity},
};
use tempfile::TempDir;

async fn old_group(fabric: &Fabric, root: &Path) -> Vec<Node> {
    let nodes = start_three(|node_id| durable(fabric, root, node_id, 3).snapshot_every(50)).await;
    agreed_leader(&nodes).await;
    nodes
}

/// Starts the first node of the cluster that a restore has created under `root`.
async fn start_restored(fabric: &Fabric, root: &Path) -> Node {
    let builder = in_memory(fabric, 9, 1).data_dir(open_of(root, NEW, 9));
    builder.inline_writes().start().await.unwrap()
}

/// Creates a backup of a group with the keys `000` to `119`, sessions and leases.
async fn some_backup(root: &Path) -> PathBuf {
    let fabric = Fabric::new();
    let nodes = old_group(&fabric, root).await;
    for i in 0..120 {
        put(&nodes[0], &format!("{i:03}"), &"v".repeat(i)).await;
    }
    let file = root.join("some.backup");
    save(nodes[1].backup(WAIT).await.unwrap(), &file).await;
    for node in nodes {
        node.shutdown().await;
    }
    file
}

/// Writes numbered keys until it is stopped. Returns the number of acknowledged writes.
struct Writer {
    acknowledged: Arc<AtomicU64>,
    ends: Arc<AtomicBool>,
    task: tokio::task::JoinHandle<()>,
}

impl Writer {
    fn start(node: &Node) -> Self {
        let acknowledged = Arc::new(AtomicU64::new(0));
        let ends = Arc::new(AtomicBool::new(false));
        let node = node.clone();
        let count = Arc::clone(&acknowledged);
        let end = Arc::clone(&ends);
        #[expect(clippy::disallowed_methods, reason = "a load beside the test")]
        let task = tokio::spawn(async move {
            while !end.load(Ordering::Relaxed) {
                let next = count.load(Ordering::Relaxed);
                put(&node, &format!("{next:06}"), &next.to_string()).await;
                count.fetch_add(1, Ordering::Relaxed);
            }
        });
        Self {
            acknowledged,
            ends,
            task,
        }
    }

    fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    async fn end(self) {
        self.ends.store(true, Ordering::Relaxed);
        self.task.await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_backup_under_load_has_all_that_was_acknowledged_and_becomes_a_new_group() {
    let root = TempDir::new().unwrap();
    let fabric = Fabric::new();
    let nodes = old_group(&fabric, root.path()).await;
    let leader = agreed_leader(&nodes).await;
    let follower = nodes.iter().find(|node| node.status().node_id != leader).unwrap();
    let writer = Writer::start(&nodes[0]);
    let mut files = Vec::new();
    for round in 1..=rounds(2, 5) {
        while writer.acknowledged() < round * 130 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let before = writer.acknowledged();
        let backup = follower.backup(WAIT).await.unwrap();
        let index = backup.last_index();
        let term = backup.last_term();
        let bytes = backup.total_bytes();
        let crc32c = backup.checksum();
        let file = root.path().join(format!("{round}.backup"));
        save(backup, &file).await;
        let report = verify_backup(&file, &Trust::AnySigner).unwrap();
        assert_eq!((report.bytes, report.crc32c), (bytes, crc32c));
        assert_eq!((report.last.index, report.last.term), (index, term));
        assert_eq!(report.cluster, CLUSTER);
        assert_eq!(report.members.iter().filter(|member| member.votes).count(), 3);
        assert_eq!(report.digest.unwrap().index, index);
        files.push((file, before));
    }
    writer.end().await;
    for (file, before) in files {
        let dir = TempDir::new().unwrap();
        restore(&file, &dir.path().join("9"), 9).await.unwrap();
        let node = start_restored(&Fabric::new(), dir.path()).await;
        let read = node.read(Consistency::Linearizable, |kv| {
            kv.range_from("")
                .map(|(key, entry)| (key.to_owned(), entry.value.to_vec()))
                .collect::<Vec<_>>()
        });
        let entries = read.await.unwrap().value;
        assert!(entries.len() as u64 >= before, "{} of {before}", entries.len());
        for (at, (key, value)) in entries.iter().enumerate() {
            assert_eq!((key, value), (&format!("{at:06}"), &at.to_string().into_bytes()));
        }
        node.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_restored_group_keeps_its_state_and_gives_no_number_out_again() {
    let root = TempDir::new().unwrap();
    let fabric = Fabric::new();
    let nodes = old_group(&fabric, root.path()).await;
    put(&nodes[0], "kept", "value").await;
    let session = nodes[0].open_session(Duration::from_mins(10)).await.unwrap();
    let mut last = 0;
    for key in ["a", "b"] {
        put(&nodes[0], key, "1").await;
        last = read(&nodes[0], KvStore::revision).await;
    }
    let file = root.path().join("backup");
    save(nodes[2].backup(WAIT).await.unwrap(), &file).await;
    assert_eq!(verify_backup(&file, &Trust::AnySigner).unwrap().sessions, 1);
    assert_eq!(
        verify_backup(&file, &Trust::AnySigner).unwrap().levels["rivven"],
        BASE_LEVEL
    );

    restore(&file, &root.path().join("new/9"), 9).await.unwrap();
    let other = Fabric::new();
    let new = root.path().join("new");
    let node = start_restored(&other, &new).await;
    assert_eq!(get(&node, "kept").await.as_deref(), Some("value"));
    let status = node.status();
    assert_eq!(
        (
            status.voters.iter().copied().collect::<Vec<_>>(),
            status.learners.len()
        ),
        (vec![9], 0)
    );
    put(&node, "after", "2").await;
    let revision = read(&node, KvStore::revision).await;
    assert_eq!(revision, founder().at_ms * 1_000 + 1);
    let again = node.open_session(Duration::from_mins(10)).await.unwrap();
    assert!(again.id().0 > session.id().0 + REFOUNDING_GAP / 2);
    // A watch from beyond the backup has seen revisions that no longer exist.
    let mut watch = node.watch_kv(KeyRange::all(), WatchFrom::Revision(last + 1_000));
    let ended = watch.next().await.unwrap_err();
    assert_matches!(ended, KvWatchError::Compacted { .. }, "{ended}");

    let refoundings = node.refoundings().await;
    assert_eq!(refoundings.len(), 1);
    let done = &refoundings[0];
    assert_eq!(
        (done.cause, done.cluster, done.node),
        (RefoundingCause::Restored, CLUSTER, 9)
    );
    assert_eq!(
        (&done.voters[..], done.at_ms),
        (&[1, 2, 3][..], 1_700_000_000_000)
    );

    // A joining node receives the whole state, including the record of the restore.
    let joins = RaftNode::builder(RaftConfig {
        peers: vec![9],
        ..config(2, 1)
    });
    let joins = joins.fabric(&other).inline_writes().joining(JoinAs::new());
    let joins = joins
        .data_dir(open_of(&new, NEW, 2))
        .state_machine(KvStore::new());
    let joined = joins.start().await.unwrap();
    joined.wait_joined(WAIT).await.unwrap();
    assert_eq!(get(&joined, "kept").await.as_deref(), Some("value"));
    assert_eq!(joined.refoundings().await, refoundings);
    for node in nodes.into_iter().chain([node, joined]) {
        node.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_directory_gives_the_same_kind_of_backup() {
    let root = TempDir::new().unwrap();
    let nodes = group(&Fabric::new(), 3).await;
    agreed_leader(&nodes).await;
    put(&nodes[0], "a", "1").await;
    let file = root.path().join("backup");
    save(nodes[1].backup(WAIT).await.unwrap(), &file).await;
    restore(&file, &root.path().join("9"), 9).await.unwrap();
    let node = start_restored(&Fabric::new(), root.path()).await;
    assert_eq!(get(&node, "a").await.as_deref(), Some("1"));
}

#[tokio::test(start_paused = true)]
async fn a_second_restore_of_a_backup_exceeds_the_numbers_of_the_first() {
    let root = TempDir::new().unwrap();
    let file = some_backup(root.path()).await;
    let mut highest = [0; 3];
    for (minute, rounds) in [(0, 20), (1, 1)] {
        let new = root.path().join(format!("minute-{minute}"));
        let mut founder = founder();
        founder.at_ms += minute * 60_000;
        let partial = PartialDir::create(new.join("9"), NEW, 9, [9; 16]).unwrap();
        restore_backup::<KvStore>(&file, &Trust::AnySigner, partial.dir(), founder)
            .await
            .unwrap();
        partial.finish().unwrap();
        let node = start_restored(&Fabric::new(), &new).await;
        for _ in 0..rounds {
            put(&node, "k", "v").await;
            let granted = node.propose(KvCommand::GrantLease { ttl_ms: 60_000 }).await;
            let Ok(rivven_raft::keys::KvResponse::Leased { lease, .. }) = granted else {
                panic!("{granted:?}");
            };
            let session = node.open_session(WAIT).await.unwrap().id();
            let numbers = [read(&node, KvStore::revision).await, lease.0, session.0];
            assert!(
                numbers.iter().zip(highest).all(|(new, old)| *new > old),
                "{numbers:?} after {highest:?}"
            );
            highest = numbers;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_leader_there_is_no_backup() {
    let nodes = group(&Fabric::new(), 3).await;
    agreed_leader(&nodes).await;
    for node in &nodes[1..] {
        node.shutdown().await;
    }
    let refused = nodes[0].backup(Duration::from_secs(2)).await.unwrap_err();
    assert_eq!(refused.code(), "no-leader", "{refused}");
}

/// Restores `backup` under `root`, and returns the value of the key `k`.
async fn restored_value(backup: rivven_raft::Backup, root: &Path) -> Option<String> {
    let file = root.join("backup");
    let new = TempDir::new_in(root).unwrap();
    save(backup, &file).await;
    assert_eq!(verify_backup(&file, &Trust::AnySigner).unwrap().cluster, CLUSTER);
    restore(&file, &new.path().join("9"), 9).await.unwrap();
    let node = start_restored(&Fabric::new(), new.path()).await;
    let value = get(&node, "k").await;
    node.shutdown().await;
    value
}

#[tokio::test(start_paused = true)]
async fn a_survivor_without_a_quorum_names_the_stale_backup_and_gives_it() {
    let root = TempDir::new().unwrap();
    let nodes = old_group(&Fabric::new(), root.path()).await;
    put(&nodes[0], "k", "v").await;
    get(&nodes[0], "k").await;
    for node in &nodes[1..] {
        node.shutdown().await;
    }
    let begun = tokio::time::Instant::now();
    let refused = nodes[0].backup(Duration::from_mins(10)).await.unwrap_err();
    assert!(
        refused.code() == "no-leader" && refused.to_string().contains("--stale"),
        "{refused}"
    );
    assert!(begun.elapsed() < Duration::from_secs(11));
    let backup = nodes[0]
        .backup(BackupOptions::within(WAIT).stale())
        .await
        .unwrap();
    let second = nodes[0]
        .backup(BackupOptions::within(WAIT).stale())
        .await
        .unwrap_err();
    assert_eq!(second.code(), "backup-timeout", "the memory holds one copy");
    assert_eq!(restored_value(backup, root.path()).await.as_deref(), Some("v"));
    nodes[0]
        .backup(BackupOptions::within(WAIT).stale())
        .await
        .unwrap();

    let empty = in_memory(&Fabric::new(), 4, 3)
        .joining(JoinAs::new())
        .start()
        .await
        .unwrap();
    assert_eq!(
        empty
            .backup(BackupOptions::within(WAIT).stale())
            .await
            .unwrap_err()
            .code(),
        "not-ready"
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_files_were_deleted_is_backed_up_and_goes_on() {
    let root = TempDir::new().unwrap();
    let node = durable(&Fabric::new(), root.path(), 1, 1).start().await.unwrap();
    put(&node, "k", "before").await;
    fs::remove_dir_all(root.path().join("1")).unwrap();
    for value in ["first", "second"] {
        put(&node, "k", value).await;
        let backup = node.backup(WAIT).await.unwrap();
        assert_eq!(restored_value(backup, root.path()).await.as_deref(), Some(value));
        tokio::time::sleep(Duration::from_mins(2)).await;
        assert_eq!(node.status().stopped, None);
    }
}

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[tokio::test(start_paused = true)]
async fn a_damaged_backup_is_refused_and_leaves_nothing_behind() {
    let root = TempDir::new().unwrap();
    let file = some_backup(root.path()).await;
    let whole = fs::read(&file).unwrap();
    let target = TempDir::new().unwrap();
    let damaged = root.path().join("damaged");
    let data = target.path().join("9");
    let check = async |bytes: &[u8], what: String| {
        fs::write(&damaged, bytes).unwrap();
        let refused = verify_backup(&damaged, &Trust::AnySigner).unwrap_err();
        assert_eq!(refused.code(), "backup-damaged", "{what}: {refused}");
        let refused = restore(&damaged, &data, 9).await.unwrap_err();
        assert_eq!(refused.code(), "backup-damaged", "{what}: {refused}");
        assert_eq!(names(target.path()), Vec::<String>::new(), "{what}");
    };
    let step = whole.len() / 60 + 1;
    for at in (0..whole.len()).step_by(step) {
        let mut bytes = whole.clone();
        bytes[at] ^= 1 << (at % 8);
        check(&bytes, format!("bit {} of byte {at} flipped", at % 8)).await;
        check(&whole[..at], format!("cut at {at}")).await;
    }
    check(&[&whole[..], b"x"].concat(), "one byte more".into()).await;
    let missing = restore(&root.path().join("missing"), &data, 9).await.unwrap_err();
    assert_eq!(missing.code(), "backup-unreadable");
}

#[tokio::test(start_paused = true)]
async fn a_backup_is_not_restored_as_its_own_cluster_nor_into_a_full_directory_nor_misunderstood() {
    let root = TempDir::new().unwrap();
    let file = some_backup(root.path()).await;
    let target = root.path().join("own");
    let partial = PartialDir::create(&target, CLUSTER, 1, [9; 16]).unwrap();
    let restored = restore_backup::<KvStore>(&file, &Trust::AnySigner, partial.dir(), founder()).await;
    assert_eq!(restored.unwrap_err().code(), "restore-same-cluster");
    drop(partial);

    let full = restore(&file, &root.path().join("1"), 9).await.unwrap_err();
    assert_eq!(full.code(), "data-dir-not-empty", "{full}");

    // A backup of another application.
    let partial = PartialDir::create(&target, NEW, 1, [9; 16]).unwrap();
    let restored = restore_backup::<Other>(&file, &Trust::AnySigner, partial.dir(), founder()).await;
    assert_eq!(restored.unwrap_err().code(), "backup-not-understood");
    drop(partial);
    assert!(!target.exists() && !root.path().join("own.partial").exists());
}

/// Signature in a signed backup.
fn signature(backup: &[u8]) -> &[u8] {
    // The record, its length in 4 bytes, 8 bytes that mark a trailer, and the end of every snapshot.
    let end = backup.len() - SNAPSHOT_END_BYTES - 12;
    let len = u32::from_le_bytes(backup[end..end + 4].try_into().unwrap());
    &backup[end - len as usize..end]
}

#[tokio::test(start_paused = true)]
async fn a_signed_backup_proves_who_wrote_it_and_that_nothing_was_changed() {
    let root = TempDir::new().unwrap();
    let nodes = group(&Fabric::new(), 3).await;
    agreed_leader(&nodes).await;
    let file = root.path().join("signed");
    let unsigned = root.path().join("unsigned");
    save(nodes[0].backup(WAIT).await.unwrap(), &unsigned).await;
    let cluster = verify_backup(&unsigned, &Trust::AnySigner).unwrap().cluster;
    let certified = |name: &str| {
        let authority = CertificateAuthority::generate(cluster).unwrap();
        let issued = authority.issue(1).unwrap();
        let identity = NodeIdentity::from_pem(authority.cert_pem(), issued.cert_pem(), issued.key_pem());
        let ca = root.path().join(name);
        fs::write(&ca, authority.cert_pem()).unwrap();
        let authorities = Authorities::read(&ca, &Provider::default()).unwrap();
        (identity.unwrap(), Trust::Authorities(authorities))
    };
    let (signer, ours) = certified("ca.pem");
    put(&nodes[0], "a", "true").await;
    let backup = nodes[0].backup(WAIT).await.unwrap().signed_by(&signer).await;
    let backup = backup.unwrap();
    let bytes = backup.total_bytes();
    let crc32c = backup.checksum();
    save(backup, &file).await;
    let report = verify_backup(&file, &Trust::AnySigner).unwrap();
    assert_eq!((report.bytes, report.crc32c), (bytes, crc32c));
    let signature_of = |report: BackupReport| report.signature.unwrap();
    let found = signature_of(report);
    assert_eq!(found.signer, format!("rivven://{cluster}/node/1"));
    assert!(!found.is_trusted && signature_of(verify_backup(&file, &ours).unwrap()).is_trusted);

    // The same signature under another state.
    put(&nodes[0], "a", "forged").await;
    save(nodes[0].backup(WAIT).await.unwrap(), &unsigned).await;
    let other = fs::read(&unsigned).unwrap();
    let (state, end) = other.split_at(other.len() - SNAPSHOT_END_BYTES);
    let forged = Trailer::append(end, signature(&fs::read(&file).unwrap())).unwrap();
    let altered = root.path().join("altered");
    fs::write(&altered, [state, &forged].concat()).unwrap();
    let code = |result: Result<BackupReport, OfflineError>| result.unwrap_err().code().to_owned();
    assert_eq!(
        code(verify_backup(&altered, &Trust::AnySigner)),
        "backup-not-authentic"
    );
    assert_eq!(code(verify_backup(&altered, &ours)), "backup-not-authentic");
    assert_eq!(code(verify_backup(&unsigned, &ours)), "backup-not-signed");
    let (_, theirs) = certified("other.pem");
    assert_eq!(code(verify_backup(&file, &theirs)), "backup-not-authentic");

    restore(&file, &root.path().join("9"), 9).await.unwrap();
    let node = start_restored(&Fabric::new(), root.path()).await;
    assert_eq!(get(&node, "a").await.as_deref(), Some("true"));
}

struct Other;

impl rivven_raft::StateMachine for Other {
    type Command = ();
    type Response = ();
    type Snapshot = ();
    fn apply(&mut self, _ctx: &rivven_raft::ApplyCtx, (): ()) {}
    fn snapshot(&self) {}
    fn encode_snapshot((): &(), _out: &mut dyn std::io::Write) -> std::io::Result<()> {
        Ok(())
    }
    fn decode_snapshot(input: &mut dyn std::io::Read) -> std::io::Result<()> {
        let mut byte = [0];
        input.read_exact(&mut byte)?;
        Err(std::io::Error::other("not mine"))
    }
    fn restore(&mut self, (): ()) {}
}

/// An interrupted restore leaves some of the files, the last one truncated. No node starts from them, and the
/// next attempt succeeds.
#[tokio::test(start_paused = true)]
async fn a_restore_that_was_killed_at_any_step_is_repeated() {
    let root = TempDir::new().unwrap();
    let file = some_backup(root.path()).await;
    let whole = TempDir::new().unwrap();
    restore(&file, &whole.path().join("9"), 9).await.unwrap();
    let done = whole.path().join("9");
    let snapshot = names(&done.join("snapshots")).remove(0);
    let steps: [PathBuf; 4] = [
        "lock".into(),
        "identity.json".into(),
        "log.redb".into(),
        Path::new("snapshots").join(snapshot),
    ];
    for killed_at in 0..steps.len() {
        for cut in [0, 1, 2] {
            let target = TempDir::new().unwrap();
            let partial = target.path().join("9.partial");
            for (at, step) in steps[..=killed_at].iter().enumerate() {
                let mut bytes = fs::read(done.join(step)).unwrap();
                if at == killed_at {
                    bytes.truncate(bytes.len() * cut / 2);
                }
                let to = partial.join(step);
                fs::create_dir_all(to.parent().unwrap()).unwrap();
                fs::write(to, bytes).unwrap();
            }
            let data = target.path().join("9");
            assert!(!data.exists());
            restore(&file, &data, 9).await.unwrap();
            assert_eq!(names(target.path()), ["9"]);
            let node = start_restored(&Fabric::new(), target.path()).await;
            assert_eq!(get(&node, "119").await, Some("v".repeat(119)));
            let again = node.propose(KvCommand::put("more", "x")).await;
            assert!(again.is_ok(), "{again:?}");
            node.shutdown().await;
        }
    }
}
