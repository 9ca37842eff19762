//! A node on ext4, XFS and btrfs, which run out of space in every way. Each test prints a table of its cases.
//!
//! The tests need root, loop devices, `xfsprogs` and `btrfs-progs`, and fail without them. So they run only on request.

use std::{
    fs,
    io::{self, Write as _},
    os::unix::fs::symlink,
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context as _, ensure};
use rivven_cluster::{ClusterConfig, disk::Ballast};
use serde_json::Value;
use tokio::{
    runtime::Handle,
    sync::oneshot,
    task::{JoinHandle, spawn_blocking},
    time::{Instant, sleep},
};

use super::volume::Volume;
use crate::{
    streams::Shell,
    support::{LIMIT, connect, prints, said, until},
};

/// Size of a record, and the number of records in one command.
const RECORD_BYTES: usize = 64 << 10;
const RECORDS: usize = 256;

/// Size of the values that are written all the time.
const VALUE_BYTES: usize = 16 << 10;

/// Volume, and the way in which it becomes full.
#[derive(Clone, Copy)]
struct Case {
    /// Name that `doctor` must show.
    file_system: &'static str,
    how: &'static str,
    image_mib: u64,
    format: &'static str,
    /// Script that runs in the new file system. It makes the directory `data`, and may make `records`.
    prepare: &'static str,
    filler: Filler,
    /// Words that the warning must have.
    advice: &'static str,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Filler {
    Records,
    /// Records, of which a snapshot is taken afterwards.
    RecordsInSnapshot,
    /// Another program takes every byte.
    Bytes,
    /// Another program takes every inode.
    Inodes,
}

const EXT4: Case = Case {
    file_system: "ext4",
    how: "records",
    image_mib: 320,
    // No blocks are reserved for root, because the node runs as root.
    format: "mkfs.ext4 -q -m 0",
    prepare: "mkdir data",
    filler: Filler::Records,
    advice: "Enlarge the volume",
};
const XFS: Case = Case {
    file_system: "XFS",
    image_mib: 600,
    format: "mkfs.xfs -q",
    ..EXT4
};
const BTRFS: Case = Case {
    file_system: "btrfs",
    image_mib: 700,
    format: "mkfs.btrfs -q",
    prepare: "btrfs subvolume create data",
    ..EXT4
};
const QUOTA: Case = Case {
    how: "records, under a quota",
    image_mib: 40 << 10,
    prepare: "btrfs subvolume create data && btrfs quota enable . && btrfs qgroup limit 200M data",
    advice: "Raise the quota",
    ..BTRFS
};
const QUOTA_ON_SMALL_VOLUME: Case = Case {
    how: "records, under a quota on 2 GiB",
    image_mib: 2 << 10,
    prepare: "btrfs subvolume create data && btrfs quota enable . && btrfs qgroup limit 400M data",
    ..QUOTA
};
const QUOTA_OF_OTHERS: Case = Case {
    how: "another program, under a quota",
    filler: Filler::Bytes,
    advice: "raise the quota",
    ..QUOTA
};
const SNAPSHOT: Case = Case {
    how: "records, held by a snapshot",
    filler: Filler::RecordsInSnapshot,
    ..BTRFS
};
const SUBVOLUMES: Case = Case {
    how: "records, in a second subvolume",
    prepare: "btrfs subvolume create data && btrfs subvolume create records",
    ..BTRFS
};

const fn by_another_program(case: Case) -> Case {
    Case {
        how: "another program",
        filler: Filler::Bytes,
        advice: "free some space",
        ..case
    }
}

