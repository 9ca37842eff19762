//! Nodes with records on small file systems, which they and other programs fill.

mod file_systems;
mod volume;

use std::{fs, os::unix::fs::symlink, process::Command, time::Duration};

use anyhow::{Context as _, ensure};
use serde_json::Value;
use tokio::time::Instant;

use self::volume::Volume;
use crate::{
    streams::Shell,
    support::{LIMIT, prints, set_ulimit, until},
};

/// Time in which a deletion must have returned its bytes.
const FREED_WITHIN: Duration = Duration::from_secs(30);

/// Starts nodes whose data directories are volumes, and fills these with the topic `logs`.
async fn filled(nodes: u64, volume_mib: u64, topic: &str) -> Option<(Shell, Vec<Volume>)> {
    let harness = Shell::prepare(nodes);
    let Some(volumes) = (1..=nodes)
        .map(|_| Volume::mount(harness.dir(), volume_mib))
        .collect::<Option<Vec<_>>>()
    else {
        eprintln!("skipped: this system allows no mount of a small file system");
        return None;
    };
    for (node, volume) in (1..).zip(&volumes) {
        symlink(&volume.path, &harness.node(node).unwrap().spec().data_dir).unwrap();
    }
    let shell = Shell::start_prepared(harness).await;
    prints(&mut shell.admin(&format!("topic create logs {topic}")));
    // Each round appends over 3 MiB. The volume limits their number, so that a slow machine may take its time.
    for _ in 0..volume_mib / 3 {
        let is_full = until("a round is stored or refused", async || {
            let output = produce(&shell, 200).output()?;
            let errors = String::from_utf8(output.stderr)?;
            let is_full = errors.contains("is full");
            ensure!(is_full || output.status.success(), errors);
            Ok(is_full)
        });
        if is_full.await {
            return Some((shell, volumes));
        }
    }
    panic!("the nodes have accepted more than their volumes hold");
}

/// Command that appends records of 16 KiB, spread over the partitions.
fn produce(shell: &Shell, count: usize) -> Command {
    let line = |key| format!("{key}:{}\n", "x".repeat(16 << 10));
    let lines = String::from_iter((0..count).map(line));
    shell.client("app", "produce logs -K : --timeout 15s", lines.as_bytes())
}

fn nearly_full(shell: &Shell) -> anyhow::Result<Option<Value>> {
    let status: Value = serde_json::from_slice(&shell.admin("status -o json").output()?.stdout)?;
    let mut findings = status["findings"].as_array().context("no findings")?.iter();
    Ok(findings
        .find(|finding| finding["code"] == "store-nearly-full")
        .cloned())
}

async fn frees(volume: &Volume, mib: u64) {
    let began = Instant::now();
    let has_room = async || {
        let free = volume.free_mib();
        ensure!(free >= mib, "{free} MiB are free, not {mib}");
        Ok(())
    };
    until("the bytes return", has_room).await;
    assert!(began.elapsed() < FREED_WITHIN, "{:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn records_leave_room_for_keys_and_the_command_of_the_status_ends_a_full_disk() {
    // Replicas keep whole batches, and may exceed their retention size, so the advice is only sure to free a tenth of
    // the store. The store gets a quarter of the volume. At this size, that tenth is over 2 MiB and one batch.
    const VOLUME_MIB: u64 = 128;
    let topic = "--partitions 3 --set min-in-sync-replicas=2";
    let Some((mut shell, volumes)) = filled(3, VOLUME_MIB, topic).await else {
        return;
    };
    let free: Vec<u64> = volumes.iter().map(Volume::free_mib).collect();
    assert!(free.iter().all(|mib| *mib > VOLUME_MIB / 3), "{free:?}");
    shell.0.kill_all().unwrap();
    shell.0.start_all().unwrap();
    shell.0.wait_ready(&[1, 2, 3], LIMIT).await.unwrap();
    shell.app("kv put greeting hello", b"");

    let finding = until("the status warns", async || {
        let finding = nearly_full(&shell)?.context("no finding")?;
        ensure!(finding.to_string().contains("Largest topics: logs"), finding);
        Ok(finding)
    })
    .await;
    let command = finding["command"].as_str().unwrap();
    prints(&mut shell.admin(command.strip_prefix("rivven-node ").unwrap()));
    eprintln!("ran `{command}`, with {free:?} MiB free");
    // A follower that lagged when appends were refused had more room, and has caught up since.
    let when_full = free.iter().min().unwrap();
    for volume in &volumes {
        frees(volume, when_full + 2).await;
    }
    until("the finding ends", async || {
        nearly_full(&shell)?.map_or(Ok(()), |finding| Err(anyhow::anyhow!("{finding}")))
    })
    .await;
    let status = shell.admin("status -o json").output().unwrap().stdout;
    let status = String::from_utf8(status).unwrap();
    assert!(!status.contains("its store is full"), "{status}");
    until("appends go on", async || {
        ensure!(produce(&shell, 10).output()?.status.success());
        Ok(())
    })
    .await;
    shell.0.kill_all().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_goes_on_starts_and_frees_space_although_another_program_takes_every_byte() {
    let Some((mut shell, volumes)) = filled(1, 48, "--partitions 3 --replication-factor 1").await else {
        return;
    };
    let volume = &volumes[0];
    volume.fill();
    shell.trim("logs -p 0 --before -70");
    frees(volume, 5).await;
    assert_eq!(shell.app("consume logs -p 0 -e", b"").lines().count(), 70);

    volume.fill();
    shell.0.kill_all().unwrap();
    volume.fill();
    shell.0.start_all().unwrap();
    shell.0.wait_ready(&[1], LIMIT).await.unwrap();
    shell.app("kv put greeting hello", b"");

    // The other program takes what that start has released.
    shell.0.kill_all().unwrap();
    volume.fill();
    shell.0.start_all().unwrap();
    shell.0.wait_ready(&[1], LIMIT).await.unwrap();

    // Both ballasts are gone, so only whole segments can make the first room.
    shell.0.kill_all().unwrap();
    drop(fs::remove_file(volume.path.join("ballast")));
    drop(fs::remove_file(volume.path.join("records/ballast")));
    volume.fill();
    let offline = |words: &str| prints(shell.command(words).arg(volume.path.join("records")));
    offline("store trim --keep-mib 0 --plan");
    assert_eq!(volume.free_mib(), 0);
    offline("store trim --keep-mib 0 --yes-data-may-be-lost");
    assert!(volume.free_mib() >= 4, "{}", volume.free_mib());
    shell.0.start_all().unwrap();
    shell.0.wait_ready(&[1], LIMIT).await.unwrap();
    assert_eq!(shell.app("kv get greeting", b"").trim(), "hello");
    shell.0.kill_all().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn records_leave_file_descriptors_to_the_raft_log() {
    const MAX_FILES: usize = 128;
    let mut harness = Shell::prepare(1);
    set_ulimit(&mut harness, &format!("-n {MAX_FILES}")).await;
    let mut shell = Shell::start_prepared(harness).await;
    prints(&mut shell.admin("topic create logs --partitions 160 --replication-factor 1"));
    let lines = String::from_iter((0..1_000).map(|key| format!("{key}:record\n")));
    shell.app("produce logs -K : --timeout 60s", lines.as_bytes());

    let pid = shell.0.node(1).unwrap().pid().unwrap();
    let open = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count();
    assert!(open < MAX_FILES * 3 / 4, "{open} files are open");
    shell.0.kill_all().unwrap();
}
