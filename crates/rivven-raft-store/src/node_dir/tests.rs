//! Tests of opening a data directory and of each error.

use std::{fs, process::Command};

use rivven_disk::{Ballast, SimulatedFiles, SimulatedVolume};

use super::*;

const OURS: ClusterId = ClusterId::from_random([1; 16]);
const RANDOM: [u8; 16] = [9; 16];

fn open(path: &Path) -> Result<NodeDir, NodeDirError> {
    NodeDir::open(path, OURS, 1, RANDOM)
}

fn refused(result: Result<NodeDir, NodeDirError>) -> (&'static str, String) {
    let error = result.expect_err("the directory must be refused");
    (error.code(), error.to_string())
}

#[test]
fn each_start_keeps_the_instance_and_raises_the_boot_epoch() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("a/b/1");
    for epoch in 1..=3 {
        let dir = NodeDir::open(&path, OURS, 1, [epoch; 16]).unwrap();
        assert_eq!(dir.instance(), InstanceId::from_random([1; 16]));
        assert_eq!(dir.boot_epoch(), BootEpoch(epoch.into()));
        assert_eq!((dir.cluster(), dir.node()), (OURS, 1));
        assert_eq!(dir.log_path(), path.join("log.redb"));
    }
}

#[test]
fn two_directories_are_two_instances() {
    let parent = tempfile::tempdir().unwrap();
    let one = NodeDir::open(parent.path().join("1"), OURS, 1, [1; 16]).unwrap();
    let two = NodeDir::open(parent.path().join("2"), OURS, 1, [2; 16]).unwrap();
    assert_ne!(one.instance(), two.instance());
}

#[test]
fn a_directory_is_open_once_at_a_time() {
    let parent = tempfile::tempdir().unwrap();
    let held = open(parent.path()).unwrap();
    let (code, message) = refused(open(parent.path()));
    assert_eq!(code, "data-dir-locked");
    assert!(message.contains("another process"), "{message}");
    drop(held);
    // The failed attempt does not count as a start.
    assert_eq!(open(parent.path()).unwrap().boot_epoch(), BootEpoch(2));
}

/// Runs as a child process of the next test, which has the directory open.
#[test]
fn child_process_tries_the_directory_of_its_parent() {
    if let Some(path) = std::env::var_os("RIVVEN_TEST_LOCKED_DIR") {
        assert_eq!(refused(open(Path::new(&path))).0, "data-dir-locked");
    }
}

#[test]
fn another_process_is_kept_out() {
    let parent = tempfile::tempdir().unwrap();
    let _held = open(parent.path()).unwrap();
    let output = Command::new(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "node_dir::tests::child_process_tries_the_directory_of_its_parent",
        ])
        .env("RIVVEN_TEST_LOCKED_DIR", parent.path())
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && printed.contains("1 passed"),
        "{printed}"
    );
}

#[test]
fn foreign_directories_are_refused_and_left_alone() {
    let parent = tempfile::tempdir().unwrap();
    drop(open(parent.path()).unwrap());
    let before = fs::read(parent.path().join("identity.json")).unwrap();

    let theirs = ClusterId::from_random([2; 16]);
    let (code, message) = refused(NodeDir::open(parent.path(), theirs, 1, RANDOM));
    assert_eq!(code, "data-dir-foreign-cluster");
    assert!(
        message.contains(&OURS.to_string()) && message.contains(&theirs.to_string()),
        "{message}"
    );

    let (code, message) = refused(NodeDir::open(parent.path(), OURS, 2, RANDOM));
    assert_eq!(code, "data-dir-foreign-node");
    assert!(
        message.contains("belongs to node 1, but this is node 2"),
        "{message}"
    );

    assert_eq!(fs::read(parent.path().join("identity.json")).unwrap(), before);
}

#[test]
fn a_path_that_cannot_be_written_is_named() {
    let parent = tempfile::tempdir().unwrap();
    let file = parent.path().join("file");
    fs::write(&file, "not a directory").unwrap();
    for path in [file.clone(), file.join("below")] {
        let (code, message) = refused(open(&path));
        assert_eq!(code, "data-dir-not-writable");
        assert!(message.contains(file.to_str().unwrap()), "{message}");
    }
}

