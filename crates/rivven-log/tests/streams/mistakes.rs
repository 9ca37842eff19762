//! Stores and machines that are empty, old or another's destroy, mix and hide nothing.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use rivven_cluster::{
    ClusterConfig, HealthState, NodeId, TopicSpec,
    duties::MetadataOnly,
    membership::{MemberChange, MemberOptions},
    offline::{self, RestoreMode, Signer},
};
use rivven_log::{LogClient, PartitionLog, SetAside};
use tokio::time::{Instant, sleep};

use crate::nodes::{LogNodes, TIMEOUT, append, check, record, until};

fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().flatten() {
        match entry.path().is_dir() {
            true => copy(&entry.path(), &to.join(entry.file_name())),
            false => drop(fs::copy(entry.path(), to.join(entry.file_name())).unwrap()),
        }
    }
}

/// Place of the directory `dir` while it is away.
fn away(dir: &Path) -> PathBuf {
    format!("{}.away", dir.display()).into()
}

fn unmount(dir: &Path) {
    fs::rename(dir, away(dir)).unwrap();
}

fn mount(dir: &Path) {
    fs::remove_dir_all(dir).unwrap();
    fs::rename(away(dir), dir).unwrap();
}

/// Waits until the partition has no leader because of missing storage, and returns the message.
async fn lack(rig: &LogNodes) -> String {
    let deadline = Instant::now() + TIMEOUT;
    let lacking = || {
        let map = rig.any().partitions().assignments();
        (map.partition("log", 0)?.lacking().count() > 0).then_some(())
    };
    until("a replica lacks data", lacking).await;
    rig.wait_ready().await;
    loop {
        let health = rig.any().health().await;
        let is_it = |message: &String| message.contains("missing or older");
        if let Some(message) = health
            .findings
            .iter()
            .map(|finding| finding.message.clone())
            .find(is_it)
        {
            assert_eq!(health.state, HealthState::Unhealthy);
            return message;
        }
        assert!(Instant::now() < deadline, "{health:?}");
        sleep(Duration::from_millis(100)).await;
    }
}

