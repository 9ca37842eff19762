//! Schema of the configuration: reading, writing and suggestions all visit this one list of keys.

use self::Agreement::{Advised, Free, Required};
use super::{
    error::ConfigError,
    settings::{AdminSection, ClusterConfig},
};
use crate::{
    AnonymousAccess, ApiAccessSection, AuditSection, BackupSection, RecordsSection,
    check::node_id::OwnId,
    yaml::value::{Value, Written},
};

/// Whether all nodes of a cluster need the same value of a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Agreement {
    /// Each node may have its own value.
    Free,
    /// Different values work, but the behaviour then depends on which node leads or is asked.
    Advised,
    /// With different values, some nodes refuse what others allow.
    Required,
}

/// Visitor of the keys, in order.
pub(super) trait Visit {
    /// Visits a setting. `agreement` says whether the nodes of a cluster may differ in it.
    fn field<T: Value>(
        &mut self,
        key: &'static str,
        agreement: Agreement,
        value: &mut T,
    ) -> Result<(), ConfigError>;

    /// Visits a mapping of settings; `fields` visits its keys.
    fn section(
        &mut self,
        key: &'static str,
        fields: impl FnOnce(&mut Self) -> Result<(), ConfigError>,
    ) -> Result<(), ConfigError>;
}

/// Visits all settings of `config` from the root of the file.
pub(super) fn root<V: Visit>(visit: &mut V, config: &mut ClusterConfig) -> Result<(), ConfigError> {
    visit.section("cluster", |visit| cluster(visit, config))
}

fn cluster<V: Visit>(visit: &mut V, config: &mut ClusterConfig) -> Result<(), ConfigError> {
    let mut own = OwnId {
        number: config.node_id,
        bad_hostname: config.bad_hostname.take(),
    };
    visit.field("node_id", Free, &mut own)?;
    (config.node_id, config.bad_hostname) = (own.number, own.bad_hostname);
    visit.field("bind_address", Free, &mut config.bind_address)?;
    visit.field("advertise_address", Free, &mut config.advertise_address)?;
    visit.field("data_dir", Free, &mut config.data_dir)?;
    visit.field("tls_dir", Free, &mut config.tls_dir)?;
    visit.field("tls_provider", Free, &mut config.tls_provider)?;
    let tls = &mut config.tls;
    let grace = &mut config.expired_grace_days;
    visit.section("tls", |visit| {
        visit.field("name_template", Required, &mut tls.name_template)?;
        visit.field("renewal", Free, &mut tls.renewal)?;
        visit.field("expired_grace_days", Required, grace)?;
        let issuer = &mut tls.issuer;
        visit.section("issuer", |visit| {
            visit.field("ca_key", Free, &mut issuer.ca_key)?;
            visit.field("certificate_life_days", Free, &mut issuer.certificate_life_days)
        })
    })?;
    visit.field("zone", Free, &mut config.zone)?;
    visit.field("role", Free, &mut config.role)?;
    visit.field("weight", Free, &mut config.weight)?;
    visit.field("endpoints", Free, &mut config.endpoints)?;
    visit.field("profile", Free, &mut config.profile)?;
    visit.field("log", Free, &mut config.log)?;
    visit.field("max_client_connections", Free, &mut config.max_client_connections)?;
    visit.field("tcp_clients", Required, &mut config.tcp_clients)?;
    visit.field("memory_limit_mib", Free, &mut config.memory_limit_mib)?;
    let raft = &mut config.raft;
    let founding = &mut config.founding;
    visit.section("raft", |visit| {
        visit.field("peers", Free, &mut raft.peers)?;
        visit.field("founders", Free, &mut founding.founders)?;
        visit.field("voter_target", Required, &mut raft.voter_target)?;
        visit.field(
            "voter_replace_after_ms",
            Advised,
            &mut raft.voter_replace_after_ms,
        )?;
        visit.field("priority", Free, &mut raft.priority)?;
        visit.field("priority_hold_ms", Free, &mut raft.priority_hold_ms)?;
        visit.field("replace", Advised, &mut raft.replace)?;
        visit.field(
            "election_timeout_min_ms",
            Advised,
            &mut raft.election_timeout_min_ms,
        )?;
        visit.field(
            "election_timeout_max_ms",
            Advised,
            &mut raft.election_timeout_max_ms,
        )?;
        visit.field("heartbeat_interval_ms", Advised, &mut raft.heartbeat_interval_ms)?;
        visit.field("lease_reads", Advised, &mut raft.lease_reads)?;
        visit.field(
            "auto_finalize_after_ms",
            Advised,
            &mut raft.auto_finalize_after_ms,
        )?;
        visit.field("max_snapshot_rate", Free, &mut raft.max_snapshot_rate)
    })?;
    let gossip = &mut config.gossip;
    visit.section("gossip", |visit| {
        visit.field("bind_port", Free, &mut gossip.bind_port)?;
        visit.field("bind_address", Free, &mut gossip.bind_address)?;
        visit.field("advertise_address", Free, &mut gossip.advertise_address)?;
        visit.field("known_peers", Free, &mut gossip.known_peers)?;
        visit.field("protocol_period_ms", Advised, &mut gossip.protocol_period_ms)?;
        visit.field("suspect_timeout_ms", Advised, &mut gossip.suspect_timeout_ms)?;
        visit.field("key_rotation_hours", Advised, &mut gossip.key_rotation_hours)
    })?;
    let partitioning = &mut config.partitioning;
    visit.section("partitioning", |visit| {
        visit.field("virtual_nodes", Advised, &mut partitioning.virtual_nodes)?;
        visit.field(
            "replication_factor",
            Advised,
            &mut partitioning.replication_factor,
        )
    })?;
    visit.section("records", |visit| records(visit, &mut config.records))?;
    visit.section("backup", |visit| backup(visit, &mut config.backup))?;
    visit.section("audit", |visit| audit(visit, &mut config.audit))?;
    let section = (&mut config.admin, &mut config.api_access);
    visit.section("admin", |visit| admin(visit, section))
}

