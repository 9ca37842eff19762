//! [`Limits`]: the retention limits that result from the settings of a topic and of the cluster.

use rivven_cluster::partition::Settings;

const TIME: SettingNames = SettingNames {
    current: "retention-time",
    old: "x-retention-ms",
};
const SIZE: SettingNames = SettingNames {
    current: "retention-size",
    old: "x-retention-bytes",
};

/// The two names of a retention setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SettingNames {
    /// Current name of the setting, such as `retention-size`. A value that is set under this name is validated.
    pub(super) current: &'static str,
    /// Name from release 0.1.2. Its value is not validated, and should be a whole number of milliseconds or bytes.
    pub(super) old: &'static str,
}

/// Retention limits for each partition of a topic. `None` means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limits {
    pub(super) bytes: Option<u64>,
    pub(super) ms: Option<u64>,
    /// Set if an old retention setting from release 0.1.2 has an invalid value. All records are then kept, as in
    /// earlier releases.
    pub(super) ignored: Option<SettingNames>,
}

impl Limits {
    /// Reads the retention limits from the settings. Topic settings take precedence over cluster settings. If a limit
    /// is set under both its current name and its old name from release 0.1.2, the current name takes precedence.
    pub(super) fn of(topic: &Settings, cluster: &Settings) -> Self {
        let mut ignored = None;
        let [ms, bytes] = [TIME, SIZE].map(|names| {
            let mut limit_in = |settings: &Settings| {
                settings.quantity(names.current).or_else(|| {
                    let text = settings.get(names.old)?;
                    if text != "unlimited" && text.parse::<u64>().is_err() {
                        ignored = Some(names);
                    }
                    Some(text.parse().unwrap_or(u64::MAX))
                })
            };
            limit_in(topic)
                .or_else(|| limit_in(cluster))
                .filter(|limit| *limit < u64::MAX)
        });
        Self { bytes, ms, ignored }
    }
}

#[cfg(test)]
mod tests {
    use rivven_cluster::partition::Scope;

    use super::*;

    fn limits(topic: &str, cluster: &str) -> (Option<u64>, bool) {
        let [topic, cluster] = [topic, cluster].map(|text| {
            let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
            let changes = pairs.map(|(key, value)| (key.to_owned(), Some(value.to_owned())));
            Settings::default()
                .with(Scope::Topic, &changes.collect())
                .unwrap()
        });
        let limits = Limits::of(&topic, &cluster);
        (limits.ms, limits.ignored.is_some())
    }

    #[test]
    fn a_value_that_was_ignored_never_begins_to_delete() {
        assert_eq!(limits("x-retention-ms=7d", ""), (None, true));
        assert_eq!(limits("x-retention-ms=-1", "retention-time=1s"), (None, true));
        assert_eq!(limits("", "x-retention-ms=7d"), (None, true));
    }

    #[test]
    fn the_topic_comes_first_and_then_the_checked_setting() {
        assert_eq!(
            limits("x-retention-ms=7d retention-time=2s", ""),
            (Some(2_000), false)
        );
        assert_eq!(limits("x-retention-ms=5", "retention-time=2s"), (Some(5), false));
        assert_eq!(
            limits("retention-time=unlimited", "x-retention-ms=5"),
            (None, false)
        );
        assert_eq!(limits("", "retention-time=1m"), (Some(60_000), false));
    }
}
