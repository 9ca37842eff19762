//! Backups that fail, do not come, or will lack room.

use std::{fs, path::Path, time::Duration};

use cluster_rig::{Machine, Rig};
use rivven_cluster::{
    ClusterConfig,
    lifecycle::{BackupKind, BackupNote, BackupRun, BackupVolume},
    monitoring::ProblemKind,
};
use tokio::time::sleep;

use crate::operator::{Operator as _, healthy_cluster};

const MINUTE: Duration = Duration::from_secs(60);

/// Note of a job outside the cluster.
fn job(interval: Option<Duration>) -> BackupNote {
    BackupNote::new(BackupKind::Records, None, Path::new("/mnt/backups"), interval)
}

async fn report(rig: &Rig, job: &BackupNote, run: &BackupRun) {
    job.store(&rig.node(1).kv(), Some(run)).await.unwrap();
}

/// Provokes and resolves `backup-overdue`, `backup-job-failed`.
#[tokio::test(start_paused = true)]
async fn a_job_that_stays_away_or_fails_is_reported_by_all_nodes() {
    let rig = healthy_cluster(3).await;
    let job = job(Some(MINUTE / 2));
    report(&rig, &job, &BackupRun::now(None)).await;
    sleep(MINUTE * 3 / 4).await;
    assert_eq!(rig.node(2).health().await.findings, []);
    let found = rig.finds(2, ProblemKind::BackupOverdue).await;
    assert!(
        format!("{found:?}").contains("records in /mnt/backups"),
        "{found:?}"
    );
    report(&rig, &job, &BackupRun::now(None)).await;
    rig.healthy().await;

    report(&rig, &job, &BackupRun::now(Some("no leader".into()))).await;
    let found = rig.finds(3, ProblemKind::BackupJobFailed).await;
    assert!(format!("{found:?}").contains(&job.key()), "{found:?}");
    rig.node(1).kv().delete(job.key()).await.unwrap();
    rig.healthy().await;
}

/// Provokes and resolves `backup-old`.
#[tokio::test(start_paused = true)]
async fn a_single_backup_is_old_after_two_days() {
    let rig = healthy_cluster(1).await;
    let mut run = BackupRun::now(None);
    run.taken_s -= 2 * 86_400;
    report(&rig, &job(None), &run).await;
    rig.finds(1, ProblemKind::BackupOld).await;
    report(&rig, &job(None), &BackupRun::now(None)).await;
    rig.healthy().await;
}

/// Provokes and resolves `backup-volume-low`.
#[tokio::test(start_paused = true)]
async fn a_volume_is_low_before_a_backup_fails_but_not_after_one_large_run() {
    let rig = healthy_cluster(1).await;
    let job = job(Some(60 * MINUTE));
    let save = async |written_mib: u64, free_mib: Option<u64>| {
        let mut run = BackupRun::now(None);
        run.written_bytes = Some(written_mib << 20);
        run.versions_left = 6;
        run.free_bytes = free_mib.map(|mib| mib << 20);
        report(&rig, &job, &run).await;
        sleep(MINUTE / 6).await;
    };
    for written_mib in [1, 1, 100] {
        save(written_mib, Some(500)).await;
        assert_eq!(rig.node(1).health().await.findings, []);
    }
    save(100, Some(400)).await;
    rig.finds(1, ProblemKind::BackupVolumeLow).await;
    save(100, None).await;
    rig.healthy().await;
}

/// Provokes and resolves `backup-failed`.
#[tokio::test(start_paused = true)]
async fn a_backup_is_repeated_once_its_directory_exists() {
    let mut rig = Rig::simulated(1);
    let dir = rig.path().join("backups");
    rig.config_mut(1).backup.dir = Some(dir.clone());
    rig.boot(1).await;
    let found = rig.finds(1, ProblemKind::BackupFailed).await;
    let create = format!("mkdir -p {} && chown ", dir.display());
    assert!(found.command.starts_with(&create), "{found:?}");
    fs::create_dir(&dir).unwrap();
    rig.healthy().await;

    // A directory that vanishes may be on a volume that is no longer mounted. A new one would hide that.
    sleep(MINUTE / 6).await;
    fs::remove_dir_all(&dir).unwrap();
    rig.restart(1).await;
    sleep(MINUTE / 6).await;
    let found = rig.finds(1, ProblemKind::BackupFailed).await;
    assert_eq!(found.command, "df -h", "{found:?}");
}