fn admin<V: Visit>(
    visit: &mut V,
    (admin, access): (&mut AdminSection, &mut ApiAccessSection),
) -> Result<(), ConfigError> {
    visit.field("address", Free, &mut admin.address)?;
    visit.field("health_address", Free, &mut admin.health_address)?;
    visit.field("insecure", Free, &mut admin.insecure)?;
    // Not written unless set, because releases without this setting refuse it.
    let mut anonymous = (access.anonymous != AnonymousAccess::default()).then_some(access.anonymous);
    visit.field("anonymous", Free, &mut anonymous)?;
    access.anonymous = anonymous.unwrap_or_default();
    Ok(())
}

fn records<V: Visit>(visit: &mut V, records: &mut RecordsSection) -> Result<(), ConfigError> {
    visit.field("enabled", Advised, &mut records.enabled)?;
    visit.field("dir", Free, &mut records.dir)?;
    visit.field("max_size_mib", Free, &mut records.max_size_mib)
}

fn backup<V: Visit>(visit: &mut V, backup: &mut BackupSection) -> Result<(), ConfigError> {
    visit.field("dir", Free, &mut backup.dir)?;
    visit.field("interval_minutes", Free, &mut backup.interval_minutes)?;
    visit.field("keep", Free, &mut backup.keep)?;
    visit.field("records", Free, &mut backup.records)?;
    visit.field("copy_program", Free, &mut backup.copy_program)
}

fn audit<V: Visit>(visit: &mut V, audit: &mut AuditSection) -> Result<(), ConfigError> {
    visit.field("target", Free, &mut audit.target)?;
    visit.field("keys", Advised, &mut audit.keys)?;
    visit.field("file", Free, &mut audit.file)?;
    visit.field("max_size_mib", Free, &mut audit.max_size_mib)?;
    visit.field("keep", Free, &mut audit.keep)
}

/// Keys of the sections that contain a setting, and of the setting itself.
pub(super) type Path = Vec<&'static str>;

/// Path and value of every setting of `config`, in the order of the schema.
pub(super) fn settings(config: &ClusterConfig) -> Vec<(Path, Written)> {
    let settings = described(config).into_iter();
    settings.map(|setting| (setting.path, setting.value)).collect()
}

/// Setting of the schema, with its value in one configuration.
pub(super) struct Setting {
    pub(super) path: Path,
    pub(super) agreement: Agreement,
    pub(super) value: Written,
}

/// Every setting of `config`, in the order of the schema.
pub(super) fn described(config: &ClusterConfig) -> Vec<Setting> {
    let mut collect = Collect::default();
    // Collecting cannot fail: neither method below returns an error.
    let _ = root(&mut collect, &mut config.clone());
    collect.settings
}

#[derive(Default)]
struct Collect {
    sections: Path,
    settings: Vec<Setting>,
}

impl Visit for Collect {
    fn field<T: Value>(
        &mut self,
        key: &'static str,
        agreement: Agreement,
        value: &mut T,
    ) -> Result<(), ConfigError> {
        let path = self.sections.iter().copied().chain([key]).collect();
        self.settings.push(Setting {
            path,
            agreement,
            value: value.write(),
        });
        Ok(())
    }

    fn section(
        &mut self,
        key: &'static str,
        fields: impl FnOnce(&mut Self) -> Result<(), ConfigError>,
    ) -> Result<(), ConfigError> {
        self.sections.push(key);
        fields(self)?;
        self.sections.pop();
        Ok(())
    }
}

/// Configuration as YAML, in the order of the schema.
pub(super) fn to_yaml(config: &ClusterConfig) -> String {
    settings_to_yaml(settings(config))
}

/// YAML of `settings`, which are in the order of the schema.
pub(super) fn settings_to_yaml(settings: Vec<(Path, Written)>) -> String {
    let mut out = String::new();
    let mut line = |depth: usize, text: &str| {
        let indent = 2 * depth;
        out.push_str(&format!("{:indent$}{text}\n", ""));
    };
    let mut open: Vec<&str> = Vec::new();
    for (mut path, value) in settings {
        // Releases without a section refuse its name, so it is written only with a value.
        if matches!(value, Written::Absent) {
            continue;
        }
        let key = path.pop().unwrap_or_default();
        let shared = open
            .iter()
            .zip(&path)
            .take_while(|(open, section)| open == section);
        for (depth, section) in path.iter().enumerate().skip(shared.count()) {
            line(depth, &format!("{section}:"));
        }
        let depth = path.len();
        open = path;
        match value {
            Written::Absent => {}
            Written::Scalar(text) => line(depth, &format!("{key}: {text}")),
            Written::List(items) if items.is_empty() => line(depth, &format!("{key}: []")),
            Written::Map(entries) if entries.is_empty() => line(depth, &format!("{key}: {{}}")),
            Written::Map(entries) => {
                line(depth, &format!("{key}:"));
                for (name, text) in entries {
                    line(depth + 1, &format!("{name}: {text}"));
                }
            }
            Written::List(items) => {
                line(depth, &format!("{key}:"));
                for item in items {
                    line(depth + 1, &format!("- {item}"));
                }
            }
        }
    }
    out
}
