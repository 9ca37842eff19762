//! [`BackupSection`]: settings of scheduled backups.

use std::path::PathBuf;

/// Default of `backup.interval_minutes`: a day.
const DEFAULT_INTERVAL_MINUTES: u64 = 1_440;

/// Default of `backup.keep`.
const DEFAULT_KEEP: u32 = 7;

/// Scheduled backups of the replicated state.
///
/// Every node with a directory makes its own backups and deletes only those. Configure two or three nodes, so that the
/// death of one ends no backups.
///
/// ```
/// use rivven_cluster::ClusterConfig;
/// let mut config = ClusterConfig::new(2);
/// config.backup.dir = Some("/backups".into());
/// config.backup.interval_minutes = Some(60);
/// config.validate()?;
/// # Ok::<(), rivven_cluster::configuration::ConfigError>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupSection {
    /// Existing directory for the backups, on another disk than the data. Default: none, and no scheduled backups.
    ///
    /// Several nodes can share it. The backups contain all values unencrypted, and are readable only by their owner.
    pub dir: Option<PathBuf>,
    /// Interval in minutes between two backups. Default 1,440, a day; 1 to 44,640, 31 days. Only with `dir`.
    pub interval_minutes: Option<u64>,
    /// Number of backups to keep. Default 7; 1 to 10,000. Only with `dir`.
    ///
    /// An older one is deleted once a newer one is complete and verified, so there is room for one more needed.
    pub keep: Option<u32>,
    /// Whether the records of all topics are saved too, if any node stores records. Default `true`. Only with `dir`.
    ///
    /// A program that embeds the cluster saves them with `rivven_backup::schedule`.
    pub records: Option<bool>,
    /// Program that copies the directory off the site. Default: none. Only with `dir`.
    ///
    /// The node runs it after each backup, with the directory as its only argument, and expects the exit code 0. A program
    /// that embeds the cluster must also call `rivven_backup::schedule`.
    pub copy_program: Option<PathBuf>,
}

impl BackupSection {
    /// Fills in the defaults, if there are backups.
    pub(crate) fn effective(&self) -> Self {
        let mut full = self.clone();
        if full.dir.is_some() {
            full.interval_minutes.get_or_insert(DEFAULT_INTERVAL_MINUTES);
            full.keep.get_or_insert(DEFAULT_KEEP);
            full.records.get_or_insert(true);
        }
        full
    }
}