const fn without_inodes(case: Case, format: &'static str) -> Case {
    Case {
        how: "no inodes",
        format,
        filler: Filler::Inodes,
        advice: "`df -i`",
        ..case
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn the_advice_works_under_a_quota() {
    check_all(&[QUOTA]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn the_advice_works_on_every_file_system() {
    check_all(&[
        EXT4,
        by_another_program(EXT4),
        without_inodes(EXT4, "mkfs.ext4 -q -m 0 -N 1000"),
        XFS,
        by_another_program(XFS),
        without_inodes(XFS, "mkfs.xfs -q -i maxpct=1"),
        BTRFS,
        by_another_program(BTRFS),
        SNAPSHOT,
        SUBVOLUMES,
        QUOTA,
        QUOTA_ON_SMALL_VOLUME,
        QUOTA_OF_OTHERS,
    ])
    .await;
}

async fn check_all(cases: &[Case]) {
    #[expect(
        clippy::explicit_write,
        reason = "the test harness hides what `eprintln!` prints"
    )]
    let print = |line: &str| writeln!(io::stderr(), "{line}").unwrap();
    print("\n| File system | How it is full | Pause of keys | Advice | Did it work |\n|---|---|---|---|---|");
    let mut failures = 0;
    for &case in cases {
        #[expect(
            clippy::disallowed_methods,
            reason = "a case that fails must not end the table"
        )]
        let checked = spawn_blocking(move || Handle::current().block_on(check(case)));
        let cells = checked.await.unwrap_or_else(|error| {
            failures += 1;
            let cause = error.to_string();
            format!("| | no: {}", cause.split("\\n").next().unwrap_or_default())
        });
        print(&format!("| {} | {} | {cells} |", case.file_system, case.how));
    }
    assert_eq!(failures, 0);
}

/// Fills the volume, and follows the advice. Returns the last three cells of the table.
async fn check(case: Case) -> String {
    let mut site = Site::start(case).await;
    let keys = Keys::write(&site.shell).await;
    site.fill(case.filler).await;
    let warning = site.warning(case.advice).await;
    let pause = keys.stop().await;
    if matches!(case.filler, Filler::Records | Filler::RecordsInSnapshot) {
        site.check_reserve();
    }
    site.restart().await;

    let advice = match case.filler {
        Filler::Records => site.follow(&warning),
        Filler::RecordsInSnapshot => {
            site.volume.run("btrfs subvolume snapshot data snapshot");
            let first = site.follow(&warning);
            let second = site.warning("delete no more").await;
            assert!(!second.to_string().contains("topic change"), "{second}");
            site.volume
                .run("btrfs subvolume delete -c snapshot && btrfs subvolume sync .");
            format!("{first}; then: delete no more, remove snapshots")
        }
        Filler::Bytes | Filler::Inodes => {
            site.volume.run("rm -r data/other");
            case.advice.to_owned()
        }
    };
    site.recovers().await;

    // `store trim` deletes only records that a checkpoint names as committed.
    let checkpoint = site.records_dir.join("1-0/checkpoint");
    until("a checkpoint is saved", async || Ok(fs::metadata(&checkpoint)?)).await;
    // The file counts only once the replica's state names it. An append waits for that.
    site.produce(16).unwrap();

    // The last resort and the deletion of a topic work although another program has taken what the advice has freed.
    site.shell.0.kill_all().unwrap();
    site.take_all(case.filler);
    // Keeping a part of a segment needs new files.
    let keep_mib = u8::from(case.filler != Filler::Inodes);
    let mut trim = site.shell.command(&format!(
        "store trim --keep-mib {keep_mib} --yes-data-may-be-lost"
    ));
    let trimmed = prints(trim.arg(&site.records_dir).args(["-o", "json"]));
    let trimmed: Value = serde_json::from_str(&trimmed).unwrap();
    let topics = trimmed["topics"].as_array().unwrap();
    let has_shrunk = |topic: &Value| topic["kept_bytes"].as_u64() < topic["bytes"].as_u64();
    assert!(topics.iter().any(has_shrunk), "{trimmed}");
    site.restart().await;
    prints(&mut site.shell.admin("topic delete logs --yes"));
    site.shell.0.kill_all().unwrap();
    format!("{:.1} s | {advice} | yes", pause.as_secs_f64())
}

