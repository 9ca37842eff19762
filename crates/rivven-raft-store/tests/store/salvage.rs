//! Tests of one damaged file beside intact ones: the log opens whole, or is known to be damaged and keeps its vote.

use std::path::{Path, PathBuf};

use openraft::storage::RaftLogStorage;
use rivven_disk::{File, SimulatedFiles};
use rivven_raft_store::{LogCondition, LogOptions, is_refillable, salvage, verify, verify_salvage};

use crate::{
    model::{Model, Step},
    support::{Codec, Random, Store, Types, append, entries, inline, log_id, read_all, rounds, vote},
};

const PAGE: usize = 4096;

/// Log on a disk of its own.
struct Log {
    disk: SimulatedFiles,
    path: PathBuf,
    options: LogOptions,
}

impl Log {
    fn new(seed: u64, tail_bytes: usize) -> Self {
        let disk = SimulatedFiles::mount(seed);
        let path = disk.path().join("log.redb");
        let options = LogOptions {
            tail_bytes,
            ..inline()
        };
        Self { disk, path, options }
    }

    /// Log of a killed process, with a vote and 200 entries that are all in the journal.
    async fn killed() -> Self {
        let log = Self::new(1, 8 << 20);
        let mut store = log.open();
        store.monitor().set_replicated(true).unwrap();
        store.save_vote(&vote(3)).await.unwrap();
        for index in 0..200 {
            append(&mut store, entries(1, index..index + 1)).await.unwrap();
        }
        log.disk.kill();
        log
    }

    fn open(&self) -> Store {
        Store::open(&self.path, self.options.clone()).unwrap()
    }

    fn salvage(&self) -> Store {
        // Only a data directory knows that a missing log must not be created.
        if rivven_disk::exists(&self.path).unwrap() {
            let error = Store::open(&self.path, self.options.clone()).unwrap_err();
            assert!(error.is_damage(), "{error}");
        }
        salvage::<Types, Codec>(&self.path, &self.options).unwrap();
        self.open()
    }

    fn file(&self, extension: &str) -> PathBuf {
        self.path.with_extension(extension)
    }

