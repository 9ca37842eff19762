//! Events of consumer groups.

use std::{ops::Range, thread, time::Duration};

use anyhow::{Result, ensure};
use rivven_cluster::monitoring::unix_ms;

use super::Year;
use crate::drills::backups::{
    consumer::{TOPIC, UNDELIVERABLE},
    site::until,
    versions::records_dir,
};

/// Number of records before the time of the restore, and of those that the group has read beyond it.
const RESTORED: u64 = 10;
const UNDONE: u64 = 50;

/// Time by which the clock of a leader may differ from that of the site.
const PAUSE: Duration = Duration::from_millis(1_500);

const WEEK_MS: u64 = 7 * 86_400_000;

impl Year {
    /// The stored progress of a group with a postponed record has a second position, at which its new records begin. A restore
    /// to an earlier time must move that position back too, or the group skips the records that get those offsets.
    pub(super) fn postponed_record(&mut self) -> Result<()> {
        until("the topic is created", || {
            self.site.run(&format!("topic create {TOPIC} --partitions 1"))
        })?;
        self.send(&format!("{UNDELIVERABLE}\n{}", letters("old", 1..RESTORED)))?;
        let until_ms = self.pause();
        self.send(&letters("undone", 0..UNDONE))?;
        self.consume_until(RESTORED + UNDONE)?;
        self.quiet_week()?;

        self.site.run(&format!("topic delete {TOPIC} --yes"))?;
        let dir = records_dir(&self.site)?;
        self.site.run(&format!(
            "{} restore {dir} {TOPIC} --until @{until_ms}",
            self.site.for_records
        ))?;
        let count = self.site.count(TOPIC)?;
        ensure!(count == RESTORED, "{count} of {RESTORED} records are back");

        // One more than the group had read, so that a consumer which skips records still ends.
        let new = letters("new", 0..UNDONE + 1);
        self.send(&new)?;
        let processed = self.consume_until(RESTORED + UNDONE + 1)?;
        ensure!(processed == new, "the restored group has processed:\n{processed}");
        self.site.run(&format!("topic delete {TOPIC} --yes"))?;
        self.versions.forget(TOPIC);
        Ok(())
    }

    fn send(&mut self, lines: &str) -> Result<()> {
        let progress = format!("progress-{}-{}", self.week, self.random.below(u64::MAX));
        let produce = format!("produce {TOPIC} --progress {progress}");
        until("records are stored", || self.site.run_with(&produce, lines)).map(drop)
    }

    /// Waits, and returns a time of the site that lies between the earlier records and the later ones.
    fn pause(&self) -> u64 {
        thread::sleep(PAUSE);
        let now_ms = unix_ms() + self.week * WEEK_MS;
        thread::sleep(PAUSE);
        now_ms
    }

    /// Lets the group read up to the offset `end`, and returns the records that it has acknowledged.
    fn consume_until(&self, end: u64) -> Result<String> {
        let words = format!("backups years --consume-until {end}");
        let output = self
            .site
            .command_of(&std::env::current_exe()?, &words)?
            .output()?;
        ensure!(output.status.success(), "the consumer has failed: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }
}

fn letters(kind: &str, numbers: Range<u64>) -> String {
    String::from_iter(numbers.map(|number| format!("{kind}-{number}\n")))
}
