//! [`Rule`]: how the settings determine the founders of the cluster.

use std::num::NonZeroU8;

use serde::{Deserialize, Serialize};

/// Rule that determines the founders of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rule {
    /// This node and the nodes at `raft.peers`, one address each.
    Peers,
    /// The ids from 1 to this number: `raft.founders`.
    Count(u64),
    /// The node founds no cluster, and only joins one. Only nodes of 0.1.5 report this rule.
    Never,
}

impl Rule {
    /// Number of founders, if the rule has one.
    #[must_use]
    pub fn count(self) -> Option<NonZeroU8> {
        match self {
            Self::Count(count) => u8::try_from(count).ok().and_then(NonZeroU8::new),
            Self::Peers | Self::Never => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::ClusterConfig, Rule};
    use crate::{ConfigError, validate::CheckedConfig};

    fn verdict(text: &str) -> Result<ClusterConfig, ConfigError> {
        let config = ClusterConfig::from_yaml_str(&format!("cluster: {{{text}}}"), "node1.yaml")?;
        config.validate()?;
        Ok(config)
    }

    #[test]
    fn who_founds_is_said_in_the_section_raft() {
        let check = |text: &str, expected: Rule| {
            let config = verdict(text).unwrap();
            assert_eq!(CheckedConfig::of(&config).unwrap().founding, expected, "{text}");
            let again = ClusterConfig::from_yaml_str(&config.to_yaml(), "again").unwrap();
            assert_eq!(again, config, "{text}");
        };
        check("node_id: 1", Rule::Peers);
        check("node_id: 1, raft: {founders: 1}", Rule::Peers);
        check("node_id: 1, raft: {founders: 1, peers: ['a:1']}", Rule::Count(1));
        check("node_id: 4, raft: {founders: 3}", Rule::Count(3));
        for (text, expected) in [
            ("founders: 0", "write a number from 1 to 15"),
            ("founders: 16", "write a number from 1 to 15"),
            ("founders: [1, 2]", "expected a whole number"),
        ] {
            let error = verdict(&format!("node_id: 1, raft: {{{text}}}"))
                .unwrap_err()
                .to_string();
            assert!(error.contains(expected), "{expected:?} is not in:\n{error}");
        }
    }

    #[test]
    fn the_retired_settings_of_release_0_1_load_and_have_no_effect() {
        let plain = verdict("node_id: 1, raft: {founders: 3}").unwrap();
        for retired in ["found: never, admit: named", "found: auto, admit: any", "found: "] {
            let mut config = verdict(&format!("node_id: 1, raft: {{founders: 3, {retired}}}")).unwrap();
            config
                .apply_env([("RIVVEN_CLUSTER__RAFT__FOUND", "never")])
                .unwrap();
            assert_eq!(config.to_yaml(), plain.to_yaml(), "{retired}");
        }
        let misplaced = verdict("node_id: 1, admit: named").unwrap_err().to_string();
        assert!(misplaced.contains("unknown key `admit`"), "{misplaced}");
    }
}