async fn open(rig: &LogNodes, timeout: Duration) -> PartitionLog {
    rig.any().wait_ready(TIMEOUT).await.unwrap();
    let client = LogClient::from(rig.any()).with_timeout(timeout);
    client.partition("log", 0).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_whose_stores_are_all_missing_waits_until_one_returns() {
    // A store without a directory is known by its positions alone, and after a crash only the label tells.
    for is_plain in [false, true] {
        let mut rig = if is_plain {
            LogNodes::plain(3).await
        } else {
            LogNodes::start(3).await
        };
        let log = rig.create(&[]).await;
        append(&log, 0..20).await;
        rig.whole(20).await;
        if is_plain {
            rig.kill_all().await
        } else {
            rig.stop_all().await
        }
        (1..=3).for_each(|node| unmount(&rig.store_dir(node)));
        rig.boot_all().await;
        let message = lack(&rig).await;
        assert!(
            is_plain || message.contains("log/0 lacks the acknowledged offsets 0 to"),
            "{message}"
        );
        open(&rig, Duration::from_secs(1))
            .await
            .append("new")
            .await
            .unwrap_err();
        for node in 1..=3 {
            rig.stop(node).await;
            mount(&rig.store_dir(node));
            rig.boot(node).await;
            rig.node(node).wait_ready(TIMEOUT).await.unwrap();
        }
        rig.whole(20).await;
        check(&log, 0..20).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn first_stores_lack_nothing_of_a_topic_that_is_older() {
    let mut rig = LogNodes::start_wrapped(3, false, |_| {}, |_, _| MetadataOnly).await;
    rig.stores.clear();
    let spec = TopicSpec::new(1).replication_factor(3);
    rig.any().partitions().create_topic("log", spec).await.unwrap();
    for node in 1..=3 {
        rig.stop(node).await;
        rig.boot(node).await;
        rig.wait_ready().await;
    }
    rig.whole(0).await;
    let log = open(&rig, TIMEOUT).await;
    append(&log, 0..5).await;
    check(&log, 0..5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_store_that_is_left_fills_the_missing_ones_unaided() {
    let mut rig = LogNodes::plain(3).await;
    let log = rig.create(&[]).await;
    append(&log, 0..20).await;
    let [leader, second, _] = rig.whole(20).await;
    rig.kill_all().await;
    [leader, second]
        .iter()
        .for_each(|node| unmount(&rig.store_dir(*node)));
    rig.boot_all().await;
    rig.whole(20).await;
    check(&log, 0..20).await;
}

/// Provokes and resolves `data-set-aside`.
#[tokio::test(flavor = "multi_thread")]
async fn records_that_return_after_their_loss_was_accepted_are_set_aside_and_can_be_replayed() {
    let mut rig = LogNodes::plain(3).await;
    let log = rig.create(&[]).await;
    append(&log, 0..30).await;
    rig.whole(30).await;
    rig.stop_all().await;
    (1..=3).for_each(|node| unmount(&rig.store_dir(node)));
    rig.boot_all().await;
    lack(&rig).await;
    rig.any()
        .partitions()
        .elect_unclean("log", 0, 1, "gone")
        .await
        .unwrap();
    let log = open(&rig, TIMEOUT).await;
    assert_eq!(log.append("new").await.unwrap(), 0);
    rig.whole(1).await;

    let store = rig.store_dir(3);
    rig.stop(3).await;
    mount(&store);
    rig.options.set_aside_bytes = 100_000;
    rig.boot(3).await;
    let message = until("the limit is named", || rig.problem("plane-impaired")).await;
    assert!(message.contains("100000 bytes of `set_aside_bytes`"), "{message}");
    assert_eq!(rig.replica(3).unwrap().offsets, 0..30);

    rig.stop(3).await;
    rig.options.set_aside_bytes = 1 << 20;
    rig.boot(3).await;
    rig.whole(1).await;
    let message = until("the file is named", || {
        rig.problem(rivven_log::findings::DATA_SET_ASIDE.code)
    })
    .await;
    assert!(message.contains("offsets 0 to 29 of log/0"), "{message}");
    let file = SetAside::list(&store).unwrap().remove(0);
    for _ in 0..2 {
        assert_eq!(file.replay(&LogClient::from(rig.any())).await.unwrap(), 30);
    }
    assert_eq!(log.offsets().await.unwrap(), 0..31);
    assert!(log.follow(30).next().await.unwrap().value == record(29));

    // The first topic of another cluster has the same id.
    let other = LogNodes::plain(1).await;
    let theirs = other.create(&[]).await;
    let client = LogClient::from(other.any());
    let error = file.replay(&client).await.unwrap_err().to_string();
    assert!(error.contains("records of another cluster"), "{error}");
    assert_eq!(theirs.offsets().await.unwrap(), 0..0);
    assert_eq!(file.replay_to(&client, "log").await.unwrap(), 30);
    check(&theirs, 0..30).await;

    fs::remove_file(file.path()).unwrap();
    until("the problem is over", || {
        rig.problem("data-set-aside").is_none().then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_whose_data_directory_was_replaced_does_not_pass_for_the_next_leader() {
    let mut rig = LogNodes::plain(3).await;
    let spec = TopicSpec::new(1).replication_factor(2);
    rig.any().partitions().create_topic("log", spec).await.unwrap();
    append(&open(&rig, TIMEOUT).await, 0..10).await;
    let both = || <[NodeId; 2]>::try_from(rig.in_sync()).ok();
    let [emptied, replaced] = until("two replicas are in sync", both).await;
    rig.kill_all().await;
    unmount(&rig.store_dir(emptied));
    unmount(&rig.data_dir(replaced));
    rig.boot_all().await;
    let member = rig.node(emptied);
    let change = MemberChange::Replace { node: replaced };
    member.wait_ready(TIMEOUT).await.unwrap();
    let deadline = Instant::now() + TIMEOUT;
    let options = MemberOptions {
        force: Some("lost".into()),
        ..MemberOptions::default()
    };
    while let Err(error) = member.change_membership(change, options.clone()).await {
        assert!(Instant::now() < deadline, "{error}");
        sleep(Duration::from_millis(100)).await;
    }
    let message = lack(&rig).await;
    assert!(
        message.contains("--accept-loss") && !message.contains("Start "),
        "{message}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_best_copy_is_set_aside_if_its_replica_has_moved_away_after_an_unclean_election() {
    let mut rig = LogNodes::plain(3).await;
    let (log, [best, behind]) = rig.create_on_two(0..10).await;
    rig.stop(behind).await;
    append(&log, 10..20).await;
    rig.stop(best).await;
    rig.boot(behind).await;
    let cluster = rig.node(behind).clone();
    cluster.wait_ready(TIMEOUT).await.unwrap();
    cluster
        .partitions()
        .elect_unclean("log", 0, behind, "gone")
        .await
        .unwrap();
    cluster.partitions().set_weight(best, Some(0)).await.unwrap();
    let has_moved = || {
        let map = cluster.partitions().assignments();
        map.partition("log", 0)?
            .replicas()
            .all(|node| node != best)
            .then_some(())
    };
    until("the replica has moved", has_moved).await;
    rig.boot(best).await;
    until("it is deleted", || rig.segments(best).is_empty().then_some(())).await;
    let files = SetAside::list(&rig.store_dir(best)).unwrap();
    assert_eq!(files[0].to_string(), "offsets 10 to 19 of log/0");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_copy_is_kept_after_an_unclean_election_although_it_cannot_be_opened() {
    let mut rig = LogNodes::plain(3).await;
    let id = {
        let log = rig.create(&[]).await;
        append(&log, 0..10).await;
        log.topic_id()
    };
    rig.whole(10).await;
    rig.stop_all().await;
    fs::remove_file(rig.segments(1)[0].with_file_name("state")).unwrap();
    (2..=3).for_each(|node| unmount(&rig.store_dir(node)));
    rig.boot_all().await;
    rig.node(2).wait_ready(TIMEOUT).await.unwrap();
    until("the replica has failed", || rig.problem("replica-failed")).await;
    let is_recorded = || {
        rig.node(2)
            .partitions()
            .assignments()
            .partition("log", 0)?
            .failed()
            .next()
    };
    until("the failure is recorded", is_recorded).await;
    rig.node(3).wait_ready(TIMEOUT).await.unwrap();
    rig.any()
        .partitions()
        .elect_unclean("log", 0, 2, "gone")
        .await
        .unwrap();
    open(&rig, TIMEOUT).await.append("new").await.unwrap();
    let message = until("the replica is kept", || rig.problem("plane-impaired")).await;
    assert!(message.contains("rivven-node store salvage"), "{message}");
    rig.stop(1).await;
    rivven_log::offline::salvage(&rig.store_dir(1), (id, 0)).unwrap();
    rig.boot(1).await;
    rig.whole(1).await;
    assert_eq!(
        SetAside::list(&rig.store_dir(1)).unwrap()[0].to_string(),
        "offsets 0 to 9 of log/0"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_is_newer_than_all_data_directories_is_refused() {
    let mut rig = LogNodes::plain(1).await;
    let data = rig.data_dir(1);
    rig.stop(1).await;
    copy(&data, &away(&data));
    rig.boot(1).await;
    rig.any().wait_ready(TIMEOUT).await.unwrap();
    append(&rig.create(&[]).await, 0..1).await;
    rig.stop(1).await;
    mount(&data);
    rig.boot(1).await;
    let message = until("the store is refused", || rig.problem("foreign-store")).await;
    assert!(
        message.contains("topic id 0, which was not given out here"),
        "{message}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_that_was_reset_does_not_outrank_the_crashed_ones() {
    let mut rig = LogNodes::plain(3).await;
    let log = rig.create(&[]).await;
    append(&log, 0..10).await;
    rig.whole(10).await;
    let dirs = [rig.store_dir(3), rig.data_dir(3)];
    rig.stop(3).await;
    dirs.iter().for_each(|dir| copy(dir, &away(dir)));
    rig.boot(3).await;
    rig.node(3).wait_ready(TIMEOUT).await.unwrap();
    append(&log, 10..20).await;
    rig.whole(20).await;
    rig.kill_all().await;
    dirs.iter().for_each(|dir| mount(dir));
    rig.boot_all().await;
    append(&log, 20..30).await;
    check(&log, 0..30).await;
}

/// Provokes and resolves `foreign-store`.
#[tokio::test(flavor = "multi_thread")]
async fn the_store_of_another_node_or_cluster_is_refused_and_left_alone() {
    let (mut ours, mut theirs) = tokio::join!(LogNodes::plain(1), LogNodes::plain(2));
    append(&ours.create(&[("x-retention-bytes", "1")]).await, 0..1).await;
    let spec = TopicSpec::new(1).replication_factor(2);
    theirs.any().partitions().create_topic("log", spec).await.unwrap();
    append(&open(&theirs, TIMEOUT).await, 0..100).await;
    tokio::join!(ours.stop_all(), theirs.stop_all());
    let store = ours.store_dir(1);
    let segments = theirs.segments(1).len();
    unmount(&store);

    fs::rename(theirs.store_dir(2), &store).unwrap();
    let error = ours.try_boot(1).await.unwrap_err();
    assert_eq!(error.code(), "foreign-store");
    fs::remove_dir_all(&store).unwrap();

    fs::rename(theirs.store_dir(1), &store).unwrap();
    ours.boot(1).await;
    let message = until("the store is refused", || ours.problem("foreign-store")).await;
    assert_eq!(message.matches("node 1 of cluster").count(), 2, "{message}");
    let unready = ours.any().wait_ready(Duration::from_secs(1)).await.unwrap_err();
    assert!(unready.to_string().contains(&message), "{unready}");
    assert_eq!(ours.segments(1).len(), segments, "our retention has applied");
    ours.stop_all().await;

    mount(&store);
    ours.boot(1).await;
    check(&open(&ours, TIMEOUT).await, 0..1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stores_follow_a_restore_and_a_short_leader_takes_over_the_records_of_the_others() {
    let mut rig = LogNodes::plain(3).await;
    let log = rig.create(&[]).await;
    append(&log, 0..10).await;
    rig.whole(10).await;
    let mut backup = rig.any().backup(TIMEOUT).await.unwrap();
    let mut bytes = Vec::new();
    while let Some(chunk) = backup.next().await.unwrap() {
        bytes.extend(chunk);
    }
    drop(backup);
    let file = rig.path().join("backup");
    fs::write(&file, bytes).unwrap();
    rig.stop(1).await;
    // More than one call carries.
    append(&log, 10..150).await;
    rig.stop_all().await;

    let stores: Vec<_> = (1..=3).map(|node| rig.store_dir(node)).collect();
    let configs = ClusterConfig::dev_cluster(rig.path().join("restored"), 3).unwrap();
    for (mut new, store) in configs.into_iter().zip(&stores) {
        let node = new.node_id;
        let config = rig.config_mut(node);
        new.raft.election_timeout_min_ms = config.raft.election_timeout_min_ms;
        *config = new;
        fs::rename(store, config.data_dir.as_ref().unwrap().with_extension("log")).unwrap();
    }
    offline::restore(rig.config(1), &file, RestoreMode::NewCluster(Signer::Any))
        .await
        .unwrap();
    rig.boot_all().await;
    let is_active = |node: NodeId| {
        let map = rig.any().partitions().assignments();
        let me = rig.node(node).me();
        map.node(node)
            .is_some_and(|of| of.registration.start() == me && of.status.as_str() == "active")
    };
    until("all have joined", || (1..=3).all(is_active).then_some(())).await;
    let positions = rig.any().partitions().positions("log", 0).await.unwrap();
    assert!(
        positions
            .values()
            .map(|position| position.offset)
            .eq([10, 150, 150]),
        "{positions:?}"
    );
    rig.any()
        .partitions()
        .elect_unclean("log", 0, 1, "restore")
        .await
        .unwrap();
    let log = open(&rig, TIMEOUT).await;
    append(&log, 150..160).await;
    check(&log, 0..160).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stores_that_are_deleted_under_all_running_nodes_are_filled_from_the_open_files() {
    let mut rig = LogNodes::start_as(3, true, |options| {
        options.upkeep_interval = Duration::from_secs(1)
    })
    .await;
    let log = rig.create(&[]).await;
    append(&log, 0..20).await;
    rig.whole(20).await;
    let has_file = |rig: &LogNodes, node, name| rig.store_dir(node).join("0-0").join(name).exists();
    (1..=3).for_each(|node| unmount(&rig.store_dir(node)));
    let are_back = || (1..=3).all(|node| has_file(&rig, node, "state")).then_some(());
    until("all stores are written again", are_back).await;
    rig.whole(20).await;
    rig.kill_all().await;
    rig.boot_all().await;
    check(&log, 0..20).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_last_copy_without_files_is_read_and_takes_no_appends() {
    let rig = LogNodes::start(1).await;
    let log = rig.create(&[]).await;
    let dir = rig.store_dir(1);
    // The worst moment: after the check of the files, and before a write that needs the directory.
    let vanishes = &rig.stores[&1].disk.vanishes;
    vanishes.set((dir.clone(), away(&dir))).unwrap();
    append(&log, 0..10).await;
    let message = until("the loss is named", || rig.problem("plane-cannot-serve")).await;
    assert!(message.contains("deleted or replaced"), "{message}");
    let hasty = open(&rig, Duration::from_secs(1)).await;
    hasty.append("lost at a restart").await.unwrap_err();
    check(&log, 0..10).await;
    fs::rename(away(&dir), dir).unwrap();
    append(&log, 10..20).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_last_copy_without_files_stays_open_after_an_append_has_failed_to_create_one() {
    let rig = LogNodes::start_as(1, true, |options| options.upkeep_interval = 10 * TIMEOUT).await;
    let log = rig.create(&[]).await;
    let dir = rig.store_dir(1);
    // The first segment is full then.
    append(&log, 0..30).await;
    unmount(&dir);
    let hasty = open(&rig, Duration::from_secs(1)).await;
    hasty.append("needs a new segment").await.unwrap_err();
    let message = until("the loss is named", || rig.problem("plane-cannot-serve")).await;
    assert!(message.contains("deleted or replaced"), "{message}");
    check(&log, 0..30).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_from_before_an_accepted_loss_lacks_all_later_records_however_long_it_is() {
    let mut rig = LogNodes::plain(1).await;
    append(&rig.create(&[]).await, 0..30).await;
    rig.stop(1).await;
    unmount(&rig.store_dir(1));
    rig.boot(1).await;
    lack(&rig).await;
    let partitions = rig.any().partitions();
    partitions.elect_unclean("log", 0, 1, "gone").await.unwrap();
    append(&open(&rig, TIMEOUT).await, 0..10).await;
    rig.stop(1).await;
    mount(&rig.store_dir(1));
    rig.boot(1).await;
    rig.any().wait_ready(TIMEOUT).await.unwrap();
    let message = lack(&rig).await;
    assert!(message.contains("from offset 0 on"), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_is_salvaged_after_a_crash_leads_once_an_operator_has_elected_it() {
    let mut rig = LogNodes::plain(1).await;
    let log = rig.create(&[]).await;
    append(&log, 0..10).await;
    rig.kill(1).await;
    fs::remove_file(rig.segments(1)[0].with_file_name("state")).unwrap();
    rivven_log::offline::salvage(&rig.store_dir(1), (log.topic_id(), 0)).unwrap();
    rig.boot(1).await;
    let message = lack(&rig).await;
    assert!(message.contains("from offset 10 on"), "{message}");
    let partitions = rig.any().partitions();
    partitions.elect_unclean("log", 0, 1, "salvaged").await.unwrap();
    check(&log, 0..10).await;
    rig.kill(1).await;
    rig.boot(1).await;
    append(&log, 10..20).await;
}
