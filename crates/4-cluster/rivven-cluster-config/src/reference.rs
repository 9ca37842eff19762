//! Reference of the settings, as the schema and the checked ranges declare them.

use crate::{Agreement, ClusterConfig, schema, validate::RANGES};

/// Description of one setting. Its texts are Markdown, with links relative to `docs/operating/`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SettingRow {
    /// Path below `cluster`, such as `raft.peers`.
    pub name: String,
    /// Value that applies unless the setting is given.
    pub default: &'static str,
    /// Valid values.
    pub values: String,
    /// Effect of the setting.
    pub effect: &'static str,
    /// Whether all nodes need the same value.
    pub agreement: Agreement,
}

/// All settings of a node, in the order of a configuration file.
#[must_use]
pub fn settings_reference() -> Vec<SettingRow> {
    let settings = schema::described(&ClusterConfig::new(0)).into_iter();
    let rows = settings.map(|setting| {
        let name = setting.path.get(1..).unwrap_or_default().join(".");
        let range = RANGES.into_iter().find(|(ranged, _)| *ranged == name);
        let values = match range {
            _ if !setting.key.values.is_empty() => setting.key.values.to_owned(),
            Some((_, range)) => format!("{} to {}", range.start(), range.end()),
            None => (setting.expected)(),
        };
        SettingRow {
            name,
            default: setting.key.default,
            values,
            effect: setting.key.effect,
            agreement: setting.key.agreement,
        }
    });
    rows.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_has_the_range_that_is_checked() {
        let rows = settings_reference();
        let row = rows.iter().find(|row| row.name == "raft.voter_target").unwrap();
        assert_eq!(row.values, "1 to 9");
        assert_eq!(row.agreement, Agreement::Required);
    }

    #[test]
    fn a_number_that_is_declared_as_a_default_changes_nothing() {
        let mut plain = ClusterConfig::new(1);
        plain.tls.issuer.ca_key = Some("ca.key".into());
        plain.backup.dir = Some("backups".into());
        plain.audit.target = Some(crate::AuditTarget::File);
        let checked = |config: &ClusterConfig| {
            let mut checked = crate::validate::CheckedConfig::of(config).unwrap();
            // This text repeats what was written, and has no effect.
            checked.shareable_yaml.clear();
            format!("{checked:?}")
        };
        for row in settings_reference() {
            if row.default.parse::<u64>().is_ok() {
                let mut explicit = plain.clone();
                explicit
                    .set(&format!("cluster.{}", row.name), row.default, "the test")
                    .unwrap();
                let changed = plain.changed_settings(&explicit);
                assert!(
                    changed.is_empty() || checked(&explicit) == checked(&plain),
                    "{}",
                    row.name
                );
            }
        }
    }
}