#[tokio::test(start_paused = true)]
async fn a_new_founding_sets_the_backups_of_the_earlier_one_aside_at_once() {
    let mut rig = Rig::simulated(1);
    let dir = rig.path().join("backups");
    fs::create_dir(&dir).unwrap();
    rig.boot(1).await;
    rig.healthy().await;
    for _ in 0..50 {
        rig.node(1).kv().put("k", "v").await.unwrap();
    }
    let are_set_aside = async || {
        sleep(Duration::from_secs(30)).await;
        let names = rivven_cluster::disk::names(&dir).unwrap();
        let mut found: Vec<bool> = names.iter().map(|name| name.contains("other-history")).collect();
        found.sort_unstable();
        found
    };
    rig.config_mut(1).backup.dir = Some(dir.clone());
    rig.restart(1).await;
    assert_eq!(are_set_aside().await, [false]);
    rig.restart(1).await;
    assert_eq!(are_set_aside().await, [false]);
    rig.restart_on(Machine::new(1)).await;
    rig.order_founding(1);
    assert_eq!(are_set_aside().await, [false, true]);
}

#[tokio::test(start_paused = true)]
async fn a_new_founding_with_a_longer_log_deletes_no_backup_of_the_earlier_one() {
    let mut rig = Rig::simulated(1);
    let dir = rig.path().join("backups");
    fs::create_dir(&dir).unwrap();
    let mut lost = Vec::new();
    for writes in [1, 50] {
        rig.config_mut(1).backup = ClusterConfig::new(1).backup;
        if lost.is_empty() {
            rig.boot(1).await;
        } else {
            rig.restart_on(Machine::new(1)).await;
            rig.order_founding(1);
        }
        rig.healthy().await;
        for _ in 0..writes {
            rig.node(1).kv().put("k", "v").await.unwrap();
        }
        let backup = &mut rig.config_mut(1).backup;
        backup.dir = Some(dir.clone());
        backup.interval_minutes = Some(1);
        backup.keep = Some(1);
        rig.restart(1).await;
        sleep(MINUTE * 5 / 2).await;
        if lost.is_empty() {
            lost = rivven_cluster::disk::names(&dir).unwrap();
        }
    }
    let names = rivven_cluster::disk::names(&dir).unwrap();
    let set_aside = lost[0].replace(".backup", ".other-history.backup");
    assert!(names.len() == 2 && names.contains(&set_aside), "{names:?}");
}

#[tokio::test(start_paused = true)]
async fn a_schedule_writes_nothing_below_the_mount_point_of_an_absent_volume() {
    let mut rig = Rig::simulated(1);
    let dir = rig.path().join("backups");
    fs::create_dir(&dir).unwrap();
    rig.boot(1).await;
    rig.healthy().await;
    // A run has stored this key while a volume was mounted at the directory.
    let (key, _) = BackupVolume::of(&dir, Some(1)).forbidden_keys().remove(0);
    rig.node(1).kv().put(&key, "mounted").await.unwrap();
    rig.config_mut(1).backup.dir = Some(dir.clone());
    rig.restart(1).await;
    let found = rig.finds(1, ProblemKind::BackupFailed).await;
    assert!(format!("{found:?}").contains(&key), "{found:?}");
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);

    rig.node(1).kv().delete(key).await.unwrap();
    rig.healthy().await;
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_program_that_does_not_run_its_part_of_the_schedule_fails_its_backups() {
    let mut rig = Rig::simulated(1);
    let dir = rig.path().join("backups");
    fs::create_dir(&dir).unwrap();
    rig.config_mut(1).backup.dir = Some(dir);
    rig.config_mut(1).backup.copy_program = Some("copy".into());
    rig.boot(1).await;
    let found = rig.finds(1, ProblemKind::BackupFailed).await;
    assert!(
        format!("{found:?}").contains("rivven_backup::schedule"),
        "{found:?}"
    );
}