    /// Damages every page that refers to the journal, so that redb returns to the transaction before.
    fn lose_the_newest_transaction(&self) {
        change(&self.path, |bytes| {
            for at in 0..bytes.len() {
                if bytes[at..].starts_with(b"journal") {
                    bytes[at] ^= 1;
                }
            }
        });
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

/// Start of the last page that has content.
fn last_page(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte != 0).unwrap() / PAGE * PAGE
}

#[tokio::test]
async fn an_intact_journal_is_replayed_when_redb_has_lost_its_reference() {
    // A process of an earlier release leaves no progress file.
    for has_progress in [true, false] {
        let log = Log::killed().await;
        log.lose_the_newest_transaction();
        if !has_progress {
            rivven_disk::remove(&log.file("progress")).unwrap();
        }
        assert_eq!(verify::<Types, Codec>(&log.path).unwrap().entries, 200);
        let mut store = log.open();
        assert_eq!(read_all(&mut store).await.unwrap(), entries(1, 0..200));
        assert!(!store.monitor().is_incomplete());
    }
}

#[tokio::test]
async fn a_journal_that_lost_its_end_is_damaged_and_its_beginning_is_salvaged() {
    let cut = |bytes: &mut Vec<u8>| bytes.truncate(bytes.len() / 4);
    let zero = |bytes: &mut Vec<u8>| {
        let start = last_page(bytes);
        bytes[start..].fill(0);
    };
    for damage in [cut as fn(&mut Vec<u8>), zero] {
        let log = Log::killed().await;
        change(&log.file("journal"), damage);
        assert!(is_refillable(&log.path));
        let mut store = log.salvage();
        let found = Model::of(&mut store).await;
        assert_eq!(found.vote, Some(vote(3)));
        assert!(
            (50..200).contains(&found.entries.len()),
            "{}",
            found.entries.len()
        );
        assert!(rivven_disk::exists(&log.file("journal.damaged")).unwrap());
    }
}

/// Log of a killed process whose journal of 64 KiB has gone round several times, with one entry in each frame. Every
/// ten entries, all but the newest ten were purged.
async fn purged_in_its_journal() -> Log {
    let log = Log::new(1, 64 << 10);
    let mut store = log.open();
    store.monitor().set_replicated(true).unwrap();
    store.save_vote(&vote(3)).await.unwrap();
    for index in 0..=410 {
        append(&mut store, entries(1, index..index + 1)).await.unwrap();
        if index % 10 == 0 && index > 0 {
            store.purge(log_id(1, index - 10)).await.unwrap();
        }
    }
    log.disk.kill();
    log
}

#[tokio::test]
async fn entries_that_are_purged_in_the_journal_never_reach_redb() {
    let log = purged_in_its_journal().await;
    let database = rivven_disk::read(&log.path, u64::MAX).unwrap();
    let database = String::from_utf8_lossy(&database);
    // The body of each entry repeats its term and index.
    for index in 0..=410 {
        let body = format!("1.{index} ").repeat(2);
        assert!(!database.contains(&body), "entry {index}");
    }
    assert_eq!(read_all(&mut log.open()).await.unwrap(), entries(1, 401..411));
}

#[tokio::test]
async fn a_salvage_does_not_undo_a_purge_that_redb_has_ahead_of_the_damage() {
    let without_journal = purged_in_its_journal().await;
    change(&without_journal.file("journal"), Vec::clear);
    let in_redb = Model::of(&mut without_journal.salvage()).await;
    let in_redb = in_redb.purged.unwrap().index;
    let mut salvaged = 0;
    for block in (1..128).step_by(6) {
        let log = purged_in_its_journal().await;
        change(&log.file("journal"), |bytes| bytes[block * 512] ^= 1);
        if verify::<Types, Codec>(&log.path).is_ok() {
            continue;
        }
        salvaged += 1;
        let found = Model::of(&mut log.salvage()).await;
        let purged = found.purged.unwrap().index;
        assert!(purged >= in_redb, "block {block}: {purged} instead of {in_redb}");
        let kept = entries(1, purged + 1..411);
        let found: Vec<_> = found.entries.into_values().collect();
        assert!(kept.starts_with(&found), "block {block}");
    }
    assert!(salvaged >= 5, "{salvaged}");
}

#[tokio::test]
async fn a_journal_that_was_cut_after_a_power_cut_is_damaged() {
    let log = Log::killed().await;
    log.disk.cut_power();
    change(&log.file("journal"), |bytes| bytes.truncate(last_page(bytes)));
    assert!(log.salvage().monitor().is_incomplete());
}

#[tokio::test]
async fn an_older_copy_of_the_database_is_damage() {
    let log = Log::killed().await;
    drop(log.open());
    let older = rivven_disk::read(&log.path, u64::MAX).unwrap();
    log.open().save_vote(&vote(4)).await.unwrap();
    for _ in 0..2 {
        change(&log.path, |bytes| bytes.clone_from(&older));
        assert_eq!(Model::of(&mut log.salvage()).await.vote, Some(vote(4)));
    }
}

#[tokio::test]
async fn a_salvaged_log_is_incomplete_until_it_is_marked_and_earlier_releases_refuse_it() {
    let log = Log::killed().await;
    change(&log.path, Vec::clear);
    let mut store = log.salvage();
    append(&mut store, entries(3, 0..5)).await.unwrap();
    log.disk.cut_power();
    drop(store);
    let owner_version = || {
        let copy = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&copy, rivven_disk::read(&log.path, u64::MAX).unwrap()).unwrap();
        let db = redb::Database::open(&copy).unwrap();
        let meta = redb::TableDefinition::<&str, &[u8]>::new("meta");
        let meta = redb::ReadableDatabase::begin_read(&db).unwrap().open_table(meta);
        redb::ReadableTable::get(&meta.unwrap(), "owner")
            .unwrap()
            .unwrap()
            .value()[0]
    };
    assert!(log.open().monitor().is_incomplete());
    assert_eq!(owner_version(), 2);
    log.open().monitor().mark_complete().unwrap();
    assert!(!log.open().monitor().is_incomplete());
    assert_eq!(owner_version(), 0);
}

#[tokio::test]
async fn a_log_without_a_copy_of_its_vote_is_not_salvaged() {
    let log = Log::killed().await;
    change(&log.path, Vec::clear);
    change(&log.file("progress"), |bytes| bytes[60] ^= 1);
    assert!(!is_refillable(&log.path));
    let error = salvage::<Types, Codec>(&log.path, &log.options).unwrap_err();
    assert!(error.to_string().contains("no copy of its vote"), "{error}");
    assert!(Store::open(&log.path, inline()).unwrap_err().is_damage());
}

