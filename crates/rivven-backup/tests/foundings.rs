//! Two foundings that save into one directory, on real nodes.
#![allow(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]

use std::{fs, num::NonZeroUsize, path::Path};

use cluster_rig::Rig;
use rivven_backup::{Archive, Backups, Progress, SaveOptions, Selection, TopicInfo, list};
use rivven_cluster::{Client, Profile, TopicSpec};
use rivven_log::{Log, LogClient, LogOptions, PartitionLog, SegmentStore};

/// Cluster of one node, with the topic `orders`.
struct Shop {
    _rig: Rig,
    client: Client,
    orders: PartitionLog,
}

impl Shop {
    async fn found() -> Self {
        let mut rig = Rig::new(1);
        // A busy machine would not renew the short leases of the local profile in time.
        rig.configure(|config| config.profile = Profile::Lan);
        let store = SegmentStore::open(rig.path().join("records")).unwrap();
        rig.boot_with(1, Log::open(store, LogOptions::default()).unwrap())
            .await;
        rig.wait_ready().await;
        let spec = TopicSpec::new(1).replication_factor(1);
        rig.node(1)
            .partitions()
            .create_topic("orders", spec)
            .await
            .unwrap();
        let client = rig.client().await;
        // A client needs a grant to delete records, and a node does not.
        let orders = LogClient::from(rig.node(1)).partition("orders", 0).await.unwrap();
        Self {
            _rig: rig,
            client,
            orders,
        }
    }

    async fn append(&self, count: usize) {
        self.orders.append_all(vec!["order"; count]).await.unwrap();
    }

    /// Deletes all records, and appends one.
    async fn trim(&self) {
        let end = self.orders.offsets().await.unwrap().end;
        self.orders.delete_before(end).await.unwrap();
        self.append(1).await;
    }

    /// Saves as a job without an interval does, and keeps `keep` backups.
    async fn save(&self, dir: &Path, keep: usize) {
        let mut topic = TopicInfo::default();
        "orders".clone_into(&mut topic.name);
        // Foundings under the same certificates have the same cluster id.
        let mut options = SaveOptions::new("shop".to_owned(), vec![topic]);
        options.is_whole_cluster = true;
        options.keep = NonZeroUsize::new(keep);
        let backups = Backups::from(&self.client);
        let saved = backups.save(dir, &options, &Progress::default()).await.unwrap();
        assert!(saved.failures.is_empty(), "{saved:?}");
    }
}

/// Numbers of the backups in `dir`, each with whether it is set aside.
fn listed(dir: &Path) -> Vec<(u64, bool)> {
    let backups = list(dir).unwrap();
    backups
        .map(|backup| (backup.number, backup.is_other_history))
        .collect()
}

fn intact_records(dir: &Path, number: u64) -> u64 {
    let mut selection = Selection::default();
    selection.backup = Some(number);
    let archive = Archive::open(dir, &selection).unwrap();
    let records = archive.topics().first().unwrap().records();
    archive.verify(&Progress::default()).unwrap();
    records
}

/// Rewrites the manifests in `dir` as release 0.1.5 writes them, which names no founding.
fn remove_foundings(dir: &Path) {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    for path in paths.filter(|path| path.extension().is_some_and(|end| end == "manifest")) {
        let text = fs::read_to_string(&path).unwrap();
        let json = text
            .lines()
            .last()
            .unwrap()
            .replace("\"founding\"", "\"ignored\"");
        let checksum = crc32c::crc32c(json.as_bytes());
        fs::write(path, format!("rivven-records 1\n{checksum:08x}\n{json}")).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_founding_that_has_saved_elsewhere_and_trimmed_the_topic_deletes_no_backup_of_another() {
    let (first, second) = tokio::join!(Shop::found(), Shop::found());
    second.append(10).await;
    for has_foundings in [true, false] {
        let volume = tempfile::tempdir().unwrap();
        let dir = volume.path().join("saved");
        for _ in 0..2 {
            first.append(2).await;
            first.save(&dir, 2).await;
        }
        let records = intact_records(&dir, 2);
        if !has_foundings {
            remove_foundings(&dir);
        }

        second.save(&volume.path().join("elsewhere"), 1).await;
        second.trim().await;
        for _ in 0..2 {
            second.save(&dir, 1).await;
        }
        assert_eq!(listed(&dir), [(1, true), (2, true), (4, false)]);
        assert_eq!(intact_records(&dir, 2), records);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_founding_deletes_its_own_backups_also_if_they_name_no_founding() {
    let shop = Shop::found().await;
    shop.append(2).await;
    for (has_foundings, saves_elsewhere, trims) in
        [(true, true, true), (false, false, true), (false, true, false)]
    {
        let volume = tempfile::tempdir().unwrap();
        let dir = volume.path().join("saved");
        shop.save(&dir, 1).await;
        if !has_foundings {
            remove_foundings(&dir);
        }
        if saves_elsewhere {
            shop.save(&volume.path().join("elsewhere"), 1).await;
        }
        if trims {
            shop.trim().await;
        }
        shop.save(&dir, 1).await;
        assert_eq!(
            listed(&dir),
            [(2, false)],
            "{has_foundings} {saves_elsewhere} {trims}"
        );
    }
}
