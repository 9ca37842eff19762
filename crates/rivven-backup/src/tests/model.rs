//! Seeded model of a backup directory. Commands and a schedule write real files, while topics fail, are trimmed, are
//! created and are deleted. After each run, the directory must keep these promises:
//!
//! - Each of the last `keep` versions of each topic can be read, under the number that its run has reported.
//! - Without `keep`, that holds for all versions.
//! - Nothing else stays, except for the newest `keep` backups. Every file of batches belongs to a backup.
//! - A schedule saves a readable topic exactly once a day, whatever fails and however often the node restarts.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroUsize,
    ops::Range,
    path::Path,
    sync::Arc,
    time::Duration,
};

use rivven_cluster::{LeaderEpoch, TopicId};
use rivven_log::Batch;
use rivven_types::internal::SplitMix64;
use tokio::time::Instant;

use super::{files, numbers, offsets, topic};
use crate::{
    SaveOptions, SavedTopic, Selection, TopicInfo,
    directory::{
        layout::{Kind, Layout},
        writer::DirectoryWriter,
    },
    list,
    manifest::SavedFile,
    scheduled::{KeysBackup, LastBackup, Rounds},
};

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 1_440 * MINUTE_MS;
const NAMES: [&str; 4] = ["audit", "orders", "payments", "scratch"];

/// Topic in the cluster, with one partition.
struct Topic {
    id: TopicId,
    offsets: Range<u64>,
    is_readable: bool,
    /// Versions that runs have reported as saved, the oldest first.
    versions: Vec<Version>,
}

struct Version {
    backup: u64,
    offsets: Range<u64>,
}

struct World<'a> {
    dir: &'a Path,
    keep: Option<NonZeroUsize>,
    random: SplitMix64,
    now_ms: u64,
    last_id: u64,
    topics: BTreeMap<String, Topic>,
    /// Number of topics that have had each name.
    uses: BTreeMap<String, usize>,
    last_backup: u64,
}

impl<'a> World<'a> {
    fn new(dir: &'a Path, seed: u64, keep: usize) -> Self {
        println!("seed {seed}, keep {keep}");
        let mut world = Self {
            dir,
            keep: NonZeroUsize::new(keep),
            random: SplitMix64::new(seed, 0),
            now_ms: DAY_MS,
            last_id: 0,
            topics: BTreeMap::new(),
            uses: BTreeMap::new(),
            last_backup: 0,
        };
        NAMES.into_iter().for_each(|name| world.create(name));
        world
    }

    fn create(&mut self, name: &str) {
        self.last_id += 1;
        *self.uses.entry(name.to_owned()).or_default() += 1;
        let topic = Topic {
            id: TopicId(self.last_id),
            offsets: 0..1,
            is_readable: true,
            versions: Vec::new(),
        };
        self.topics.insert(name.to_owned(), topic);
    }

    /// Appends to every topic, and trims some.
    fn write(&mut self) {
        for topic in self.topics.values_mut() {
            if self.random.happens(0.4) {
                topic.offsets.start = topic.offsets.end;
            }
            topic.offsets.end += 1 + self.random.below(2);
        }
    }

    /// Lets topics fail and recover, and deletes and creates some.
    fn disturb(&mut self) {
        for name in NAMES {
            let draw = self.random.below(20);
            match (self.topics.get_mut(name), draw) {
                (Some(topic), 0..3) => topic.is_readable = !topic.is_readable,
                (Some(_), 3) => drop(self.topics.remove(name)),
                (Some(_), 4) | (None, 0..5) => self.create(name),
                _ => {}
            }
        }
    }

    /// Options for all topics, or for `only` one.
    fn options(&self, only: Option<&str>) -> SaveOptions {
        let names = self
            .topics
            .keys()
            .filter(|name| only.is_none_or(|only| only == *name));
        let info = |name: &String| TopicInfo {
            name: name.clone(),
            ..TopicInfo::default()
        };
        let mut options = SaveOptions::new("cluster".into(), names.map(info).collect());
        options.is_whole_cluster = only.is_none();
        options
    }

    fn open(&self) -> Arc<DirectoryWriter> {
        super::open(self.dir, self.now_ms, self.keep.map_or(0, NonZeroUsize::get))
    }

