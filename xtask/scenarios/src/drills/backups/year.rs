//! A year of weekly backups. The clock jumps from week to week; nodes, commands, files and the volume are real.
//!
//! After each week, the promise of `docs/operating/back-up.md` must hold: the last versions of the keys and of each topic are
//! there, and a new one has come unless the operator was told. Restores follow the advice of the commands. The year begins
//! with a new founding, and the backup of the lost one must outlive it.

mod files;
mod groups;

use std::{collections::BTreeMap, process::Stdio, thread, time::Duration};

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use rivven_types::internal::SplitMix64;

use super::{
    site::{LARGE_VOLUME_KIB, Site, VOLUME, until},
    versions::{KEEP, KEYS, Versions, records_dir},
};

const WEEKS: u64 = 52;

/// Number of weeks of the longest event.
const LONGEST_EVENT: u64 = 8;

/// `orders` grows, `logs` is trimmed every week, and `scratch` has one replica on each node.
const TOPICS: [(&str, &str); 3] = [
    ("logs", "--partitions 2"),
    ("orders", "--partitions 2"),
    ("scratch", "--partitions 3 --replication-factor 1"),
];
const ALL: [&str; 4] = [KEYS, "logs", "orders", "scratch"];

/// Number of records of 1 kB that a topic gets in a week, and that `orders` gets while the volume fills up.
const RECORDS: u64 = 20;
const MANY_RECORDS: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Event {
    /// A node is down for more than `keep` weeks, so one topic cannot be read.
    Outage,
    /// The records outgrow the volume.
    Growth,
    /// Another program fills the volume for a week.
    FullVolume,
    /// The volume hangs, or the job is not started, for three weeks.
    Silence,
    /// A run is killed.
    Kill,
    /// A client writes a key that is no offset among those of its group.
    StrayKey,
    /// A topic is trimmed by mistake, and a backup runs before anybody notices.
    Trim,
    /// The same with a topic that is deleted, and created again.
    Recreate,
    /// The same with a prefix of keys.
    DeleteKeys,
    /// All disks are lost.
    Disaster,
    /// The volume is not mounted for a week.
    Unmount,
    /// One byte changes in each file of records.
    Rot,
    /// Somebody saves once from a machine whose clock is ten days ahead.
    WrongClock,
    /// Somebody edits the newest backup of records, and repairs its checksum.
    Forgery,
    /// A group with a postponed record is restored, and then gets new records.
    PostponedRecord,
}

struct Year {
    site: Site,
    has_schedule: bool,
    random: SplitMix64,
    week: u64,
    versions: Versions,
    /// Number of records that each topic has.
    records: BTreeMap<&'static str, u64>,
    is_scratch_down: bool,
}

/// Returns a summary.
pub(super) fn run(site: Site, seed: u64, only: Option<Event>) -> Result<String> {
    let mut year = Year::begin(site, seed)?;
    let mut events = Vec::from_iter(only);
    let mut happened = BTreeMap::<Event, u32>::new();
    while year.week + LONGEST_EVENT <= WEEKS {
        // Each event happens once before any happens again.
        if events.is_empty() && only.is_none() {
            events = Event::value_variants().to_vec();
        }
        if events.is_empty() {
            break;
        }
        let event = events.swap_remove(usize::try_from(year.random.below(events.len() as u64))?);
        let began = year.week;
        let result = year.happen(event).and_then(|()| year.quiet_week());
        result.with_context(|| format!("{event:?} of week {began}, in week {}", year.week))?;
        *happened.entry(event).or_default() += 1;
    }
    while only.is_none() && year.week < WEEKS {
        year.quiet_week()?;
    }
    year.site.run(&format!(
        "{} verify {}",
        year.site.for_records,
        records_dir(&year.site)?
    ))?;
    year.check_first_founding()?;
    let writer = if year.has_schedule { "schedule" } else { "job" };
    Ok(format!(
        "{} weeks of a {writer}, {} versions, {happened:?}",
        year.week,
        year.versions.total()
    ))
}

impl Year {
    fn begin(mut site: Site, seed: u64) -> Result<Self> {
        let has_schedule = seed.is_multiple_of(2);
        let schedule = format!("backup: {{ dir: {VOLUME}, keep: {KEEP}, interval_minutes: 10000 }}");
        Self::lose_first_founding(&mut site, has_schedule.then_some(schedule.as_str()))?;
        site.configure(if has_schedule { &schedule } else { "" })?;
        site.start()?;
        for (name, options) in TOPICS {
            until("a topic is created", || {
                site.run(&format!("topic create {name} {options}"))
            })?;
        }
        let mut year = Self {
            site,
            has_schedule,
            random: SplitMix64::new(seed, 0),
            week: 0,
            versions: Versions::default(),
            records: BTreeMap::new(),
            is_scratch_down: false,
        };
        year.versions.check(&year.site)?;
        year.quiet_week()?;
        year.site.run("consume orders --group billing --exit")?;
        year.quiet_week()?;
        Ok(year)
    }

