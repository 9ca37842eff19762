//! A scheduled backup that lacks something never replaces the last one that has it.

use std::{
    assert_matches,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use rivven_cluster::{
    Cluster, ClusterConfig,
    raft::recovery::{BackupReport, Trust, verify_backup},
    services::{BackupPart, Service, ServiceFuture, ServiceReport},
};
use rivven_sim::{Host, Node};
use rivven_state::prelude::*;
use tokio::time::sleep;

use crate::{
    state_simulation::{NAME, secs},
    states::{Command, FIRST, FIXED, Sum},
};

/// Settings with a backup each minute, of which one is kept.
fn config(node: &Node) -> ClusterConfig {
    let mut config = node.config();
    config.backup.dir.clone_from(&config.data_dir);
    config.backup.interval_minutes = Some(1);
    config.backup.keep = Some(1);
    config
}

fn backups(host: &Host<Cluster>) -> Vec<String> {
    let mut names = rivven_disk::names(&host.config().data_dir.unwrap()).unwrap();
    let cluster_id = host.cluster().unwrap().status().cluster_id;
    names.retain(|name| name.contains(&cluster_id) && name.ends_with(".backup"));
    names.sort();
    names
}

/// Report about the backup that lacks a service, if there is one.
fn incomplete(host: &Host<Cluster>) -> Option<BackupReport> {
    let cluster_id = host.cluster().unwrap().status().cluster_id;
    let file = host
        .config()
        .data_dir
        .unwrap()
        .join(format!("{cluster_id}-node-1-incomplete"));
    rivven_disk::exists(&file)
        .unwrap()
        .then(|| verify_backup(&file, &Trust::AnySigner).unwrap())
}

fn failure(host: &Host<Cluster>) -> String {
    host.cluster()
        .unwrap()
        .status()
        .backup
        .unwrap()
        .failure
        .unwrap_or_default()
}

#[test]
fn a_state_that_has_stopped_in_a_replay_replaces_no_backup() {
    rivven_sim::run(0, |world| async move {
        world.allow_panics("poison");
        let is_broken = Arc::new(AtomicBool::new(false));
        let shared = Arc::clone(&is_broken);
        let start = move |node: Node| {
            let builder = Cluster::builder(config(&node));
            let builder = match shared.load(Ordering::SeqCst) {
                true => builder.state(NAME, Sum::<FIRST>::default()),
                false => builder.state(NAME, Sum::<FIXED>::default()),
            };
            builder.start()
        };
        let host = world.cluster(1, start).await.remove(0);
        let sum = host.cluster().unwrap().state::<Sum<FIXED>>(NAME).unwrap();
        sum.propose(Command::Poison).await.unwrap();
        sleep(secs(70)).await;
        let good = backups(&host);
        assert_eq!(good.len(), 1);
        host.kill().await;
        is_broken.store(true, Ordering::SeqCst);
        host.boot().await;
        sleep(secs(130)).await;
        assert_eq!(backups(&host), good);
        let keys = incomplete(&host).unwrap();
        assert!(keys.states.is_empty() && keys.services["rivven-state-sum"].is_none());
        assert!(
            failure(&host).contains("node 1 may have acknowledged"),
            "{}",
            failure(&host)
        );
    });
}

struct Breakable(Arc<AtomicBool>);

impl Service for Breakable {
    fn name(&self) -> &str {
        "breakable"
    }

    fn report(&self) -> ServiceReport {
        ServiceReport::default()
    }

    fn backup(&self, _: bool) -> ServiceFuture<'_, Result<Vec<BackupPart>, String>> {
        Box::pin(async {
            match self.0.load(Ordering::SeqCst) {
                true => Err("out of order".to_owned()),
                false => Ok(vec![BackupPart::new("data", |out| out.write_all(b"data"))]),
            }
        })
    }
}

#[test]
fn the_keys_are_backed_up_beside_the_last_backup_with_a_failed_service() {
    rivven_sim::run(0, |world| async move {
        let is_broken = Arc::new(AtomicBool::new(false));
        let service = Arc::new(Breakable(Arc::clone(&is_broken)));
        let start = move |node: Node| Cluster::builder(config(&node)).service(service.clone()).start();
        let host = world.cluster(1, start).await.remove(0);
        sleep(secs(30)).await;
        let complete = backups(&host);
        is_broken.store(true, Ordering::SeqCst);
        sleep(secs(60)).await;
        let first = incomplete(&host).unwrap();
        assert_eq!(first.services["breakable"], None);
        host.cluster().unwrap().kv().put("a", "key").await.unwrap();
        sleep(secs(70)).await;
        assert!(incomplete(&host).unwrap().last.index > first.last.index);
        assert_eq!((complete.len(), backups(&host)), (1, complete));
        assert!(failure(&host).contains("out of order"));
        is_broken.store(false, Ordering::SeqCst);
        sleep(secs(60)).await;
        assert_eq!((backups(&host).len(), failure(&host)), (1, String::new()));
        assert_eq!(incomplete(&host), None);
    });
}

#[test]
fn the_keys_keep_their_last_versions_while_a_service_fails() {
    rivven_sim::run(0, |world| async move {
        let is_broken = Arc::new(AtomicBool::new(true));
        let service = Arc::new(Breakable(Arc::clone(&is_broken)));
        let start = move |node: Node| {
            let mut config = config(&node);
            config.backup.interval_minutes = Some(2);
            config.backup.keep = Some(2);
            Cluster::builder(config).service(service.clone()).start()
        };
        let host = world.cluster(1, start).await.remove(0);
        let earlier = || {
            let mut names = rivven_disk::names(&host.config().data_dir.unwrap()).unwrap();
            names.retain(|name| name.contains(".incomplete-"));
            names.sort();
            names
        };
        sleep(secs(140)).await;
        let before_repair = earlier();
        assert_eq!(before_repair.len(), 1);
        assert!(incomplete(&host).is_some());

        is_broken.store(false, Ordering::SeqCst);
        sleep(secs(60)).await;
        assert_eq!((backups(&host).len(), incomplete(&host)), (1, None));
        let after_repair = earlier();
        assert_eq!(after_repair.len(), 1);
        assert_ne!(after_repair, before_repair);
    });
}

/// Runs in real time, because the age of an incomplete backup is that of its signature, whose clock is not simulated.
#[tokio::test(flavor = "multi_thread")]
async fn a_restart_adds_no_incomplete_backup() {
    let rig = cluster_rig::Rig::new(1);
    let dir = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        let mut config = rig.config(1);
        config.backup.dir = Some(dir.path().into());
        let service = Arc::new(Breakable(Arc::new(AtomicBool::new(true))));
        let node = Cluster::builder(config).service(service).start().await.unwrap();
        let attempt = async {
            while node.status().backup.and_then(|backup| backup.failure).is_none() {
                sleep(std::time::Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(secs(60), attempt).await.unwrap();
        node.shutdown().await;
        let names = rivven_disk::names(dir.path()).unwrap();
        assert_matches!(&names[..], [name] if name.ends_with("-incomplete"));
    }
}