    fn copy(&self, directory: &Arc<DirectoryWriter>, info: TopicInfo) -> SavedTopic {
        let Topic { id, offsets, .. } = &self.topics[&info.name];
        let writer = Arc::clone(directory).partition(*id, 0, directory.head(*id, 0), offsets.start);
        let new = writer.saved.offsets.end..offsets.end;
        let batches =
            Vec::from_iter(new.map(|offset| Batch::placeholder(LeaderEpoch(1), offset..offset + 1)));
        SavedTopic {
            info,
            id: *id,
            partitions: vec![writer.append(&batches).unwrap().sync().unwrap().saved],
            ..topic(self.now_ms)
        }
    }

    /// Runs a backup as `Backups::save` does, and adds the saved topics to `saved`. Returns whether a topic has failed.
    fn save(&mut self, options: &SaveOptions, saved: &mut BTreeSet<String>) -> bool {
        let is_readable = |info: &TopicInfo| self.topics[&info.name].is_readable;
        let (readable, failed): (Vec<_>, Vec<_>) =
            options.readable_topics().into_iter().partition(is_readable);
        if readable.is_empty() && !failed.is_empty() {
            return true;
        }
        let kind = match failed.is_empty() {
            true => Kind::Complete,
            false => Kind::Incomplete,
        };
        let directory = self.open();
        let copies = readable.iter().map(|info| self.copy(&directory, info.clone()));
        let backup = directory
            .finish(copies.collect(), options.carried_topics(), kind)
            .unwrap();
        self.last_backup = backup;
        for info in readable {
            let topic = self.topics.get_mut(&info.name).unwrap();
            let offsets = topic.offsets.clone();
            topic.versions.push(Version { backup, offsets });
            saved.insert(info.name);
        }
        self.check_versions();
        if options.is_whole_cluster {
            self.check_bounds();
        }
        !failed.is_empty()
    }

    /// Copies the readable topics, and ends before it writes a manifest.
    fn save_until_killed(&self) {
        let directory = self.open();
        for info in self.options(None).readable_topics() {
            if self.topics[&info.name].is_readable {
                self.copy(&directory, info);
            }
        }
        directory.store_heads().unwrap();
        self.check_versions();
    }

    fn limit(&self) -> usize {
        self.keep.map_or(usize::MAX, NonZeroUsize::get)
    }

    fn check_versions(&self) {
        for (name, topic) in &self.topics {
            for version in topic.versions.iter().rev().take(self.limit()) {
                let selection = Selection {
                    topics: vec![name.clone()],
                    backup: Some(version.backup),
                    ..Selection::default()
                };
                let expected = Vec::from_iter(version.offsets.clone());
                assert_eq!(
                    offsets(self.dir, &selection),
                    expected,
                    "{name} in backup {}",
                    version.backup
                );
            }
        }
    }

    fn check_bounds(&self) {
        let mut allowed = BTreeSet::from_iter((1..=self.last_backup).rev().take(self.limit()));
        // A topic that replaces another of the same name inherits the versions that are left of that one.
        let mut inherited = 0_usize;
        for (name, topic) in &self.topics {
            let versions = topic.versions.iter().rev().take(self.limit());
            if self.uses[name] > 1 {
                inherited = inherited.saturating_add(self.limit() - versions.len());
            }
            allowed.extend(versions.map(|version| version.backup));
        }
        let found = BTreeSet::from_iter(numbers(self.dir));
        let others = found.difference(&allowed).count();
        assert!(others <= inherited, "{found:?} is more than {allowed:?}");

        let topics = Vec::from_iter(list(self.dir).unwrap().flat_map(|listed| listed.topics.unwrap()));
        let used = BTreeSet::from_iter(topics.iter().flat_map(SavedTopic::files).map(SavedFile::name));
        for file in files(self.dir) {
            let name = file.file_name().unwrap().to_str().unwrap();
            // A killed run may have left the progress of a topic that has been unreadable since.
            let may_be_progress =
                |topic: &Topic| !topic.is_readable && name.starts_with(&format!("{}-", topic.id.0));
            let is_of_replaced = |saved: &SavedTopic| {
                let topic = self.topics.get(&saved.info.name);
                topic.is_some_and(|topic| topic.versions.is_empty())
                    && name.starts_with(&format!("{}-", saved.id.0))
            };
            assert!(
                used.contains(name)
                    || self.topics.values().any(may_be_progress)
                    || topics.iter().any(is_of_replaced),
                "{name} is in no backup"
            );
        }
    }
}