    fn happen(&mut self, event: Event) -> Result<()> {
        match event {
            Event::Outage => self.outage(),
            Event::Growth => self.growth(),
            Event::FullVolume => self.full_volume(),
            Event::Silence => self.silence(),
            Event::Kill => self.kill(),
            Event::StrayKey => self
                .site
                .run("kv put rivven/groups/billing/offsets/note 7")
                .map(drop),
            Event::Trim | Event::Recreate => self.lose_orders(event),
            Event::DeleteKeys => self.lose_keys(),
            Event::Disaster => self.disaster(),
            Event::Unmount => self.unmount(),
            Event::Rot => self.rot(),
            Event::WrongClock => self.wrong_clock(),
            Event::Forgery => self.forgery(),
            Event::PostponedRecord => self.postponed_record(),
        }
    }

    fn produce(&mut self, topic: &'static str, count: u64) -> Result<()> {
        let lines = String::from_iter((0..count).map(|number| format!("{number:01000}\n")));
        let progress = format!("progress-{}-{}", self.week, self.random.below(u64::MAX));
        until("records are stored", || {
            self.site
                .run_with(&format!("produce {topic} --progress {progress}"), &lines)
        })?;
        *self.records.entry(topic).or_default() += count;
        Ok(())
    }

    /// The work of the applications in one week.
    fn work(&mut self) -> Result<()> {
        until("a key is written", || {
            self.site.run(&format!("kv put weeks/{} done", self.week))
        })?;
        until("the logs are trimmed", || {
            self.site.run("topic trim logs --before latest")
        })?;
        self.records.insert("logs", 0);
        for (topic, _) in TOPICS {
            if topic != "scratch" || !self.is_scratch_down {
                self.produce(topic, RECORDS)?;
            }
        }
        Ok(())
    }

    fn next_week(&mut self) -> Result<()> {
        self.week += 1;
        self.site.set_day(7 * self.week)
    }

    fn job() -> String {
        format!("backup save {VOLUME} --keep {KEEP} --every 7d")
    }

    /// Lets the next week's backup run, which must add a version with the current data of each of `expected`.
    fn back_up(&mut self, expected: &[&str]) -> Result<()> {
        let before = self.counts(expected);
        self.next_week()?;
        self.await_versions(expected, &before)
    }

    fn counts(&self, names: &[&str]) -> Vec<usize> {
        Vec::from_iter(names.iter().map(|name| self.versions.of(name).len()))
    }

    fn await_versions(&mut self, expected: &[&str], before: &[usize]) -> Result<()> {
        if !self.has_schedule {
            let said = self.site.try_with(&Self::job(), "")?;
            ensure!(
                said.has_succeeded == (expected.len() == ALL.len()),
                "the job says: {}",
                said.all()
            );
        }
        until("the backup is made", || {
            self.versions.check(&self.site)?;
            for (name, before) in expected.iter().zip(before) {
                let versions = self.versions.of(name);
                let newest = versions.last().filter(|_| versions.len() > *before);
                let newest = newest.with_context(|| format!("{name} has no new version"))?;
                let records = self.records.get(name).copied().unwrap_or_default();
                ensure!(
                    newest.records == records,
                    "{name} has {records} records, and {newest:?}"
                );
            }
            Ok(())
        })
    }

    /// A week in which all goes well, so that no finding may stay.
    fn quiet_week(&mut self) -> Result<()> {
        self.work()?;
        self.back_up(&ALL)?;
        until("all findings about backups end", || {
            let codes = self.site.backup_findings()?;
            ensure!(codes.is_empty(), "{codes:?}");
            Ok(())
        })
    }

    fn await_finding(&self, what: &str) -> Result<()> {
        until(what, || {
            ensure!(
                !self.site.backup_findings()?.is_empty(),
                "`status` has no finding about backups"
            );
            Ok(())
        })
    }

    /// Restarts the node with the schedule, which spares the minute until its next attempt.
    fn restart(&mut self) -> Result<()> {
        self.site.kill(1)?;
        self.site.start()
    }

    /// Lets the current week's backup run again.
    fn catch_up(&mut self, expected: &[&str]) -> Result<()> {
        let before = self.counts(expected);
        if self.has_schedule {
            self.restart()?;
            return self.await_versions(expected, &before);
        }
        until("the job succeeds", || self.site.run(&Self::job()))?;
        self.versions.check(&self.site)
    }

    fn outage(&mut self) -> Result<()> {
        let scratch = self.site.json("topic list scratch")?;
        let partitions = scratch["partitions"].as_array().into_iter().flatten();
        // Node 1 makes the scheduled backups.
        let holder = partitions
            .filter_map(|partition| partition["leader"].as_u64())
            .max();
        let holder = holder
            .filter(|node| *node > 1)
            .with_context(|| scratch.to_string())?;
        self.site.kill(holder)?;
        self.is_scratch_down = true;
        for _ in 0..=KEEP {
            self.work()?;
            self.back_up(&[KEYS, "logs", "orders"])?;
            self.await_finding("the operator learns of the topic that is not saved")?;
        }
        self.site.start()?;
        self.is_scratch_down = false;
        self.catch_up(&["scratch"])
    }

