//! Tests of a complete data directory on a disk with failing syncs, killed processes and power cuts.

use std::io::{Read, Seek, SeekFrom, Write};

use rivven_disk::{File, SimulatedFiles};
use rivven_raft_store::NodeDir;
use rivven_types::InstanceId;

use crate::{
    model::{Model, Step},
    snapshots::{OURS, Snapshots, content, meta},
    support::{Codec, Random, Store, Types, inline, rounds},
};

/// Number of tests that share the seeds and run in parallel.
const PARTS: u64 = 4;

/// Number of processes that use a directory, one after the other.
const LIVES: u64 = 6;

/// Acknowledged state, which must never be lost.
#[derive(Default)]
struct Promised {
    instance: Option<InstanceId>,
    boot_epoch: u64,
    log: Model,
    /// The log including a change with unknown outcome.
    under_way: Option<Model>,
    /// Indexes of the newest snapshot and of the one up to which the log may be purged.
    snapshots: [Option<u64>; 2],
}

/// Accepts disk errors as the reason for a failed start; any other error means lost data.
fn refused(code: &str, error: &dyn std::fmt::Display) -> Result<(), String> {
    let expected = ["data-dir-not-writable", "log-not-opened", "log-io", "snapshot-io"];
    if expected.contains(&code) {
        return Ok(());
    }
    Err(format!("{code}: {error}"))
}

impl Promised {
    /// Starts a process in the directory, compares its data with the acknowledged state, and runs it until its log
    /// fails or it ends.
    async fn live(&mut self, disk: &SimulatedFiles, random: &mut Random, how: End) -> Result<(), String> {
        let path = disk.path().join("data");
        let dir = match NodeDir::open(
            &path,
            OURS,
            1,
            random.next().to_le_bytes().repeat(2).try_into().unwrap(),
        ) {
            Ok(dir) => dir,
            Err(error) => return refused(error.code(), &error),
        };
        if self.instance.is_some_and(|instance| instance != dir.instance())
            || dir.boot_epoch().0 <= self.boot_epoch
        {
            return Err(format!(
                "it is another directory, or boot epoch {} again",
                dir.boot_epoch().0
            ));
        }
        (self.instance, self.boot_epoch) = (Some(dir.instance()), dir.boot_epoch().0);
        let snapshots = match dir.open_snapshots() {
            Ok(snapshots) => snapshots,
            Err(error) => return refused(error.code(), &error),
        };
        self.compare_snapshots(&snapshots)?;
        let mut log: Store = match dir.open_log::<Types, Codec>(inline()) {
            Ok(log) => log,
            Err(error) => return refused(error.code(), &error),
        };
        self.compare_log(&mut log).await?;
        disk.fail_syncs([0, 3, 10][usize::try_from(random.below(3)).unwrap()]);
        for _ in 0..random.below(12) {
            self.work(&mut log, &snapshots, random).await;
        }
        match how {
            End::Closed => {}
            End::Killed => disk.kill(),
            End::PowerCut => disk.cut_power(),
        }
        Ok(())
    }

    async fn compare_log(&mut self, log: &mut Store) -> Result<(), String> {
        let found = Model::of(log).await;
        let same = |expected: &Model| found.without_committed() == expected.without_committed();
        if !same(&self.log) && !self.under_way.as_ref().is_some_and(same) {
            let log = &self.log;
            let under_way = &self.under_way;
            return Err(format!(
                "found {found:?}\nacknowledged {log:?}\nunder way {under_way:?}"
            ));
        }
        // An open log is used by the node, so its content counts as acknowledged.
        (self.log, self.under_way) = (found, None);
        Ok(())
    }

    fn compare_snapshots(&mut self, snapshots: &Snapshots) -> Result<(), String> {
        let found = [
            snapshots.latest().and_then(|latest| latest.index()),
            snapshots.purge_bound(),
        ];
        if found < self.snapshots || found[1] < self.snapshots[1] || !snapshots.damaged().is_empty() {
            return Err(format!(
                "snapshots {found:?} where {:?} were kept",
                self.snapshots
            ));
        }
        self.snapshots = found;
        Ok(())
    }

    async fn work(&mut self, log: &mut Store, snapshots: &Snapshots, random: &mut Random) {
        if random.below(4) == 0 {
            let index = self.snapshots[0].unwrap_or_default() + 1;
            if snapshots
                .write(&meta(index), |out| out.write_all(&content(index, 3000)))
                .is_ok()
            {
                self.snapshots = [Some(index), snapshots.purge_bound()];
            }
        }
        if log.monitor().failure().is_some() {
            return;
        }
        let step = Step::random(random, &self.log);
        let mut after = self.log.clone();
        after.apply(&step);
        let done = step.run(log).await;
        if log.monitor().failure().is_some() {
            self.under_way = Some(after);
        } else {
            done.unwrap();
            self.log = after;
        }
    }
}