/// Node that saves the records daily.
struct Node {
    rounds: Rounds,
    keys: KeysBackup,
    epoch: Instant,
}

impl Node {
    fn start(dir: &Path, keys: KeysBackup) -> Self {
        let last = LastBackup::read(&Layout::of(dir)).unwrap();
        Self {
            rounds: Rounds::new(Duration::from_millis(DAY_MS), last),
            keys,
            epoch: Instant::now(),
        }
    }

    /// Runs for a day, with a restart at a random minute. With `has_keys` unset, the backup of the keys fails.
    fn run_day(&mut self, world: &mut World<'_>, has_keys: bool) {
        self.keys.has_failed = !has_keys;
        if has_keys {
            self.keys.taken_s = Some(world.now_ms / 1_000);
        }
        let restart_minute = 1 + world.random.below(2_000);
        for minute in 0..1_440 {
            if minute == restart_minute {
                *self = Self::start(world.dir, self.keys);
            }
            let now = self.epoch + Duration::from_millis(world.now_ms);
            if let Some(round) = self.rounds.poll_due(self.keys, now, world.now_ms) {
                let mut options = world.options(None);
                options.skipped.clone_from(&round.saved);
                round.failed_at = world.save(&options, &mut round.saved).then_some(now);
            }
            world.now_ms += MINUTE_MS;
        }
    }
}

const NO_KEYS: KeysBackup = KeysBackup {
    taken_s: None,
    has_failed: false,
};

/// `few`, or `many` if `RIVVEN_SWEEPS` is set, as by `cargo xtask ci --long`.
fn scaled(few: u64, many: u64) -> u64 {
    std::env::var_os("RIVVEN_SWEEPS").map_or(few, |_| many)
}

#[test]
fn commands_delete_nothing_but_the_versions_beyond_keep() {
    for (seed, keep) in (0..scaled(4, 100)).zip([1, 2, 3, 0].into_iter().cycle()) {
        let dir = tempfile::tempdir().unwrap();
        let mut world = World::new(dir.path(), seed, keep);
        for _ in 0..if keep == 0 { 12 } else { 40 } {
            world.write();
            match world.random.below(8) {
                0 => world.save_until_killed(),
                draw => {
                    let only = NAMES.into_iter().zip(1..3).find(|(_, number)| *number == draw);
                    world.save(&world.options(only.map(|(name, _)| name)), &mut BTreeSet::new());
                }
            }
            world.disturb();
            world.now_ms += DAY_MS;
        }
        assert!(world.last_backup >= 3, "the seed has hardly saved anything");
    }
}

#[test]
fn a_topic_that_stays_unreadable_costs_no_version_and_bounded_space() {
    let dir = tempfile::tempdir().unwrap();
    let mut world = World::new(dir.path(), 0, 3);
    let mut node = Node::start(dir.path(), NO_KEYS);
    for day in 1..=scaled(20, 365) {
        world.write();
        world.topics.get_mut("scratch").unwrap().is_readable = day <= 4;
        world.topics.retain(|name, _| NAMES.contains(&name.as_str()));
        world.create(&format!("job-{day}"));
        node.run_day(&mut world, day % 10 < 6);
        assert_eq!(world.topics["orders"].versions.len() as u64, day);
        assert!(
            numbers(dir.path()).len() <= 6 && files(dir.path()).len() <= 40,
            "day {day}"
        );
    }
    assert_eq!(numbers(dir.path())[..3], [2, 3, 4]);
}

#[test]
fn a_schedule_saves_each_readable_topic_once_a_day() {
    for (seed, keep) in (0..scaled(2, 40)).zip([2, 1, 3].into_iter().cycle()) {
        let dir = tempfile::tempdir().unwrap();
        let mut world = World::new(dir.path(), seed, keep);
        let mut node = Node::start(dir.path(), NO_KEYS);
        for day in 0..20 {
            world.write();
            let count = |topic: &Topic| topic.versions.len();
            let expected = world
                .topics
                .values()
                .map(|topic| count(topic) + usize::from(topic.is_readable));
            let expected = Vec::from_iter(expected);
            node.run_day(&mut world, true);
            assert_eq!(
                Vec::from_iter(world.topics.values().map(count)),
                expected,
                "day {day}"
            );
            world.disturb();
        }
    }
}
