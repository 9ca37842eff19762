//! [`AuditSection`]: settings of the audit log.

use std::{
    ops::RangeInclusive,
    path::{Path, PathBuf},
};

use crate::yaml::value::Choice;

/// Name of the file in the data directory if the configuration names none.
const AUDIT_FILE: &str = "audit.log";

/// Default and range of `audit.max_size_mib`.
pub(crate) const SIZE_MIB: (u64, RangeInclusive<u64>) = (64, 1..=65_536);

/// Default and range of `audit.keep`.
pub(crate) const KEEP: (u32, RangeInclusive<u32>) = (7, 1..=1_000);

/// Output of the audit log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AuditTarget {
    /// Log stream of the program, with the target `rivven_audit`.
    #[default]
    Log,
    /// File of its own, with one JSON object per line.
    File,
    /// Nothing is recorded.
    Off,
}

impl Choice for AuditTarget {
    const ALL: &'static [(&'static str, Self)] =
        &[("log", Self::Log), ("file", Self::File), ("off", Self::Off)];
}

/// Audit log: who changed what, from where, and with what outcome.
///
/// ```
/// use rivven_cluster::{configuration::AuditTarget, ClusterConfig};
/// let mut config = ClusterConfig::new(2);
/// config.audit.target = Some(AuditTarget::File);
/// config.audit.keys = Some(true);
/// config.validate()?;
/// # Ok::<(), rivven_cluster::configuration::ConfigError>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AuditSection {
    /// Output of the audit log. Default [`AuditTarget::Log`].
    pub target: Option<AuditTarget>,
    /// Whether changes of keys by clients are recorded too, without their values. Default `false`: a busy cluster
    /// writes thousands of keys per second, and each is a line. Refused ones are always recorded.
    pub keys: Option<bool>,
    /// File of the audit log. Default `audit.log` in the data directory. Only with [`AuditTarget::File`].
    pub file: Option<PathBuf>,
    /// Size in MiB at which a new file is begun. Default 64, from 1 to 65,536. Only with [`AuditTarget::File`].
    pub max_size_mib: Option<u64>,
    /// Number of earlier files to keep. Default 7, from 1 to 1,000. Only with [`AuditTarget::File`].
    pub keep: Option<u32>,
}

/// Checked settings of the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditConfig {
    /// Destination of the entries.
    pub output: AuditOutput,
    /// Whether changes of keys are recorded.
    pub keys: bool,
}

/// Output of the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuditOutput {
    /// Nothing is recorded.
    Off,
    /// Entries go to the log of the program.
    Log,
    /// Entries go to a file, which is rotated.
    File {
        /// Path of the current file.
        path: PathBuf,
        /// Size at which it is rotated.
        max_bytes: u64,
        /// Number of earlier files that are kept.
        keep: u32,
    },
}

impl AuditConfig {
    /// Settings for a command that knows only the data directory of a node: its audit file if it has one, otherwise the
    /// log stream.
    pub fn of_data_dir(data_dir: &Path) -> Self {
        let path = data_dir.join(AUDIT_FILE);
        let output = if path.exists() {
            AuditOutput::File {
                path,
                max_bytes: SIZE_MIB.0 << 20,
                keep: KEEP.0,
            }
        } else {
            AuditOutput::Log
        };
        Self { output, keys: false }
    }
}

impl AuditSection {
    /// Fills in the defaults.
    pub(crate) fn effective(&self, data_dir: Option<&PathBuf>) -> Self {
        let mut full = self.clone();
        full.keys.get_or_insert_default();
        if *full.target.get_or_insert_default() == AuditTarget::File {
            let data_dir = data_dir.cloned().unwrap_or_default();
            full.file.get_or_insert(data_dir.join(AUDIT_FILE));
            full.max_size_mib.get_or_insert(SIZE_MIB.0);
            full.keep.get_or_insert(KEEP.0);
        }
        full
    }
}