/// End of a process.
#[derive(Clone, Copy)]
enum End {
    Closed,
    Killed,
    PowerCut,
}

/// Runs processes in one directory, one after the other. `meanwhile` may change the files between them.
async fn live(seed: u64, meanwhile: impl Fn(&SimulatedFiles)) -> Result<u64, String> {
    let disk = SimulatedFiles::mount(seed);
    let mut random = Random(seed);
    let mut promised = Promised::default();
    for _ in 0..LIVES {
        // Few starts succeed on a disk that fails often, so most processes get a better one.
        disk.fail_syncs([0, 0, 0, 4, 20][usize::try_from(random.below(5)).unwrap()]);
        let end = [End::Closed, End::Killed, End::PowerCut][usize::try_from(random.below(3)).unwrap()];
        promised.live(&disk, &mut random, end).await?;
        meanwhile(&disk);
    }
    disk.fail_syncs(0);
    disk.cut_power();
    promised.live(&disk, &mut random, End::Closed).await?;
    Ok(disk.failed_syncs())
}

async fn live_part(part: u64) {
    let replayed = std::env::var("RIVVEN_TEST_SEED")
        .ok()
        .and_then(|text| text.parse::<u64>().ok());
    let seeds = replayed.map_or(0..rounds(100, 10_000), |seed| seed..seed + 1);
    let mut failed = 0;
    let mut count = 0;
    for seed in seeds.filter(|seed| seed % PARTS == part) {
        count += 1;
        match live(seed, |_| {}).await {
            Ok(syncs) => failed += syncs,
            Err(report) => panic!("replay with RIVVEN_TEST_SEED={seed}: {report}"),
        }
    }
    assert!(failed >= count, "only {failed} syncs failed in {count} rounds");
}

#[tokio::test]
async fn nothing_acknowledged_is_lost_after_a_failed_sync_0() {
    live_part(0).await;
}

#[tokio::test]
async fn nothing_acknowledged_is_lost_after_a_failed_sync_1() {
    live_part(1).await;
}

#[tokio::test]
async fn nothing_acknowledged_is_lost_after_a_failed_sync_2() {
    live_part(2).await;
}

#[tokio::test]
async fn nothing_acknowledged_is_lost_after_a_failed_sync_3() {
    live_part(3).await;
}

/// Clears the "not closed" bit of the log, so that it is opened without a rewrite.
fn pretend_closed(disk: &SimulatedFiles) {
    let Ok(log) = File::change(&disk.path().join("data/log.redb")) else {
        return;
    };
    let mut log = &log;
    let mut flags = [0];
    log.seek(SeekFrom::Start(9)).unwrap();
    log.read_exact(&mut flags).unwrap();
    log.seek(SeekFrom::Start(9)).unwrap();
    log.write_all(&[flags[0] & !2]).unwrap();
}

/// Checks that the tests above can fail: without the rewrite, a log loses acknowledged entries.
#[tokio::test]
async fn a_log_that_is_trusted_as_it_is_read_is_noticed_by_this_test() {
    let mut noticed = 0;
    for seed in 0..400 {
        noticed += u32::from(live(seed, pretend_closed).await.is_err());
    }
    assert!(noticed > 3, "only {noticed} of 400 directories lost anything");
}

/// Resumes a transfer after chunks whose sync may have failed in an earlier process.
#[test]
fn a_received_snapshot_is_on_the_disk_before_it_is_kept() {
    let source = SimulatedFiles::mount(0);
    let sent = crate::snapshots::write(&crate::snapshots::open(source.path()), 50, 600_000);
    for seed in 0..rounds(30, 1000) {
        let disk = SimulatedFiles::mount(seed);
        let mut kept = false;
        disk.fail_syncs(3);
        while !kept {
            let receive = || {
                let store = Snapshots::open(disk.path(), OURS)?;
                let mut receiver = store.receive(sent.transfer())?;
                for _ in 0..2 + seed % 3 {
                    receiver.write(&sent.read_transfer(receiver.offset(), 200_000).unwrap())?;
                }
                // A transfer with less than one chunk would always start again.
                if receiver.offset() < sent.transfer_len() {
                    return Ok(false);
                }
                store.keep(sent.meta(), &receiver.finish()?).map(|()| true)
            };
            kept = receive().unwrap_or_else(|error: rivven_raft_store::SnapshotError| {
                assert_eq!(error.code(), "snapshot-io", "seed {seed}: {error}");
                false
            });
            disk.kill();
        }
        disk.fail_syncs(0);
        disk.cut_power();
        let store = crate::snapshots::open(disk.path());
        assert_eq!(
            store.latest().and_then(|latest| latest.index()),
            Some(50),
            "seed {seed}"
        );
    }
}
