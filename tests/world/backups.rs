//! Scheduled backups of a node whose disk is rolled back.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "written like a program of a user, which fails by panicking"
)]

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use rivven_cluster::{Cluster, disk};
use rivven_sim::{Volume, run};
use tokio::time::sleep;

#[test]
fn a_start_on_old_disks_with_a_longer_log_deletes_no_backup_of_the_lost_writes() {
    run(0, async |world| {
        let backups = tempfile::tempdir().unwrap();
        let dir = backups.path().to_owned();
        let is_scheduled = Arc::new(AtomicBool::new(false));
        let schedule = (Arc::clone(&is_scheduled), dir.clone());
        let hosts = world.cluster(1, move |node| {
            let (is_scheduled, dir) = &schedule;
            let mut config = node.config();
            if is_scheduled.load(Relaxed) {
                config.backup.dir = Some(dir.clone());
                config.backup.interval_minutes = Some(1);
                config.backup.keep = Some(1);
            }
            Cluster::start(config)
        });
        let host = hosts.await.remove(0);
        host.stop().await;
        let old = host.copy(Volume::DataDir);
        let mut lost = Vec::new();
        for writes in [1, 50] {
            // The rollback loses acknowledged writes on purpose.
            world.end_history();
            host.replace(Volume::DataDir, &old).await;
            is_scheduled.store(false, Relaxed);
            host.boot().await;
            let node = host.cluster().unwrap();
            node.wait_ready(Duration::from_secs(30)).await.unwrap();
            for _ in 0..writes {
                node.kv().put("k", "v").await.unwrap();
            }
            drop(node);
            host.kill().await;
            is_scheduled.store(true, Relaxed);
            host.boot().await;
            sleep(Duration::from_secs(150)).await;
            if lost.is_empty() {
                lost = disk::names(&dir).unwrap();
            }
        }
        let names = disk::names(&dir).unwrap();
        let set_aside = lost[0].replace(".backup", ".other-history.backup");
        assert!(names.len() == 2 && names.contains(&set_aside), "{names:?}");
    });
}