#[test]
fn every_flipped_bit_of_the_identity_is_noticed() {
    let parent = tempfile::tempdir().unwrap();
    drop(open(parent.path()).unwrap());
    let path = parent.path().join("identity.json");
    let intact = fs::read(&path).unwrap();
    for bit in 0..intact.len() * 8 {
        let mut damaged = intact.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        match Identity::parse(&damaged, &path) {
            Err(error) => assert!(
                ["data-dir-identity-damaged", "data-dir-newer-format"].contains(&error.code()),
                "bit {bit}: {error}"
            ),
            // Whitespace between the fields is not significant.
            Ok(identity) => {
                assert!(intact[bit / 8].is_ascii_whitespace(), "bit {bit}");
                assert_eq!(
                    (identity.cluster, identity.node, identity.boot_epoch),
                    (OURS, 1, BootEpoch(1))
                );
            }
        }
    }
    for name in ["identity.json", "identity.copy"] {
        fs::write(parent.path().join(name), &intact[..intact.len() / 2]).unwrap();
    }
    assert_eq!(refused(open(parent.path())).0, "data-dir-identity-damaged");
}

#[test]
fn a_damaged_identity_is_restored_from_its_copy_and_no_boot_epoch_repeats() {
    let parent = tempfile::tempdir().unwrap();
    let first = open(parent.path()).unwrap();
    let instance = first.instance();
    let mut epoch = first.boot_epoch();
    drop(first);
    for content in [None, Some(""), Some("\0\0\0"), Some(r#"{"version": 1}"#)] {
        for path in ["identity.json", "identity.copy"].map(|name| parent.path().join(name)) {
            content
                .map_or_else(|| fs::remove_file(&path), |text| fs::write(&path, text))
                .unwrap();
            assert_eq!(
                NodeDir::open_existing(parent.path()).unwrap().instance(),
                instance
            );
            let dir = NodeDir::open(parent.path(), OURS, 1, [3; 16]).unwrap();
            assert_eq!(dir.instance(), instance);
            assert!(std::mem::replace(&mut epoch, dir.boot_epoch()) < epoch);
        }
    }
}

#[test]
fn the_progress_of_the_log_is_dropped_after_a_start_of_an_earlier_release() {
    let parent = tempfile::tempdir().unwrap();
    let [copy, progress] = ["identity.copy", "log.progress"].map(|name| parent.path().join(name));
    drop(open(parent.path()).unwrap());
    let first = fs::read(&copy).unwrap();
    fs::write(&progress, "outdated").unwrap();
    drop(open(parent.path()).unwrap());
    assert!(progress.exists());
    // An earlier release counts its start in `identity.json` alone.
    fs::write(&copy, first).unwrap();
    assert_eq!(open(parent.path()).unwrap().boot_epoch(), BootEpoch(3));
    assert!(!progress.exists());
}

#[test]
fn an_identity_of_a_newer_release_is_refused_by_its_version() {
    let parent = tempfile::tempdir().unwrap();
    fs::write(
        parent.path().join("identity.json"),
        r#"{"version": 3, "shape": "unknown"}"#,
    )
    .unwrap();
    let (code, message) = refused(open(parent.path()));
    assert_eq!(code, "data-dir-newer-format");
    assert!(message.contains("format version 3"), "{message}");
}

#[test]
fn a_much_larger_identity_of_a_newer_release_is_not_taken_for_damage() {
    let parent = tempfile::tempdir().unwrap();
    let text = format!(r#"{{"version": 3, "shape": "{}"}}"#, "x".repeat(60_000));
    fs::write(parent.path().join("identity.json"), text).unwrap();
    assert_eq!(refused(open(parent.path())).0, "data-dir-newer-format");
}

#[test]
fn the_copy_replaces_an_identity_on_a_bad_sector_but_hides_no_other_read_error() {
    let disk = SimulatedFiles::mount(1);
    let path = disk.path().join("identity.json");
    let instance = open(disk.path()).unwrap().instance();
    disk.make_unreadable(&path, 0).unwrap();
    let restored = NodeDir::open(disk.path(), OURS, 1, [3; 16]).unwrap();
    assert_eq!(restored.instance(), instance);
    drop(restored);
    rivven_disk::remove(&path).unwrap();
    rivven_disk::create_dir(&path).unwrap();
    assert_eq!(refused(open(disk.path())).0, "data-dir-not-readable");
}

#[test]
fn a_start_releases_the_ballast_only_if_less_than_its_size_is_free() {
    let disk = SimulatedFiles::mount(1);
    let volume = SimulatedVolume::of(&[disk.path()]);
    volume.set_size(16 << 20);
    drop(open(disk.path()).unwrap());
    ballast::hold(disk.path()).unwrap();
    let held_after_start = |free: u64| {
        volume.fill(free);
        drop(open(disk.path()).unwrap());
        Ballast::of(disk.path()).held()
    };
    assert_eq!(held_after_start(8 << 20), 2 << 20);
    assert_eq!(held_after_start(2 << 20), 2 << 20);
    // An eighth stays for the next start, unless that is too little to be of use.
    assert_eq!(held_after_start(1 << 20), 256 << 10);
    assert_eq!(held_after_start(0), 0);
}

#[test]
fn a_directory_has_room_for_the_free_bytes_and_for_a_part_of_its_ballast() {
    let disk = SimulatedFiles::mount(1);
    let volume = SimulatedVolume::of(&[disk.path()]);
    volume.set_size(64 << 20);
    let dir = open(disk.path()).unwrap();
    volume.fill(100_000);
    assert!(dir.has_room(100_000).unwrap());
    assert!(!dir.has_room(100_001).unwrap());
    assert_eq!(rivven_disk::space(disk.path()).unwrap().free, 100_000);

    volume.make_room();
    let ballast = Ballast::of(disk.path());
    ballast.hold(17 << 20).unwrap();
    volume.fill(0);
    assert!(dir.has_room(100_000).unwrap());
    // The size of two journals stays for a restart.
    assert!(!dir.has_room(2 << 20).unwrap());
    assert_eq!(ballast.held(), 16 << 20);
}

#[test]
fn a_log_without_an_identity_file_is_refused() {
    let parent = tempfile::tempdir().unwrap();
    fs::write(parent.path().join("log.redb"), "").unwrap();
    assert_eq!(refused(open(parent.path())).0, "data-dir-identity-missing");
}

mod log {
    //! Tests of when a log must already exist.

    use openraft::storage::RaftLogStorage;

    use super::*;
    use crate::{CodecError, put_u64};

    openraft::declare_raft_types!(
        pub(crate) Types:
            D = u64,
            R = (),
    );

    type Entry = openraft::type_config::alias::EntryOf<Types>;
    type LogId = openraft::type_config::alias::LogIdOf<Types>;
    type Vote = openraft::type_config::alias::VoteOf<Types>;
    type Membership = openraft::type_config::alias::StoredMembershipOf<Types>;

    /// Codec of a log that stays empty.
    struct Empty;

    impl EntryCodec<Types> for Empty {
        fn encode_entry(_: &Entry, _: &mut Vec<u8>) -> Result<(), CodecError> {
            Ok(())
        }
        fn decode_entry(_: LogId, _: &[u8]) -> Result<Entry, CodecError> {
            Err(CodecError::Truncated)
        }
        fn encode_log_id(id: &LogId, out: &mut Vec<u8>) {
            put_u64(out, id.index);
        }
        fn decode_log_id(_: &[u8]) -> Result<LogId, CodecError> {
            Err(CodecError::Truncated)
        }
        fn encode_vote(_: &Vote, _: &mut Vec<u8>) {}
        fn decode_vote(_: &[u8]) -> Result<Vote, CodecError> {
            Err(CodecError::Truncated)
        }
        fn encode_membership(_: &Membership, _: &mut Vec<u8>) -> Result<(), CodecError> {
            Ok(())
        }
        fn decode_membership(_: &[u8]) -> Result<Membership, CodecError> {
            Err(CodecError::Truncated)
        }
    }

    fn open_log(dir: &NodeDir) -> Result<RedbLogStore<Types, Empty>, StoreError> {
        dir.open_log(LogOptions::default())
    }

    #[tokio::test]
    async fn a_log_that_was_there_once_is_never_created_again() {
        let parent = tempfile::tempdir().unwrap();
        let dir = open(parent.path()).unwrap();
        assert!(!dir.has_log());
        for _ in 0..2 {
            let mut log = open_log(&dir).unwrap();
            assert!(dir.has_log());
            assert_eq!(log.get_log_state().await.unwrap(), openraft::LogState::default());
        }
        drop(dir);
        fs::remove_file(parent.path().join("log.redb")).unwrap();
        let dir = open(parent.path()).unwrap();
        assert!(dir.has_log());
        let error = open_log(&dir).unwrap_err();
        assert_eq!(error.code(), "log-missing");
        assert!(!dir.log_path().exists());
    }

    #[tokio::test]
    async fn a_simulated_disk_is_wiped_only_before_its_first_log() {
        let parent = tempfile::tempdir().unwrap();
        let dir = open(parent.path()).unwrap();
        let disk = SimulatedDisk::new(1);
        let start = || {
            dir.open_simulated_log::<Types, Empty>(&disk, LogOptions::default())
                .map(drop)
        };
        rivven_disk::replace(&disk.path().join(LOG_FILE), b"unfinished", 0o600).unwrap();
        start().unwrap();
        let notes = disk.path().join("notes");
        rivven_disk::replace(&notes, b"text", 0o600).unwrap();
        start().unwrap();
        assert!(rivven_disk::exists(&notes).unwrap());
        disk.wipe();
        assert_eq!(start().unwrap_err().code(), "log-missing");
    }

    #[test]
    fn the_log_of_another_directory_is_refused() {
        let parent = tempfile::tempdir().unwrap();
        let one = NodeDir::open(parent.path().join("1"), OURS, 1, [1; 16]).unwrap();
        let two = NodeDir::open(parent.path().join("2"), OURS, 1, [2; 16]).unwrap();
        drop(open_log(&one).unwrap());
        fs::copy(one.log_path(), two.log_path()).unwrap();
        assert_eq!(open_log(&two).unwrap_err().code(), "log-foreign");
    }
}

#[test]
fn a_directory_is_free_once_its_lock_is_dropped_although_a_child_process_begins() {
    let parent = tempfile::tempdir().unwrap();
    let file = fs::File::create(parent.path().join(LOCK_FILE)).unwrap();
    // Copy of the file that a child process holds between fork and exec.
    let inherited = file.try_clone().unwrap();
    let lock = DirLock(file.into());
    lock.0.try_lock(false).unwrap();
    assert_eq!(refused(open(parent.path())).0, "data-dir-locked");
    drop(lock);
    open(parent.path()).unwrap();
    drop(inherited);
}

#[cfg(unix)]
#[test]
fn files_of_earlier_releases_become_private() {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()).unwrap());
    let mode = |name: &str| fs::metadata(dir.path().join(name)).unwrap().permissions().mode() & 0o777;
    for name in ["log.redb", "identity.json", "lock", "notes"] {
        let file = fs::File::options()
            .append(true)
            .create(true)
            .open(dir.path().join(name));
        let readable = fs::Permissions::from_mode(0o644);
        file.unwrap().set_permissions(readable).unwrap();
    }
    fs::create_dir(dir.path().join("snapshots")).unwrap();
    for open_to_all in ["", "snapshots"] {
        fs::set_permissions(dir.path().join(open_to_all), fs::Permissions::from_mode(0o777)).unwrap();
    }
    drop(open(dir.path()).unwrap());
    assert_eq!(["", "snapshots"].map(mode), [0o755, 0o700]);
    assert_eq!(
        ["log.redb", "identity.json", "lock", "notes"].map(mode),
        [0o600, 0o600, 0o600, 0o644]
    );
}
