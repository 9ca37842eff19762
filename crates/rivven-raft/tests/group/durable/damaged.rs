//! Groups in which one node has a damaged file: nothing acknowledged is lost, and the node heals.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use rivven_disk::{File, SimulatedFiles};
use rivven_raft::{
    Fabric, NodeDir, NodeId, StartError,
    keys::{KvCommand, KvStore},
    recovery::{check_dir, plan_recovery, recover},
    sessions::ProposeOptions,
};
use tokio::time::sleep;

use crate::common::*;

const PAGE: usize = 4096;

/// Time in which a quorum elects a leader, if it can.
const ELECTION: Duration = Duration::from_millis(1500);

/// Nodes with a simulated disk each.
struct Group {
    fabric: Fabric,
    disks: BTreeMap<NodeId, SimulatedFiles>,
    running: BTreeMap<NodeId, Node>,
    snapshot_every: u64,
    /// Number of acknowledged keys.
    keys: usize,
}

impl Group {
    async fn new(seed: u64, voters: u64, snapshot_every: u64) -> Self {
        let mut group = Self {
            fabric: Fabric::new(),
            disks: (1..=voters)
                .map(|id| (id, SimulatedFiles::mount(seed + id)))
                .collect(),
            running: BTreeMap::new(),
            snapshot_every,
            keys: 0,
        };
        for id in 1..=voters {
            group.start(id).await;
        }
        group.write(3).await;
        sleep(Duration::from_millis(100)).await;
        group
    }

    async fn try_start(&self, id: NodeId) -> Result<Node, StartError> {
        let builder = durable(&self.fabric, self.disks[&id].path(), id, self.disks.len() as u64);
        builder.snapshot_every(self.snapshot_every).start().await
    }

    async fn start(&mut self, id: NodeId) {
        self.running.insert(id, self.try_start(id).await.unwrap());
    }

    async fn kill(&mut self, id: NodeId) {
        self.disks[&id].kill();
        self.running.remove(&id).unwrap().kill().await;
    }

    async fn stop(&mut self, id: NodeId) {
        self.running.remove(&id).unwrap().shutdown().await;
    }

    fn dir(&self, id: NodeId) -> PathBuf {
        self.disks[&id].path().join(id.to_string())
    }

    /// The leader, followed by the other nodes.
    async fn roles<const N: usize>(&self) -> [NodeId; N] {
        let leader = agreed_leader(&self.running.values().cloned().collect::<Vec<_>>()).await;
        std::array::from_fn(|at| (leader - 1 + at as u64) % N as u64 + 1)
    }

    async fn write(&mut self, keys: usize) {
        let node = self.running.values().next().unwrap();
        node.wait_for_leader(WAIT).await.unwrap();
        for key in self.keys..self.keys + keys {
            put(node, &key.to_string(), "v").await;
        }
        self.keys += keys;
    }

    fn is_refilling(&self, id: NodeId) -> bool {
        self.running[&id].status().refilling.is_some()
    }

    async fn assert_no_leader(&self) {
        sleep(ELECTION).await;
        for node in self.running.values() {
            assert_eq!(node.status().leader, None, "{:?}", node.status());
        }
    }

    /// Waits until every running node has every key, and takes part in elections.
    async fn assert_whole(&self) {
        for (id, node) in &self.running {
            node.wait_for_leader(WAIT).await.unwrap();
            assert_eq!(read(node, KvStore::len).await, self.keys, "node {id}");
            until("refilled", async || !self.is_refilling(*id)).await;
        }
    }

    /// Acknowledges writes on two of three nodes and kills them. Returns the last leader, the other of the two, and the
    /// node that lacks the writes.
    async fn write_on_two_and_kill_them(&mut self, keys: usize) -> [NodeId; 3] {
        let [leader, follower, outdated] = self.roles().await;
        self.stop(outdated).await;
        self.write(keys).await;
        self.kill(follower).await;
        self.kill(leader).await;
        [leader, follower, outdated]
    }
}

fn change(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = rivven_disk::read(path, u64::MAX).unwrap();
    change(&mut bytes);
    let file = File::change(path).unwrap();
    file.set_len(bytes.len() as u64).unwrap();
    file.write_all_at(&bytes, 0).unwrap();
    file.sync().unwrap();
}

