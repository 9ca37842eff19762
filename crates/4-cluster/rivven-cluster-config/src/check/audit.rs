//! Checks the settings of the audit log.

use std::ops::RangeInclusive;

use super::Check;
use crate::{
    AuditTarget, ClusterConfig, ConfigError,
    settings::audit::{AuditConfig, AuditOutput, KEEP, SIZE_MIB},
};

impl AuditConfig {
    /// Settings of the audit log, also if others are invalid; the log stream if they are invalid themselves.
    pub fn of(config: &ClusterConfig) -> Self {
        Check(config).audit(&config.effective()).unwrap_or(Self {
            output: AuditOutput::Log,
            keys: false,
        })
    }
}

impl Check<'_> {
    /// Settings of the audit log, from the complete configuration.
    pub(crate) fn audit(&self, full: &ClusterConfig) -> Result<AuditConfig, ConfigError> {
        let audit = &full.audit;
        let size = audit.max_size_mib.unwrap_or(SIZE_MIB.0);
        let keep = audit.keep.unwrap_or(KEEP.0);
        let target = audit.target.unwrap_or_default();
        let of_file = [
            ("cluster.audit.file", audit.file.is_some()),
            ("cluster.audit.max_size_mib", audit.max_size_mib.is_some()),
            ("cluster.audit.keep", audit.keep.is_some()),
        ];
        if let Some((path, _)) = of_file.into_iter().find(|(_, is_set)| *is_set)
            && target != AuditTarget::File
        {
            let help = "write `target: file` in the section `audit`, or leave this out";
            return Err(self.invalid(path, "this node writes no audit file", help));
        }
        let range = |path, number: u64, range: RangeInclusive<u64>| {
            if range.contains(&number) {
                return Ok(());
            }
            let help = format!("write a number from {} to {}", range.start(), range.end());
            Err(self.invalid(path, format!("{number} is out of range"), help))
        };
        range("cluster.audit.max_size_mib", size, SIZE_MIB.1)?;
        let (least, most) = KEEP.1.into_inner();
        range("cluster.audit.keep", keep.into(), least.into()..=most.into())?;
        let path = audit.file.clone().unwrap_or_default();
        if target == AuditTarget::File && path.as_os_str().is_empty() {
            let help = "name a file in an existing directory, or leave it out";
            return Err(self.invalid("cluster.audit.file", "the path is empty", help));
        }
        Ok(AuditConfig {
            output: match target {
                AuditTarget::Off => AuditOutput::Off,
                AuditTarget::Log => AuditOutput::Log,
                AuditTarget::File => AuditOutput::File {
                    path,
                    max_bytes: size << 20,
                    keep,
                },
            },
            keys: audit.keys.unwrap_or_default(),
        })
    }
}
