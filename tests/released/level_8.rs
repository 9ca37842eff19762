//! The data directory, the store and the backups that release 0.1.4 has written at feature level 8 open whole.
//!
//! The files have the data that the module `data` checks, and also the state [`Alarms`] and the settings of level 8.
//! The file `44cb7210-backups.rows` has a backup of the keys and states, one of the records, and the certificate of the
//! cluster's authority.

use std::{
    path::Path,
    time::{Duration, SystemTime},
};

use rivven_backup::{Archive, Backups, Progress, Selection};
use rivven_cluster::{
    Cluster, ClusterConfig, Consistency,
    offline::{self, RestoreMode, Signer},
    raft::features::{RIVVEN_FEATURE, RIVVEN_LEVEL},
};
use rivven_group::{Groups, Offset, PartitionId};
use rivven_log::{Log, LogOptions, SegmentStore};
use rivven_state::{Context, prelude::*};
use serde::{Deserialize, Serialize};

use crate::{
    data::{LIMIT, Words, check, check_events, check_restored_records, check_words, config},
    rows::unpack,
};

const BACKUPS: &str = include_str!("../golden/44cb7210-backups.rows");

/// Highest token that the release has given to a worker.
const TOKEN: u64 = 14;

const SETTINGS: [(&str, &str); 3] = [
    ("copy-bytes-per-second", "20MiB"),
    ("group-retention-time", "36500d"),
    ("state-size", "1GiB"),
];

/// State with a timer and a migration, which remembers the context of each command. The first start of the release ran
/// its version 1.
#[derive(Default, Serialize, Deserialize)]
struct Alarms {
    due: Option<SystemTime>,
    applied: Vec<Applied>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Applied {
    command: Command,
    index: u64,
    time: SystemTime,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Command {
    /// Sent with an idempotency key.
    Set,
    Ring,
    Migrate,
}

impl State for Alarms {
    type Command = Command;
    type Answer = ();
    type Query = ();
    type Reply = Vec<Applied>;
    const VERSION: u32 = 2;
    const USES_CONTEXT: bool = true;

    fn apply_with(&mut self, context: &Context, command: Command) {
        // The command of a timer can arrive again after a restart.
        if command == Command::Ring && self.due.is_none() {
            return;
        }
        let time = context.time();
        self.due = (command == Command::Set).then(|| time + Duration::from_millis(100));
        self.applied.push(Applied {
            command,
            index: context.index(),
            time,
        });
    }

    fn query(&self, (): ()) -> Vec<Applied> {
        self.applied.clone()
    }

    fn next_timer(&self) -> Option<(SystemTime, Command)> {
        Some((self.due?, Command::Ring))
    }

    fn migrations() -> Vec<(u32, Command)> {
        vec![(2, Command::Migrate)]
    }
}

async fn start(config: ClusterConfig, dir: &Path) -> Cluster {
    let store = SegmentStore::open(dir.join("records")).unwrap();
    let builder = Cluster::builder(config)
        .data_plane(Log::open(store, LogOptions::default()).unwrap())
        .state("words", Words::default())
        .state("alarms", Alarms::default());
    let node = builder.start().await.unwrap();
    rivven_group::serve(&node).unwrap();
    node.wait_ready(LIMIT).await.unwrap();
    node
}

/// Checks the states and the settings. The key `alarms` has the last reply that the release got from that state.
async fn check_level_8(node: &Cluster) {
    use Command::{Migrate, Ring, Set};

    check_words(node).await;
    let alarms = node.state::<Alarms>("alarms").unwrap();
    let applied = alarms.query(Linearizable, ()).await.unwrap();
    let commands = Vec::from_iter(applied.iter().map(|applied| applied.command));
    assert_eq!(commands, [Set, Ring, Migrate, Set, Ring]);
    let entry = node.kv().get("alarms", Consistency::Linearizable).await;
    let in_release: Vec<Applied> = serde_json::from_slice(&entry.unwrap().unwrap().value).unwrap();
    assert_eq!(applied, in_release);

    let map = node.partitions().assignments();
    for (name, value) in SETTINGS {
        assert_eq!(map.settings().get(name), Some(value));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_records_groups_and_states_of_release_0_1_4_open_whole() {
    for rows in [
        include_str!("../golden/44cb7210-stopped.rows"),
        include_str!("../golden/44cb7210-killed.rows"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        unpack(rows, dir.path());
        let config = config(dir.path());
        // The second start follows a crash at the newest level.
        for _ in 0..2 {
            let node = start(config.clone(), dir.path()).await;
            check_level_8(&node).await;
            check_events(&node).await;
            check(&node, TOKEN).await;
            node.finalize_feature(RIVVEN_FEATURE, RIVVEN_LEVEL).await.unwrap();
            node.kill().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signed_backup_of_keys_and_states_of_release_0_1_4_is_restored() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    unpack(BACKUPS, dir);
    let config = ClusterConfig::dev_cluster(dir.join("new"), 1).unwrap().remove(0);
    let authority = dir.join("ca.pem");
    let mode = RestoreMode::NewCluster(Signer::Authority(&authority));
    offline::restore(config.clone(), &dir.join("cluster.backup"), mode)
        .await
        .unwrap();

    let node = start(config, dir).await;
    check_level_8(&node).await;
    let entry = node.kv().get("key/1", Consistency::Linearizable).await;
    assert_eq!(entry.unwrap().unwrap().value, "value 1");
    let orders = node.partitions().assignments().topic("orders").unwrap().id;
    let billing = Groups::from(&node).group("billing").unwrap();
    let offset = billing.offset(PartitionId::of(orders, 1)).await;
    assert_eq!(offset.unwrap(), Some(Offset::new(4, "note")));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_records_of_release_0_1_4_is_restored() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    unpack(BACKUPS, dir);
    let saved = dir.join("saved-records");
    assert!(
        rivven_backup::verify(&saved, None, &Progress::default())
            .unwrap()
            .is_empty()
    );
    // Each start of the release has added one backup.
    assert_eq!(rivven_backup::list(&saved).unwrap().count(), 2);

    let config = ClusterConfig::dev_cluster(dir.join("new"), 1).unwrap().remove(0);
    let node = start(config, dir).await;
    let mut selection = Selection::default();
    let unchecked = Archive::open(&saved, &selection).unwrap();
    let backups = Backups::from(&node);
    let refused = backups.restore(unchecked, &[], &Progress::default()).await;
    assert_eq!(refused.unwrap_err().code(), "backup-authority-unusable");
    selection.accepts_any_signer = true;
    check_restored_records(&node, Archive::open(&saved, &selection).unwrap()).await;
    node.shutdown().await;
}