/// Node with the topic `logs` on a volume.
struct Site {
    shell: Shell,
    volume: Volume,
    data_dir: PathBuf,
    records_dir: PathBuf,
}

impl Site {
    async fn start(case: Case) -> Self {
        let harness = Shell::prepare(1);
        let volume = Volume::mount_image(harness.dir(), case.image_mib, case.format);
        volume.run(case.prepare);
        let data_dir = volume.path.join("data");
        symlink(&data_dir, &harness.node(1).unwrap().spec().data_dir).unwrap();
        let records_dir = Some(volume.path.join("records")).filter(|dir| dir.exists());
        let set_dir = |config: &mut ClusterConfig| {
            config.records.dir.clone_from(&records_dir);
            Ok(())
        };
        harness.configure(1, set_dir).unwrap();
        let shell = Shell::start_prepared(harness).await;
        prints(&mut shell.admin("topic create logs --partitions 2 --replication-factor 1"));
        let (checks, _) = said(shell.admin("doctor").output().unwrap());
        let named = format!("data directory on {};", case.file_system);
        assert!(checks.contains(&named), "{checks}");
        Self {
            shell,
            volume,
            records_dir: records_dir.unwrap_or_else(|| data_dir.join("records")),
            data_dir,
        }
    }

    /// Appends records, and returns the errors if that fails.
    fn produce(&self, count: usize) -> Result<(), String> {
        let line = |key| format!("{key}:{}\n", "x".repeat(RECORD_BYTES));
        let lines = String::from_iter((0..count).map(line));
        let mut command = self
            .shell
            .client("app", "produce logs -K : --timeout 5s", lines.as_bytes());
        match said(command.output().unwrap()) {
            (_, Some(0)) => Ok(()),
            (errors, _) => Err(errors),
        }
    }

    async fn fill(&self, filler: Filler) {
        self.produce(RECORDS).unwrap();
        if matches!(filler, Filler::Records | Filler::RecordsInSnapshot) {
            return until("appends are refused", async || {
                let errors = self.produce(RECORDS).err().context("accepted")?;
                ensure!(errors.contains("is full"), errors);
                Ok(())
            })
            .await;
        }
        let ballast = Ballast::of(&self.data_dir);
        let held = ballast.held();
        self.take_all(filler);
        if filler == Filler::Bytes {
            until("the keys need the ballast", async || {
                ensure!(ballast.held() < held, "it has {held} bytes");
                Ok(())
            })
            .await;
        }
    }

    /// Takes all inodes or all bytes, as another program would.
    fn take_all(&self, filler: Filler) {
        let dir = self.data_dir.join("other");
        fs::create_dir(&dir).unwrap();
        if filler == Filler::Inodes {
            let full = (0..u32::MAX).find_map(|name| fs::write(dir.join(name.to_string()), "").err());
            assert_eq!(full.unwrap().kind(), io::ErrorKind::StorageFull);
            return;
        }
        let mut file = fs::File::create(dir.join("bytes")).unwrap();
        // A file system may find more space after a sync.
        for bytes in [1 << 20, 64 << 10, 4 << 10, 4 << 10] {
            let chunk = vec![1; bytes];
            while file.write_all(&chunk).is_ok() {}
            drop(file.sync_all());
        }
    }

    /// Checks that the records have left room to the Raft log.
    fn check_reserve(&self) {
        let path = self.data_dir.join("reserve");
        fs::write(&path, vec![1; 48 << 20]).expect("the reserve is free");
        fs::remove_file(path).unwrap();
        assert!(Ballast::of(&self.data_dir).held() >= 32 << 20);
    }

