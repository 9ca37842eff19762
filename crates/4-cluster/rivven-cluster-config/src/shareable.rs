//! Allow-list of the settings that may be included in a debug archive, and thus leave the node.

use crate::{ClusterConfig, schema};

/// Names of the shareable settings, by section. None of these settings holds a secret: `ca_key` is only the path of a
/// file.
const SHAREABLE: [(&str, &str); 10] = [
    (
        "cluster",
        "node_id bind_address advertise_address data_dir tls_dir tls_provider zone role weight endpoints profile log \
         max_client_connections tcp_clients memory_limit_mib",
    ),
    ("cluster.tls", "name_template renewal expired_grace_days"),
    ("cluster.tls.issuer", "ca_key certificate_life_days"),
    (
        "cluster.raft",
        "peers founders voter_target voter_replace_after_ms priority priority_hold_ms replace \
         election_timeout_min_ms election_timeout_max_ms heartbeat_interval_ms lease_reads auto_finalize_after_ms \
         max_snapshot_rate",
    ),
    (
        "cluster.gossip",
        "bind_port bind_address advertise_address known_peers protocol_period_ms suspect_timeout_ms key_rotation_hours",
    ),
    ("cluster.partitioning", "virtual_nodes replication_factor"),
    ("cluster.records", "enabled dir max_size_mib"),
    ("cluster.backup", "dir interval_minutes keep records copy_program"),
    ("cluster.audit", "target keys file max_size_mib keep"),
    ("cluster.admin", "address health_address insecure anonymous"),
];

/// Formats the settings of `config` that are on the allow-list as YAML.
pub(super) fn to_yaml(config: &ClusterConfig) -> String {
    let mut settings = schema::settings(config);
    settings.retain(|(path, _)| is_shareable(path));
    schema::settings_to_yaml(settings)
}

fn is_shareable(path: &[&str]) -> bool {
    path.split_last().is_some_and(|(key, sections)| {
        let section = sections.join(".");
        let mut rows = SHAREABLE.iter();
        rows.any(|(name, keys)| *name == section && keys.split(' ').any(|listed| listed == *key))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A new setting belongs in `SHAREABLE`, or here if it can hold a secret.
    const SECRET: [&str; 0] = [];

    #[test]
    fn every_setting_is_shareable_or_secret() {
        let settings = schema::settings(&ClusterConfig::new(1));
        let withheld = settings.iter().filter(|(path, _)| !is_shareable(path));
        let withheld: Vec<String> = withheld.map(|(path, _)| path.join(".")).collect();
        assert_eq!(withheld, SECRET);
        assert!(!is_shareable(&["cluster", "admin", "token"]));
    }
}