    fn growth(&mut self) -> Result<()> {
        // The files that the last event has replaced leave the volume first, since they would make room.
        self.quiet_week()?;
        // Room for four weeks, beside the tenth that stays free.
        self.site
            .resize_volume((self.site.used_kib()? + 4 * MANY_RECORDS + 600) * 10 / 9)?;
        for _ in 0..4 {
            self.work()?;
            self.produce("orders", MANY_RECORDS)?;
            self.back_up(&ALL)?;
        }
        self.await_finding("the operator is warned before the volume is full")?;
        self.site.resize_volume(LARGE_VOLUME_KIB)
    }

    fn full_volume(&mut self) -> Result<()> {
        self.work()?;
        self.site.resize_volume(self.site.used_kib()? + 100)?;
        self.site
            .shell(&format!("cat /dev/zero > {VOLUME}/filler || true"))?;
        self.back_up(&[])?;
        self.await_finding("the operator learns that the backup has failed")?;
        self.versions.check(&self.site)?;
        self.site.shell(&format!("rm {VOLUME}/filler"))?;
        self.site.resize_volume(LARGE_VOLUME_KIB)?;
        self.catch_up(&ALL)
    }

    fn silence(&mut self) -> Result<()> {
        // Opening a pipe that nobody writes to blocks, as a file server does that is gone.
        let pipe = records_dir(&self.site)?.replace("-records", "-incomplete");
        if self.has_schedule {
            self.site.shell(&format!("mkfifo {pipe}"))?;
        }
        for _ in 0..3 {
            self.work()?;
            self.next_week()?;
        }
        self.await_finding("the operator learns that the backup is overdue")?;
        self.versions.check(&self.site)?;
        self.site.shell(&format!("rm -f {pipe}"))?;
        self.catch_up(&ALL)
    }

    fn kill(&mut self) -> Result<()> {
        self.work()?;
        self.produce("orders", MANY_RECORDS)?;
        let before = self.counts(&ALL);
        self.next_week()?;
        if self.has_schedule {
            thread::sleep(Duration::from_millis(self.random.below(2_000)));
            self.restart()?;
        } else {
            let mut job = self
                .site
                .command(&Self::job())?
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()?;
            thread::sleep(Duration::from_millis(self.random.below(500)));
            job.kill()?;
            job.wait()?;
            self.versions.check(&self.site)?;
        }
        self.await_versions(&ALL, &before)
    }

    fn lose_orders(&mut self, event: Event) -> Result<()> {
        self.quiet_week()?;
        let lost = self.records.insert("orders", 0).unwrap_or_default();
        if event == Event::Trim {
            self.site.run("topic trim orders --before latest")?;
        } else {
            self.site.run("topic delete orders --yes")?;
            until("the topic is created", || {
                self.site.run("topic create orders --partitions 2")
            })?;
        }
        self.back_up(&ALL)?;
        let restore = format!(
            "{} restore {} orders --as back",
            self.site.for_records,
            records_dir(&self.site)?
        );
        let first = self.site.try_with(&restore, "")?;
        if !first.has_succeeded {
            let number = first.advised("--backup").with_context(|| first.all())?;
            self.site.run(&format!("{restore} --backup {number}"))?;
        }
        let count = self.site.count("back")?;
        ensure!(
            count == lost,
            "{count} of {lost} records are back, after: {}",
            first.all()
        );
        self.site.run("topic delete back --yes").map(drop)
    }

    fn lose_keys(&mut self) -> Result<()> {
        self.quiet_week()?;
        let before = self.site.run("kv export weeks/")?;
        self.site.run("kv delete --prefix weeks/ --confirm weeks/")?;
        self.back_up(&ALL)?;
        let first = self
            .site
            .try_with(&format!("kv export weeks/ --backup {VOLUME}"), "")?;
        let file = first.advised("choose --backup").with_context(|| first.all())?;
        let exported = self.site.run(&format!("kv export weeks/ --backup {file}"))?;
        self.site.run_with("kv import -", &exported)?;
        ensure!(
            self.site.run("kv export weeks/")? == before,
            "other keys are back"
        );
        Ok(())
    }

    fn disaster(&mut self) -> Result<()> {
        self.quiet_week()?;
        let keys = self.site.run("kv export")?;
        let token = self.token()?;
        self.site.lose_disks()?;
        self.site.restore(VOLUME)?;
        ensure!(self.site.run("kv export")? == keys, "other keys are back");
        for (topic, records) in &self.records {
            let count = self.site.count(topic)?;
            ensure!(
                count == *records,
                "{count} of {records} records of {topic} are back"
            );
        }
        ensure!(self.token()? > token, "a fencing token has not risen");
        // The schedule has begun a backup when the node started, while no topic could be read.
        if self.has_schedule {
            self.restart()?;
        }
        self.versions.check(&self.site)
    }

    fn token(&self) -> Result<u64> {
        Ok(self
            .site
            .run("lock door -- printenv RIVVEN_FENCING_TOKEN")?
            .trim()
            .parse()?)
    }
}