    /// Findings of `status`, with their effects.
    fn findings(&self) -> anyhow::Result<Vec<Value>> {
        let status: Value = serde_json::from_slice(&self.shell.admin("status -o json").output()?.stdout)?;
        let mut open = status["findings"].as_array().cloned().context("no findings")?;
        let mut all = Vec::new();
        while let Some(finding) = open.pop() {
            open.extend(finding["effects"].as_array().into_iter().flatten().cloned());
            all.push(finding);
        }
        Ok(all)
    }

    async fn warning(&self, words: &str) -> Value {
        until("the status warns", async || {
            let findings = self.findings()?;
            let has_words = |finding: &&Value| finding["message"].to_string().contains(words);
            let found = findings.iter().find(has_words).cloned();
            found.with_context(|| format!("no {words:?} in {}", Value::from(findings)))
        })
        .await
    }

    /// Runs the command of a warning, and returns it.
    fn follow(&self, warning: &Value) -> String {
        let command = warning["command"].as_str().unwrap();
        let command = command.strip_prefix("rivven-node ").expect(command);
        prints(&mut self.shell.admin(command));
        format!("`{command}`")
    }

    /// Kills the node. The first start must work.
    async fn restart(&mut self) {
        self.shell.0.kill_all().unwrap();
        self.shell.0.start_all().unwrap();
        self.shell.0.wait_ready(&[1], LIMIT).await.unwrap();
        self.shell.app("kv put greeting hello", b"");
    }

    async fn recovers(&self) {
        until("appends go on", async || {
            self.produce(16).map_err(anyhow::Error::msg)
        })
        .await;
        until("the warnings end and the ballasts return", async || {
            for finding in self.findings()? {
                ensure!(!finding["code"].to_string().contains("full"), finding);
            }
            ensure!(Ballast::of(&self.data_dir).held() >= 32 << 20, "no ballast");
            ensure!(
                Ballast::of(&self.records_dir).held() > 0,
                "no ballast in the store"
            );
            Ok(())
        })
        .await;
    }
}

/// Client that keeps writing a key, and measures the longest time between two writes.
struct Keys {
    stop: oneshot::Sender<()>,
    longest_pause: JoinHandle<Duration>,
}

impl Keys {
    async fn write(shell: &Shell) -> Self {
        let client = connect(&shell.0, "keys").await;
        let (stop, mut stopped) = oneshot::channel();
        #[expect(clippy::disallowed_methods, reason = "a load beside the test")]
        let longest_pause = tokio::spawn(async move {
            let mut longest = Duration::ZERO;
            while stopped.try_recv() == Err(oneshot::error::TryRecvError::Empty) {
                let began = Instant::now();
                while let Err(error) = client.kv().put("key", vec![1; VALUE_BYTES]).await {
                    assert!(began.elapsed() < LIMIT, "keys have stopped: {error}");
                    sleep(Duration::from_millis(50)).await;
                }
                longest = longest.max(began.elapsed());
                sleep(Duration::from_millis(100)).await;
            }
            client.shutdown().await;
            longest
        });
        Self { stop, longest_pause }
    }

    async fn stop(self) -> Duration {
        drop(self.stop);
        self.longest_pause.await.unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_read_only_mount_names_the_settings_of_systemd() {
    for is_data_dir in [true, false] {
        let harness = Shell::prepare(1);
        let volume = Volume::mount_image(harness.dir(), 16, EXT4.format);
        volume.run("mount -o remount,ro \"$PWD\"");
        let set_dir = |config: &mut ClusterConfig| {
            let dir = Some(volume.path.join("dir"));
            match is_data_dir {
                true => config.data_dir = dir,
                false => config.records.dir = dir,
            }
            Ok(())
        };
        harness.configure(1, set_dir).unwrap();
        let config = harness.node(1).unwrap().spec().config.clone();
        let (errors, _) = said(
            Shell(harness)
                .command("run --config")
                .arg(config)
                .output()
                .unwrap(),
        );
        assert!(errors.contains("`ReadWritePaths=`"), "{errors}");
    }
}
