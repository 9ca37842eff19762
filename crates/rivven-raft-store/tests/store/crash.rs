//! Tests with power cuts at random moments, which keep a random part of the unsynced data.

use rivven_disk::SimulatedFiles;
use rivven_raft_store::LogOptions;

use crate::{
    model::{Model, Step},
    support::{Random, Store, entries, inline, read_all, rounds, submit, threaded},
};

/// Number of tests that share the seeds and run in parallel.
const PARTS: u64 = 4;

/// The group commit test runs this fraction of the seeds: one in 20.
const CROWD_SHARE: u64 = 20;

/// Seeds of a test: the one in `RIVVEN_TEST_SEED`, or a share of the default number.
fn seeds(share: u64) -> std::ops::Range<u64> {
    let replayed = std::env::var("RIVVEN_TEST_SEED").ok();
    let replayed = replayed.and_then(|text| text.parse::<u64>().ok());
    replayed.map_or(0..rounds(200, 10_000).div_ceil(share), |seed| seed..seed + 1)
}

fn open(disk: &SimulatedFiles, options: LogOptions) -> Result<Store, String> {
    Store::open(disk.path().join("log.redb"), options).map_err(|error| error.to_string())
}

/// Runs random steps until the power fails, then opens the remaining files. The log must match the acknowledged steps,
/// with or without the interrupted step.
async fn cut_once(seed: u64, disk: &SimulatedFiles) -> Result<(), String> {
    let mut random = Random(seed);
    let mut store = open(disk, inline())?;
    let mut acknowledged = Model::default();
    disk.cut_power_after(1 + random.below(200));
    let mut under_way = acknowledged.clone();
    // Committed ids that the log may contain: the one in the last batch, and all later ones.
    let mut saved = vec![None];
    while disk.counts().cuts == 0 {
        let step = Step::random(&mut random, &acknowledged);
        under_way = acknowledged.clone();
        under_way.apply(&step);
        saved.push(under_way.committed);
        if step.run(&mut store).await.is_ok() && disk.counts().cuts == 0 {
            acknowledged = under_way.clone();
            if matches!(step, Step::Append(_) | Step::Vote(_)) {
                saved = vec![acknowledged.committed];
            }
        }
    }
    drop(store);

    cut_while_opening(disk, &mut random)?;
    let mut store = open(disk, inline())?;
    let found = Model::of(&mut store).await;
    let same = |expected: &Model| found.without_committed() == expected.without_committed();
    if !same(&acknowledged) && !same(&under_way) {
        return Err(format!(
            "found {found:?}\nacknowledged {acknowledged:?}\nunder way {under_way:?}"
        ));
    }
    if !saved.contains(&found.committed) {
        return Err(format!(
            "committed {:?} where one of {saved:?} was saved",
            found.committed
        ));
    }
    let entries = read_all(&mut store).await.map_err(|e| e.to_string())?;
    (entries.len() == found.entries.len())
        .then_some(())
        .ok_or("entries are missing".into())
}

/// Cuts the power again while the store is being opened, which repairs the files, or closed.
fn cut_while_opening(disk: &SimulatedFiles, random: &mut Random) -> Result<(), String> {
    let cuts = disk.counts().cuts;
    disk.cut_power_after(1 + random.below(60));
    match open(disk, inline()) {
        Ok(store) => drop(store),
        Err(error) if disk.counts().cuts == cuts => return Err(error),
        Err(_the_power_failed) => {}
    }
    disk.cut_power();
    Ok(())
}

async fn cut_part(part: u64) {
    for seed in seeds(1).filter(|seed| seed % PARTS == part) {
        if let Err(report) = cut_once(seed, &SimulatedFiles::mount(seed)).await {
            panic!("replay with RIVVEN_TEST_SEED={seed}: {report}");
        }
    }
}

#[tokio::test]
async fn a_power_cut_never_loses_what_was_acknowledged_0() {
    cut_part(0).await;
}

#[tokio::test]
async fn a_power_cut_never_loses_what_was_acknowledged_1() {
    cut_part(1).await;
}

#[tokio::test]
async fn a_power_cut_never_loses_what_was_acknowledged_2() {
    cut_part(2).await;
}

#[tokio::test]
async fn a_power_cut_never_loses_what_was_acknowledged_3() {
    cut_part(3).await;
}

/// Appends many entries without waiting, until the power fails during a group commit. The remaining entries must have
/// no gaps and include all acknowledged ones.
async fn cut_a_crowd(seed: u64) -> Result<(), String> {
    let mut random = Random(seed);
    let disk = SimulatedFiles::mount(seed);
    let mut store = open(&disk, threaded())?;
    disk.cut_power_after(1 + random.below(150));
    let mut outcomes = Vec::new();
    for index in 0.. {
        match submit(&mut store, entries(1, index..index + 1)).await {
            Ok(outcome) => outcomes.push(outcome),
            Err(_) => break,
        }
        if random.below(8) == 0 {
            tokio::task::yield_now().await;
        }
    }
    let mut acknowledged = 0;
    for outcome in outcomes {
        acknowledged += u64::from(outcome.await.is_ok());
    }
    drop(store);
    let mut store = open(&disk, inline())?;
    let found = read_all(&mut store).await.map_err(|e| e.to_string())?;
    let count = found.len() as u64;
    if count < acknowledged || found != entries(1, 0..count) {
        return Err(format!("{count} entries are left of {acknowledged} acknowledged"));
    }
    Ok(())
}

#[tokio::test]
async fn a_power_cut_in_a_crowd_of_appends_never_loses_what_was_acknowledged() {
    for seed in seeds(CROWD_SHARE) {
        if let Err(report) = cut_a_crowd(seed).await {
            panic!("RIVVEN_TEST_SEED={seed}, though threads differ from run to run: {report}");
        }
    }
}

/// Checks that the tests above can fail: a disk that ignores syncs loses acknowledged entries.
#[tokio::test]
async fn a_disk_that_lies_about_syncs_is_noticed_by_this_test() {
    let mut noticed = 0;
    for seed in 0..20 {
        let disk = SimulatedFiles::mount(seed);
        drop(open(&disk, inline()).unwrap());
        disk.lie();
        noticed += u32::from(cut_once(seed, &disk).await.is_err());
    }
    assert!(noticed > 15, "only {noticed} of 20 losses were noticed");
}