fn zero_last_page(bytes: &mut Vec<u8>) {
    let len = bytes.len();
    let last = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    bytes.truncate(last / PAGE * PAGE);
    bytes.resize(len, 0);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_lost_entries_elects_nobody_who_lacks_them_also_after_a_restart() {
    let mut group = Group::new(1, 3, 1000).await;
    let [intact, damaged, outdated] = group.write_on_two_and_kill_them(30).await;
    change(&group.dir(damaged).join("log.journal"), zero_last_page);
    let check = |group: &Group| check_dir(&NodeDir::open_existing(group.dir(damaged)).unwrap());
    let error = check(&group).unwrap_err();
    assert!(
        error.code() == "log-damaged" && error.to_string().contains("start the node"),
        "{error}"
    );
    group.start(outdated).await;
    for _ in 0..2 {
        group.start(damaged).await;
        assert!(group.is_refilling(damaged));
        group.assert_no_leader().await;
        group.stop(damaged).await;
        assert!(check(&group).unwrap().is_refilling);
    }
    group.start(damaged).await;
    group.start(intact).await;
    group.assert_whole().await;
    // The end of the refill is durable too.
    group.kill(intact).await;
    group.kill(damaged).await;
    group.start(damaged).await;
    group.assert_whole().await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_whose_log_is_gone_is_refilled_without_an_election() {
    // From the log, and from a snapshot.
    for snapshot_every in [1000, 10] {
        let mut group = Group::new(2, 3, snapshot_every).await;
        let [leader, damaged, other] = group.roles().await;
        let term = group.running[&leader].status().term;
        group.kill(damaged).await;
        group.write(40).await;
        rivven_disk::remove(&group.dir(damaged).join("log.redb")).unwrap();
        group.start(damaged).await;
        group.assert_whole().await;
        group.kill(other).await;
        group.write(1).await;
        assert_eq!(group.running[&damaged].status().term, term);
    }
}

#[tokio::test(start_paused = true)]
async fn either_of_two_voters_is_refilled_by_the_other() {
    for (role, file) in [
        (0, "log.redb"),
        (1, "log.redb"),
        (0, "log.journal"),
        (1, "log.journal"),
    ] {
        let mut group = Group::new(3, 2, 1000).await;
        group.write(20).await;
        let damaged = group.roles::<2>().await[role];
        group.kill(1).await;
        group.kill(2).await;
        // The journal loses nothing but unused space.
        change(&group.dir(damaged).join(file), |bytes| {
            bytes.truncate(bytes.len().min(64 << 10) / 2)
        });
        group.start(damaged).await;
        assert!(group.is_refilling(damaged));
        group.start(3 - damaged).await;
        group.assert_whole().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_power_cut_of_all_nodes_during_writes_needs_no_refill() {
    for seed in 0..rounds(5, 200) {
        let mut group = Group::new(seed * 3, 3, 1000).await;
        group
            .disks
            .values()
            .for_each(|disk| disk.cut_power_after(5 + seed % 20));
        let put = |key: usize| KvCommand::put(key.to_string(), "v");
        let within = || ProposeOptions::within(ELECTION);
        while group.running[&1]
            .propose_with(put(group.keys), within())
            .await
            .is_ok()
        {
            group.keys += 1;
        }
        for (id, disk) in group.disks.clone() {
            disk.cut_power();
            disk.cut_power_after(u64::MAX);
            group.kill(id).await;
        }
        for id in [1 + seed % 3, 1 + (seed + 1) % 3] {
            group.start(id).await;
            assert!(!group.is_refilling(id), "seed {seed}");
        }
        // Repeats the write whose outcome is unknown.
        group.write(1).await;
        group.assert_whole().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_only_voter_refuses_a_damaged_log_until_it_is_recovered() {
    let mut group = Group::new(4, 1, 1000).await;
    group.write(30).await;
    group.kill(1).await;
    change(&group.dir(1).join("log.journal"), zero_last_page);
    let error = group.try_start(1).await.unwrap_err();
    assert!(
        error.code() == "log-damaged" && error.to_string().contains("rivven-node recover"),
        "{error}"
    );
    let dir = NodeDir::open_existing(group.dir(1)).unwrap();
    assert_eq!(check_dir(&dir).unwrap_err().code(), "log-damaged");
    assert!(plan_recovery(&dir).unwrap().is_incomplete);
    recover(&dir, 0).await.unwrap();
    assert_eq!(plan_recovery(&dir).unwrap_err().code(), "recover-not-needed");
    drop(dir);
    group.start(1).await;
    assert!((25..=33).contains(&read(&group.running[&1], KvStore::len).await));
    group.write(1).await;
}

#[tokio::test(start_paused = true)]
async fn a_log_that_is_damaged_while_its_node_runs_is_refilled() {
    let mut group = Group::new(5, 3, 1000).await;
    let [leader, damaged, _] = group.roles().await;
    change(&group.dir(damaged).join("log.journal"), |bytes| {
        bytes[512..PAGE].fill(0)
    });
    // A checkpoint reads the journal when half of it is used.
    for _ in 0..5 {
        put(&group.running[&leader], "0", &"v".repeat(1 << 20)).await;
    }
    let aside = group.dir(damaged).join("log.journal.damaged");
    until("set aside", async || rivven_disk::exists(&aside).unwrap()).await;
    group.assert_whole().await;
    group.kill(leader).await;
    group.write(1).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_replaces_a_damaged_snapshot_that_a_follower_needs() {
    let mut group = Group::new(8, 3, 10).await;
    let [leader, _, outdated] = group.roles().await;
    group.stop(outdated).await;
    group.write(40).await;
    sleep(ELECTION).await;
    let snapshots = group.dir(leader).join("snapshots");
    let newest = rivven_disk::names(&snapshots).unwrap().into_iter().max().unwrap();
    change(&snapshots.join(newest), |bytes| bytes[100] ^= 1);
    group.start(outdated).await;
    sleep(WAIT).await;
    group.assert_whole().await;
}

/// Causes a loss that cannot be detected: the progress file is lost too.
fn lose_entries_unnoticed(group: &Group, id: NodeId) {
    change(&group.dir(id).join("log.journal"), |bytes| bytes[PAGE..].fill(0));
    rivven_disk::remove(&group.dir(id).join("log.progress")).unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_follower_whose_log_got_shorter_unnoticed_catches_up() {
    let mut group = Group::new(6, 3, 1000).await;
    group.write(30).await;
    let [_, shorter, other] = group.roles().await;
    group.kill(shorter).await;
    lose_entries_unnoticed(&group, shorter);
    group.start(shorter).await;
    group.kill(other).await;
    group.assert_whole().await;
}

#[tokio::test(start_paused = true)]
async fn the_only_intact_node_keeps_its_entries_from_a_leader_that_lacks_them() {
    let mut group = Group::new(7, 3, 1000).await;
    let [intact, shorter, outdated] = group.write_on_two_and_kill_them(30).await;
    lose_entries_unnoticed(&group, shorter);
    group.start(shorter).await;
    group.start(outdated).await;
    group.running[&shorter].wait_for_leader(WAIT).await.unwrap();
    group.start(intact).await;
    until("stopped", async || {
        group.running[&intact].status().stopped.is_some()
    })
    .await;
    let cause = group.running[&intact].status().stopped.unwrap();
    assert!(cause.contains("This node is intact"), "{cause}");
    for id in 1..=3 {
        group.kill(id).await;
    }
    recover(&NodeDir::open_existing(group.dir(intact)).unwrap(), 0)
        .await
        .unwrap();
    group.start(intact).await;
    group.assert_whole().await;
}

/// Flips a bit, zeroes a page, cuts or deletes one of the files of a node. `below` draws random numbers.
fn damage_any(dir: &Path, mut below: impl FnMut(usize) -> usize) {
    let list = |dir: PathBuf| {
        let mut names = rivven_disk::names(&dir).unwrap();
        names.sort();
        names.into_iter().map(move |name| dir.join(name))
    };
    let mut files: Vec<_> = list(dir.to_path_buf())
        .chain(list(dir.join("snapshots")))
        .collect();
    files.retain(|file| !rivven_disk::is_dir(file) && !file.ends_with("lock"));
    // Mostly the log.
    let log = files
        .iter()
        .filter(|file| file.ends_with("log.redb") || file.ends_with("log.journal"));
    let weighted: Vec<_> = log.cycle().take(8).chain(&files).collect();
    let file = weighted[below(weighted.len())];
    let kind = below(4);
    if kind == 0 {
        return rivven_disk::remove(file).unwrap();
    }
    change(file, |bytes| {
        let used = bytes
            .chunks(64)
            .enumerate()
            .filter(|(_, row)| *row != &[0; 64][..row.len()]);
        let used: Vec<usize> = used.map(|(number, _)| number * 64).collect();
        let at = (used[below(used.len())] + below(64)).min(bytes.len() - 1);
        match kind {
            1 => bytes.truncate(at),
            2 => bytes.chunks_mut(PAGE).nth(at / PAGE).unwrap().fill(0),
            _ => bytes[at] ^= 1 << below(8),
        }
    });
}

/// One of the two nodes that have acknowledged writes is damaged, and starts together with the node that lacks them.
/// Returns whether it needed a refill.
async fn damage_one(seed: u64) -> bool {
    let mut state = seed;
    let mut below = move |bound: usize| {
        state = xxhash_rust::xxh3::xxh3_64(&state.to_le_bytes());
        usize::try_from(state % bound as u64).unwrap()
    };
    let mut group = Group::new(seed, 3, [12, 1000][below(2)]).await;
    let mut two = group.write_on_two_and_kill_them(1 + below(30)).await;
    two.swap(0, below(2));
    let [damaged, intact, outdated] = two;
    // The files of a killed node, of its second process, or of a stopped one.
    match below(4) {
        0 => group.start(damaged).await,
        1 => {
            group.start(damaged).await;
            group.stop(damaged).await;
        }
        _ => {}
    }
    if group.running.contains_key(&damaged) {
        group.kill(damaged).await;
    }
    damage_any(&group.dir(damaged), &mut below);
    group.start(outdated).await;
    // A node without a usable snapshot starts only when a peer has one.
    let first = async {
        let node = group.try_start(damaged).await.unwrap();
        (node.status().refilling.is_some(), node)
    };
    let last = async {
        sleep(ELECTION).await;
        group.try_start(intact).await.unwrap()
    };
    let ((was_refilling, first), last) = tokio::join!(first, last);
    group.running.extend([(damaged, first), (intact, last)]);
    group.assert_whole().await;
    for id in 1..=3 {
        group.kill(id).await;
    }
    was_refilling
}

#[tokio::test(start_paused = true)]
async fn no_damage_of_one_file_loses_an_acknowledged_write() {
    let first = std::env::var("RIVVEN_TEST_SEED").map_or(0, |seed| seed.parse().unwrap());
    let count = rounds(24, 10_000);
    let mut refills = 0;
    for seed in first..first + count {
        println!("RIVVEN_TEST_SEED={seed}");
        refills += u64::from(Box::pin(damage_one(seed)).await);
    }
    assert!(
        refills >= count / 4,
        "only {refills} of {count} damages needed a refill"
    );
}

/// Names of the files in `dir`, with the offset of each page that is not empty.
fn used_pages(dir: &Path) -> Vec<(String, u64)> {
    let mut pages = Vec::new();
    for name in rivven_disk::names(dir).unwrap() {
        let bytes = rivven_disk::read(&dir.join(&name), u64::MAX).unwrap_or_default();
        let used = (0..).step_by(PAGE).zip(bytes.chunks(PAGE));
        let used = used.filter(|(_, page)| page.iter().any(|byte| *byte != 0));
        pages.extend(used.map(|(offset, _)| (name.clone(), offset)));
    }
    pages.sort();
    pages
}

#[tokio::test(start_paused = true)]
async fn an_unreadable_page_of_any_file_loses_no_acknowledged_write() {
    let mut files = std::collections::BTreeSet::new();
    for is_killed in [true, false] {
        for number in 0.. {
            let mut group = Group::new(9, 3, 1000).await;
            let [leader, damaged, outdated] = group.roles().await;
            group.stop(outdated).await;
            group.write(10).await;
            match is_killed {
                true => group.kill(damaged).await,
                false => group.stop(damaged).await,
            }
            let Some((name, offset)) = used_pages(&group.dir(damaged)).into_iter().nth(number) else {
                break;
            };
            println!("{name} at {offset}, killed: {is_killed}");
            let path = group.dir(damaged).join(&name);
            group.disks[&damaged].make_unreadable(&path, offset).unwrap();
            group.start(damaged).await;
            group.start(outdated).await;
            group.assert_whole().await;
            group.kill(leader).await;
            group.write(1).await;
            files.insert(name);
        }
    }
    let expected = [
        "identity.copy",
        "identity.json",
        "log.journal",
        "log.progress",
        "log.redb",
    ];
    assert!(files.iter().eq(expected), "{files:?}");
}

#[tokio::test(start_paused = true)]
async fn the_only_voter_keeps_an_unreadable_log_and_recovers_the_entries_before_the_damage() {
    let mut group = Group::new(10, 1, 1000).await;
    group.write(30).await;
    group.kill(1).await;
    let dir = group.dir(1);
    let mut pages = used_pages(&dir).into_iter();
    let (name, last) = pages.rfind(|(name, _)| name == "log.journal").unwrap();
    group.disks[&1].make_unreadable(&dir.join(&name), last).unwrap();
    let error = group.try_start(1).await.unwrap_err();
    assert!(
        error.code() == "log-damaged" && error.to_string().contains("cannot read"),
        "{error}"
    );
    assert!(rivven_disk::exists(&dir.join(name)).unwrap());
    recover(&NodeDir::open_existing(dir).unwrap(), 0).await.unwrap();
    group.start(1).await;
    assert!((25..=33).contains(&read(&group.running[&1], KvStore::len).await));
}

#[tokio::test(start_paused = true)]
async fn a_majority_of_old_logs_does_not_outvote_a_node_that_it_reaches() {
    let mut group = Group::new(7, 3, 1000).await;
    let [intact, shorter, outdated] = group.write_on_two_and_kill_them(30).await;
    lose_entries_unnoticed(&group, shorter);
    // The intact node answers once, and is gone before any election.
    for id in [intact, shorter, outdated] {
        group.start(id).await;
    }
    sleep(Duration::from_millis(10)).await;
    group.kill(intact).await;
    sleep(ELECTION).await;
    for (id, node) in &group.running {
        assert_ne!(node.status().leader, Some(*id));
    }
    group.start(intact).await;
    group.assert_whole().await;
}