#[tokio::test]
async fn an_interrupted_salvage_never_leaves_a_log_that_counts_as_whole() {
    for (steps, file) in (1..rounds(12, 60)).flat_map(|steps| [(steps * 2, "redb"), (steps * 2, "journal")]) {
        let log = Log::killed().await;
        log.disk.cut_power();
        change(&log.file(file), |bytes| bytes.truncate(2 * PAGE));
        log.disk.cut_power_after(steps);
        drop(salvage::<Types, Codec>(&log.path, &log.options));
        log.disk.cut_power();
        let (report, condition) = verify_salvage::<Types, Codec>(&log.path, |_| ()).unwrap();
        assert!(!matches!(condition, LogCondition::Whole), "{file}, step {steps}");
        assert_eq!(report.vote, Some(vote(3)), "{file}, step {steps}");
    }
}

/// Runs one to three processes on a log, each killed or stopped. Returns what they have acknowledged.
async fn live(log: &Log, random: &mut Random) -> Model {
    let mut model = Model::default();
    for process in 0..=random.below(3) {
        let mut store = log.open();
        for number in 0..=random.below(70) {
            let step = match (process + number, random.below(25)) {
                (0, _) => Step::Vote(vote(1)),
                // Too large for a small journal.
                (_, 0) => {
                    let last = store.get_log_state().await.unwrap().last_log_id;
                    let next = last.map_or(0, |id| id.index + 1);
                    Step::Append(entries(model.vote.unwrap().leader_id.term, next..next + 120))
                }
                _ => Step::random(random, &model),
            };
            step.run(&mut store).await.unwrap();
            model.apply(&step);
        }
        if random.below(4) > 0 {
            log.disk.kill();
        }
    }
    model.without_committed()
}

/// Flips a bit, zeroes a page, cuts the file or deletes it. Aims at pages with content, most of all the last.
fn damage(path: &Path, random: &mut Random) {
    let kind = random.below(7);
    if kind == 0 {
        return rivven_disk::remove(path).unwrap();
    }
    change(path, |bytes| {
        let mut below = |bound: usize| usize::try_from(random.below(bound as u64)).unwrap();
        let pages = (0..bytes.len())
            .step_by(PAGE)
            .map(|start| start..bytes.len().min(start + PAGE));
        let used: Vec<_> = pages
            .filter(|page| bytes[page.clone()] != [0; PAGE][..page.len()])
            .collect();
        let page = used[below(used.len() * 3 / 2 + 1).min(used.len() - 1)].clone();
        let content = bytes[page.clone()].iter().rposition(|byte| *byte != 0).unwrap();
        let at = page.start + below(content + 1);
        match kind {
            1 => bytes.truncate(at),
            2 | 3 => bytes[page].fill(0),
            _ => bytes[at] ^= 1 << below(8),
        }
    });
}

/// Damages one file of a random log. Returns whether that needed a salvage.
async fn damage_once(seed: u64) -> bool {
    let mut random = Random(seed);
    let log = Log::new(seed, [16 << 10, 8 << 20][usize::from(random.below(3) == 0)]);
    let acknowledged = live(&log, &mut random).await;
    let files = ["redb", "redb", "journal", "journal", "progress"].map(|extension| log.file(extension));
    let files: Vec<_> = files
        .iter()
        .filter(|file| rivven_disk::exists(file).unwrap())
        .collect();
    let file = files[usize::try_from(random.below(files.len() as u64)).unwrap()];
    damage(file, &mut random);
    let what = format!("seed {seed}, {:?}", file.extension());

    let checked = verify_salvage::<Types, Codec>(&log.path, |_| ());
    let (report, condition) = checked.unwrap_or_else(|error| panic!("{what}: {error}"));
    let is_damaged = matches!(condition, LogCondition::Damaged(_));
    let mut store = if is_damaged { log.salvage() } else { log.open() };
    let found = Model::of(&mut store).await.without_committed();
    assert_eq!(store.monitor().is_incomplete(), is_damaged, "{what}");
    assert_eq!(report.entries, found.entries.len() as u64, "{what}");
    let leader = |model: &Model| model.vote.map(|vote| vote.leader_id);
    assert_eq!(leader(&found), leader(&acknowledged), "{what}");
    assert!(
        is_damaged || found == acknowledged,
        "{what}: a loss was not noticed"
    );
    is_damaged
}

#[tokio::test]
async fn no_damage_of_one_file_loses_the_vote_or_an_entry_unnoticed() {
    let first = std::env::var("RIVVEN_TEST_SEED").map_or(0, |seed| seed.parse().unwrap());
    let count = rounds(100, 10_000);
    let mut salvaged = 0;
    for seed in first..first + count {
        salvaged += u64::from(damage_once(seed).await);
    }
    assert!(
        (count / 4..count * 9 / 10).contains(&salvaged),
        "{salvaged} of {count}"
    );
}
