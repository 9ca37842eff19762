//! A scheduled backup that lacks something never replaces the last one that has it.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use rivven_cluster::{
    Cluster, ClusterConfig,
    raft::{BackupReport, verify_backup},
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
        .then(|| verify_backup(&file).unwrap())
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
        assert!(keys.states.is_empty() && keys.services["rivven-state"].is_none());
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
fn the_keys_keep_their_last_versions_while_a_service_fails_and_the_node_restarts() {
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
        let before_restart = earlier();
        assert_eq!(before_restart.len(), 1);
        host.kill().await;
        host.boot().await;
        sleep(secs(20)).await;
        assert!(failure(&host).contains("out of order"));
        assert_eq!(earlier(), before_restart);

        is_broken.store(false, Ordering::SeqCst);
        sleep(secs(60)).await;
        assert_eq!((backups(&host).len(), incomplete(&host)), (1, None));
        let after_repair = earlier();
        assert_eq!(after_repair.len(), 1);
        assert!(after_repair > before_restart, "{after_repair:?}");
    });
}
