//! [`FoundingSection`]: settings that determine the founders of the cluster.

use serde::{Deserialize, Serialize};

use crate::yaml::value::Choice;

/// Founders of the cluster, and the nodes that may join it: `founders`, `found` and `admit` in the section `raft`.
///
/// ```
/// use rivven_cluster::{ClusterConfig, Found};
/// let mut config = ClusterConfig::new(2);
/// config.founding.founders = Some(3);
/// assert_eq!(config.founding.found, Found::Auto);
/// config.validate()?;
/// # Ok::<(), rivven_cluster::ConfigError>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FoundingSection {
    /// `raft.founders`: the nodes with ids from 1 to this number found the cluster together, once all of them have
    /// accepted; every other node joins. From 1 to 15, the same on every node.
    ///
    /// Entries of `raft.peers` are then only addresses to contact, and one name may resolve to several nodes. Default:
    /// none; the founders are this node and the nodes in `raft.peers`, one address each.
    pub founders: Option<u32>,
    /// `raft.found`: permission of this node to found a cluster. Default [`Found::Auto`].
    pub found: Found,
    /// `raft.admit`: the nodes that this node lets join. The same on every node. Default [`Admit::Any`].
    pub admit: Admit,
}

/// Nodes that may join a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Admit {
    /// Every node with a certificate of the cluster, unless it was removed.
    #[default]
    Any,
    /// The founders, and the nodes that an operator has named with `rivven-node member add`.
    Named,
}

impl Choice for Admit {
    const ALL: &'static [(&'static str, Self)] = &[("any", Self::Any), ("named", Self::Named)];
}

/// Permission of a node with an empty data directory to found a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Found {
    /// Founds a cluster if the node is a founder and finds no existing cluster.
    #[default]
    Auto,
    /// Never founds a cluster, only joins one.
    ///
    /// For an established cluster whose disks may be lost together: founders that all restart with empty disks would
    /// otherwise found an empty cluster next to the survivors of the old one.
    Never,
}

impl Choice for Found {
    const ALL: &'static [(&'static str, Self)] = &[("auto", Self::Auto), ("never", Self::Never)];
}

/// Rule that determines the founders of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rule {
    /// This node and the nodes at `raft.peers`, one address each.
    Peers,
    /// The ids from 1 to this number: `raft.founders`.
    Count(u64),
    /// This node founds no cluster, only joins one: `raft.found: never`.
    Never,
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
        check("node_id: 4, raft: {founders: 3, found: auto}", Rule::Count(3));
        check("node_id: 1, raft: {founders: 3, found: never}", Rule::Never);
        for (text, expected) in [
            ("founders: 0", "write a number from 1 to 15"),
            ("founders: 16", "write a number from 1 to 15"),
            ("founders: [1, 2]", "expected a whole number"),
            ("found: no", "expected `auto` or `never`"),
        ] {
            let error = verdict(&format!("node_id: 1, raft: {{{text}}}"))
                .unwrap_err()
                .to_string();
            assert!(error.contains(expected), "{expected:?} is not in:\n{error}");
        }
    }
}
