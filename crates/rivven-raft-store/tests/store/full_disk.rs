//! Tests on a full file system: a small tmpfs, mounted in its own namespace, or a simulated volume.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use openraft::storage::RaftLogStorage;
use rivven_disk::{Ballast, SimulatedFiles, SimulatedVolume};
use rivven_raft_store::{NodeDir, verify};
use rivven_types::ClusterId;

use crate::{
    snapshots::{content, meta, open, write},
    support::{Codec, Store, Types, append, entries, inline, read_all, store_error, threaded, vote},
};

/// Environment variable with the path of the small file system; set only inside the namespace.
const INSIDE: &str = "RIVVEN_TEST_FULL_DISK";

const NAME: &str = "full_disk::a_log_on_a_full_file_system_refuses_and_goes_on_once_there_is_room";

/// Size of the file system.
const SIZE: &str = "size=6m";

/// Runs this test again in namespaces that permit mounting. `None` if the system forbids that.
fn run_inside(dir: &Path) -> Option<bool> {
    let script = format!(
        "mount -t tmpfs -o {SIZE} tmpfs '{0}' && exec '{1}' --exact {NAME} --nocapture",
        dir.display(),
        std::env::current_exe().unwrap().display()
    );
    for namespaces in [["--mount"].as_slice(), &["--user", "--map-root-user", "--mount"]] {
        let allowed = Command::new("unshare")
            .args(namespaces)
            .args(["sh", "-c", &format!("mount -t tmpfs tmpfs '{}'", dir.display())])
            .stderr(Stdio::null())
            .status();
        if allowed.is_ok_and(|status| status.success()) {
            let inside = Command::new("unshare")
                .args(namespaces)
                .args(["sh", "-c", &script])
                .env(INSIDE, dir)
                .output()
                .unwrap();
            let said = String::from_utf8_lossy(&inside.stdout);
            print!("{said}{}", String::from_utf8_lossy(&inside.stderr));
            return Some(inside.status.success() && said.contains("went on with"));
        }
    }
    None
}

#[tokio::test]
async fn a_log_on_a_full_file_system_refuses_and_goes_on_once_there_is_room() {
    if let Some(dir) = std::env::var_os(INSIDE) {
        fill_the_log(Path::new(&dir)).await;
        fill_with_snapshots(Path::new(&dir));
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    match run_inside(dir.path()) {
        Some(passed) => assert!(passed, "it failed inside"),
        None => println!("skipped: this system allows no mount of a small file system"),
    }
}

/// The replay needs more than the seven eighths of the ballast that a start releases at first.
#[tokio::test]
async fn the_first_start_after_a_kill_takes_the_whole_ballast_if_it_needs_that() {
    const COUNT: u64 = 20_000;
    let mut outcomes = Vec::new();
    for ballast_bytes in (1..=16).map(|halves: u64| halves << 19) {
        let disk = SimulatedFiles::mount(1);
        let volume = SimulatedVolume::of(&[disk.path()]);
        volume.set_size(64 << 20);
        let open_dir = || NodeDir::open(disk.path(), ClusterId::from_random([1; 16]), 1, [1; 16]).unwrap();
        let dir = open_dir();
        let mut store: Store = dir.open_log(inline()).unwrap();
        append(&mut store, entries(3, 0..COUNT / 2)).await.unwrap();
        append(&mut store, entries(3, COUNT / 2..COUNT)).await.unwrap();
        let ballast = Ballast::of(disk.path());
        ballast.hold(ballast_bytes).unwrap();
        disk.kill();
        drop((store, dir));
        volume.fill(0);

        let opened: Result<Store, _> = open_dir().open_log(inline());
        outcomes.push((opened.is_ok(), ballast.held()));
        match opened {
            Ok(mut store) => assert_eq!(read_all(&mut store).await.unwrap(), entries(3, 0..COUNT)),
            Err(error) => assert_eq!((error.code(), ballast.held()), ("disk-full", 0)),
        }
    }
    assert!(outcomes.contains(&(true, 0)), "{outcomes:?}");
}

async fn fill_the_log(dir: &Path) {
    let path = dir.join("log.redb");
    let ballast = dir.join("ballast");
    fs::write(&ballast, vec![1; 2 << 20]).unwrap();
    let mut store = Store::open(&path, threaded()).unwrap();
    store.save_vote(&vote(3)).await.unwrap();
    let mut acknowledged = 0;
    let (error, took) = loop {
        let begin = tokio::time::Instant::now();
        match append(&mut store, entries(3, acknowledged..acknowledged + 50)).await {
            Ok(()) => acknowledged += 50,
            Err(error) => break (error, begin.elapsed()),
        }
        assert!(acknowledged < 1_000_000, "the file system is not small");
    };
    assert!(took < Duration::from_secs(1), "refused after {took:?}");
    assert!(error.to_string().contains("disk is full"), "{error}");
    let refused = store.save_vote(&vote(4)).await.unwrap_err();
    assert_eq!(store_error(&refused).code(), "disk-full");
    assert_eq!(store.monitor().failure().unwrap().code(), "disk-full");
    drop(store);

    // On a full disk, opening may fail, or succeed and fail later, but acknowledged entries are never lost.
    if let Ok(mut store) = Store::open(&path, threaded()) {
        assert!(read_all(&mut store).await.unwrap().len() as u64 >= acknowledged);
    }
    fs::remove_file(&ballast).unwrap();
    let mut store = Store::open(&path, threaded()).unwrap();
    let found = read_all(&mut store).await.unwrap();
    let next = found.len() as u64;
    assert!(next >= acknowledged, "{next} of {acknowledged} entries are left");
    assert_eq!(found, entries(3, 0..next));
    append(&mut store, entries(3, next..next + 50)).await.unwrap();
    drop(store);
    assert_eq!(verify::<Types, Codec>(&path).unwrap().entries, next + 50);
    println!("went on with entry {next} after {acknowledged} were acknowledged");
    fs::remove_file(&path).unwrap();
}

fn fill_with_snapshots(dir: &Path) {
    let elsewhere = tempfile::tempdir().unwrap();
    let sent = write(&open(elsewhere.path()), 50, 8 << 20);
    let store = open(&dir.join("snapshots"));
    write(&store, 10, 100);
    let error = store
        .write(&meta(20), |out| out.write_all(&content(20, 8 << 20)))
        .unwrap_err();
    assert_eq!(error.code(), "snapshot-io", "{error}");

    let mut receiver = store.receive(sent.transfer()).unwrap();
    let error = loop {
        let piece = sent.read_transfer(receiver.offset(), 1 << 20).unwrap();
        if let Err(error) = receiver.write(&piece) {
            break error;
        }
    };
    assert_eq!(error.code(), "snapshot-io", "{error}");
    drop(receiver);
    // The failed snapshots do not occupy space that the log needs.
    assert_eq!(fs::read_dir(dir.join("snapshots")).unwrap().count(), 1);
    assert_eq!(store.latest().unwrap().index(), Some(10));
}
