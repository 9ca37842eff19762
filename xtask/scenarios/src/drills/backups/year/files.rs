//! Events that leave the cluster alone, and harm the volume or the files of its backups.

use std::{fs, path::PathBuf};

use anyhow::{Context as _, Result, ensure};

use super::{ALL, Year};
use crate::drills::backups::{
    site::{Site, VOLUME, until},
    versions::records_dir,
};

/// Position of a byte within the first batch of every file of records.
const ROTTING_BYTE: usize = 200;

impl Year {
    /// Lets a cluster save one key and one topic to the volume, and loses its disks. The next start founds a new cluster with the
    /// same id, whose log soon is longer. `schedule` is the line that configures the backups, if a node makes them.
    pub(super) fn lose_first_founding(site: &mut Site, schedule: Option<&str>) -> Result<()> {
        site.shell("cp -a certs unused-certs")?;
        site.configure("")?;
        site.start()?;
        until("a topic is created", || {
            site.run("topic create contracts --partitions 1")
        })?;
        until("a record is stored", || {
            site.run_with("produce contracts --progress contracts.json", "signed\n")
        })?;
        site.run("kv put contract signed")?;
        if let Some(schedule) = schedule {
            site.configure(schedule)?;
            site.kill(1)?;
            site.start()?;
            until("the first backup", || {
                site.run(&format!("{} list {}", site.for_records, records_dir(site)?))
            })?;
        } else {
            site.run(&Self::job())?;
        }
        site.lose_disks()?;
        site.shell("rm -r certs && mv unused-certs certs").map(drop)
    }

    /// Fails unless the volume still has the only copy of what [`Self::lose_first_founding`] has saved.
    pub(super) fn check_first_founding(&self) -> Result<()> {
        let files = self.site.shell(&format!("ls {VOLUME}/*.backup"))?;
        let has_key = |file: &str| {
            self.site
                .run(&format!("kv export contract --backup {file}"))
                .is_ok()
        };
        ensure!(
            files.lines().any(has_key),
            "the keys of the first founding are gone"
        );
        self.check_restore(VOLUME, "contracts", 1)
    }

    /// Fails unless `dir` brings back `expected` records of `topic`.
    fn check_restore(&self, dir: &str, topic: &str, expected: u64) -> Result<()> {
        self.site
            .run(&format!("backup restore {dir} {topic} --as back"))?;
        let count = self.site.count("back")?;
        ensure!(
            count == expected,
            "{count} of {expected} records of {topic} are back"
        );
        self.site.run("topic delete back --yes").map(drop)
    }

    fn check_orders(&self, dir: &str) -> Result<()> {
        self.check_restore(dir, "orders", self.records["orders"])
    }

    pub(super) fn unmount(&mut self) -> Result<()> {
        self.work()?;
        self.site.shell(&format!(
            "mkdir -p aside; mount --bind {VOLUME} aside; umount --lazy {VOLUME}"
        ))?;
        self.next_week()?;
        if !self.has_schedule {
            let said = self.site.try_with(&Self::job(), "")?;
            ensure!(!said.has_succeeded, "the job says: {}", said.all());
        }
        self.await_finding("the operator learns that the volume is absent")?;
        let written = self.site.shell(&format!("ls -A {VOLUME}"))?;
        ensure!(
            written.is_empty(),
            "the disk below the mount point has got {written}"
        );
        self.site
            .shell(&format!("mount --bind aside {VOLUME}; umount aside"))?;
        self.catch_up(&ALL)
    }

    pub(super) fn rot(&mut self) -> Result<()> {
        let batches = fs::read_dir(self.site.path(&records_dir(&self.site)?).join("batches"))?;
        let files = Vec::from_iter(batches.flatten().map(|entry| entry.path()));
        flip_byte(&files)?;
        self.quiet_week()?;
        self.check_orders(VOLUME)?;
        // The operator mends the earlier backups from another copy.
        flip_byte(&files)
    }

    pub(super) fn wrong_clock(&mut self) -> Result<()> {
        let mut save = self.site.command("backup save mixed")?;
        let output = save
            .env("FAKETIME", format!("+{}d", 7 * self.week + 10))
            .output()?;
        ensure!(output.status.success(), "{output:?}");
        for kind in ["keys", "records"] {
            self.site
                .run(&format!("kv delete rivven/backups/{kind}/command"))?;
        }
        self.quiet_week()?;
        // The backup joins the others as a series of its own.
        self.site.shell(&format!(
            "for file in mixed/*; do mv $file $(echo $file | sed s/-job-/-node-9-/); done; cp -a {VOLUME}/* mixed"
        ))?;
        ensure!(
            self.site.run("kv export weeks/ --backup mixed")? == self.site.run("kv export weeks/")?,
            "the keys are those of the backup with the wrong date"
        );
        self.check_orders("mixed")?;
        self.site.shell("rm -r mixed").map(drop)
    }

    pub(super) fn forgery(&mut self) -> Result<()> {
        let dir = records_dir(&self.site)?;
        let newest = self.site.shell(&format!("ls {dir}/*.manifest | tail -n 1"))?;
        let path = self.site.path(newest.trim());
        let text = fs::read_to_string(&path)?;
        let signed = text
            .lines()
            .last()
            .and_then(|json| json.split_once(",\"signature\""));
        let json = format!("{}}}", signed.context("the backup has no signature")?.0);
        let checksum = crc32c::crc32c(json.as_bytes());
        fs::write(&path, format!("rivven-records 1\n{checksum:08x}\n{json}"))?;
        let said = self
            .site
            .try_with(&format!("backup restore {VOLUME} orders --as back"), "")?;
        ensure!(
            said.errors.contains("backup-not-signed"),
            "the restore says: {}",
            said.all()
        );
        self.quiet_week()?;
        self.check_orders(VOLUME)?;
        // The operator mends the backup from another copy.
        Ok(fs::write(path, text)?)
    }
}

/// Changes one byte in each of `files` that exists. A second call changes it back.
fn flip_byte(files: &[PathBuf]) -> Result<()> {
    for file in files.iter().filter(|file| file.exists()) {
        let mut bytes = fs::read(file)?;
        if let Some(byte) = bytes.get_mut(ROTTING_BYTE) {
            *byte ^= 1;
            fs::write(file, bytes)?;
        }
    }
    Ok(())
}
