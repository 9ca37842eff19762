//! Schema of the configuration: reading, writing, suggestions and the reference all visit this one list of keys.

use self::Agreement::{Advised, Free, Required};
use crate::{
    AdminSection, AuditSection, BackupSection, ClusterConfig, ConfigError, GossipSection, IssuerSection,
    PartitioningSection, RaftSection, RecordsSection, TlsSection,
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

/// Declaration of a setting. Its texts are Markdown, with links relative to `docs/operating/`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Key {
    pub(super) name: &'static str,
    pub(super) default: &'static str,
    pub(super) effect: &'static str,
    /// Valid values; empty if a range or the type tells them.
    pub(super) values: &'static str,
    pub(super) agreement: Agreement,
}

/// Visits fields of `$section`. A row is `name(agreement, default) => effect`, with the valid values after the default
/// where [`Key::values`] needs them.
macro_rules! fields {
    ($visit:ident, $section:ident;
        $($name:ident($agreement:ident, $default:literal $(, $values:literal)?) => $effect:literal,)+
    ) => {$(
        let key = Key {
            name: stringify!($name),
            agreement: $agreement,
            default: $default,
            values: concat!($($values)?),
            effect: $effect,
        };
        $visit.field(key, &mut $section.$name)?;
    )+};
}

/// Visitor of the keys, in order.
pub(super) trait Visit {
    /// Visits a setting.
    fn field<T: Value>(&mut self, key: Key, value: &mut T) -> Result<(), ConfigError>;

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
    node_id(visit, config)?;
    fields! { visit, config;
        bind_address(Free, "`0.0.0.0:9093`") =>
            "the local address for Raft and for calls between nodes, over QUIC (UDP)",
        advertise_address(Free, "see [addresses](#addresses)") => "the address at which peers call this node",
        data_dir(Free, "`./rivven-data/<node_id>`") => "the node's [data directory](data-directory.md)",
        tls_dir(Free, "`<data_dir>/tls`") => "the directory with the certificates and keys",
        tls_provider(Free, "`rust-crypto`", "`rust-crypto`, `ring`, `aws-lc-rs`") =>
            "the [library for cryptography](../cryptography.md#choosing)",
    }
    visit.section("tls", |visit| tls(visit, &mut config.tls))?;
    fields! { visit, config;
        zone(Free, "none", "a name, or empty for none") =>
            "the node's failure domain. Replicas and votes are spread over zones",
        role(Free, "`auto`") => "whether this node votes, see [voters](voters.md#who-votes)",
        weight(Free, "100") =>
            "the node's share of partitions and leaderships, in percent of a normal node. 0 empties the node",
        endpoints(Free, "none", "at most 16") =>
            "named addresses of your program, for clients that look up a leader",
        profile(Free, "`lan`") => "selects the defaults of the timeouts below",
        log(Free, "`info,openraft=error`") => "the log filter, such as `info,rivven_raft=debug`",
        max_client_connections(Free, "8000") =>
            "the [limit](limits.md) of connections from clients and operators, over QUIC and TCP together",
        tcp_clients(Required, "false") =>
            "whether clients and operators can also connect [over \
             TCP](remote.md#through-a-load-balancer-or-a-tunnel), at the port of `bind_address`",
        memory_limit_mib(Free, "none") =>
            "the [memory limit](quotas.md) of the node, if the system shows no lower one",
    }
    visit.section("raft", |visit| raft(visit, &mut config.raft))?;
    visit.section("gossip", |visit| gossip(visit, &mut config.gossip))?;
    visit.section("partitioning", |visit| {
        partitioning(visit, &mut config.partitioning)
    })?;
    visit.section("records", |visit| records(visit, &mut config.records))?;
    visit.section("backup", |visit| backup(visit, &mut config.backup))?;
    visit.section("audit", |visit| audit(visit, &mut config.audit))?;
    visit.section("admin", |visit| admin(visit, &mut config.admin))?;
    Ok(())
}

fn tls<V: Visit>(visit: &mut V, tls: &mut TlsSection) -> Result<(), ConfigError> {
    fields! { visit, tls;
        name_template(Required, "`rivven://{cluster}/{role}/{id}`") => "the format of the names in certificates",
        renewal(Free, "`automatic`") => "who renews this node's certificate: an issuing member, or you",
        expired_grace_days(Required, "365") =>
            "for how many days after its expiry a member's certificate can still be \
             [renewed](certificates.md#automatic-renewal)",
    }
    visit.section("issuer", |visit| issuer(visit, &mut tls.issuer))?;
    Ok(())
}

fn issuer<V: Visit>(visit: &mut V, issuer: &mut IssuerSection) -> Result<(), ConfigError> {
    fields! { visit, issuer;
        ca_key(Free, "none") =>
            "the file with the authority's private key, which makes this node an \
             [issuer](certificates.md#a-member-that-issues-certificates)",
        certificate_life_days(Free, "30") => "the lifetime of the certificates that this node issues",
    }
    Ok(())
}

fn raft<V: Visit>(visit: &mut V, raft: &mut RaftSection) -> Result<(), ConfigError> {
    fields! { visit, raft;
        peers(Free, "none") => "the addresses of the founders, or of members to join through",
        founders(Free, "none") =>
            "the number of [founders](founding.md). With 3, nodes 1, 2 and 3 found the cluster, and all others join",
        voter_target(Required, "5") => "the number of voters. Further nodes stand by as learners",
        voter_replace_after_ms(Advised, "600000") =>
            "how long a voter may be silent before a node that stands by replaces it",
        priority(Free, "100") => "how strongly this node is [preferred as the Raft leader](voters.md#who-leads)",
        priority_hold_ms(Free, "30000") =>
            "how long a voter with a higher priority must run without interruption before it takes the leadership",
        replace(Advised, "`refuse`") =>
            "how the leader treats a node that returns with [an empty disk](scale.md#a-lost-disk)",
        election_timeout_min_ms(Advised, "150, 500, 2000 by profile") =>
            "the shortest silence of the leader that starts an election",
        election_timeout_max_ms(Advised, "twice the minimum") =>
            "the longest silence of the leader before an election starts",
        heartbeat_interval_ms(Advised, "50, 100, 400 by profile") =>
            "the interval between the leader's heartbeats",
        lease_reads(Advised, "`false`") =>
            "whether the leader answers [lease reads](#lease-reads) without asking a quorum",
        auto_finalize_after_ms(Advised, "none") =>
            "how long all members must have supported a feature level before the cluster [finalises it by \
             itself](upgrade.md#upgrade)",
        max_snapshot_rate(Free, "no limit") =>
            "the bytes per second at which the node [sends snapshots](#snapshot-rate)",
    }
    Ok(())
}

fn gossip<V: Visit>(visit: &mut V, gossip: &mut GossipSection) -> Result<(), ConfigError> {
    fields! { visit, gossip;
        bind_port(Free, "7946") => "the local UDP port for gossip",
        bind_address(Free, "IP of `bind_address`") => "the local address for gossip",
        advertise_address(Free, "see [addresses](#addresses)") =>
            "the address at which members send gossip to this node",
        known_peers(Free, "hosts of `raft.peers`") => "the members through which this node joins the gossip",
        protocol_period_ms(Advised, "200, 1000, 2000 by profile") => "the interval between gossip probes",
        suspect_timeout_ms(Advised, "five periods") =>
            "how long a silent member stays suspect before it is declared dead",
        key_rotation_hours(Advised, "24") => "the lifetime of a [gossip key](revoke.md#gossip-keys)",
    }
    Ok(())
}

fn partitioning<V: Visit>(visit: &mut V, partitioning: &mut PartitioningSection) -> Result<(), ConfigError> {
    fields! { visit, partitioning;
        virtual_nodes(Advised, "128") =>
            "the number of virtual nodes that each node has on the [hash \
             ring](../design/ring.md#ring-and-assignment-map). A change affects only partitions that are placed \
             later",
        replication_factor(Advised, "3") =>
            "the number of replicas of a topic that is created without such a number",
    }
    Ok(())
}

fn records<V: Visit>(visit: &mut V, records: &mut RecordsSection) -> Result<(), ConfigError> {
    fields! { visit, records;
        enabled(Advised, "off") =>
            "whether `rivven-node` stores [records](streams.md) and serves consumer groups",
        dir(Free, "in the data directory, as `records`") => "the directory of the records",
        max_size_mib(Free, "nine tenths of their volume") =>
            "the size of all records on the node at which the node [refuses appends](full-disk.md)",
    }
    Ok(())
}

fn backup<V: Visit>(visit: &mut V, backup: &mut BackupSection) -> Result<(), ConfigError> {
    fields! { visit, backup;
        dir(Free, "none", "an existing directory") =>
            "where this node writes [scheduled backups](back-up.md#scheduled-backups)",
        interval_minutes(Free, "1440") => "the interval between two scheduled backups",
        keep(Free, "7") =>
            "the number of scheduled backups to keep, of the keys, of each state, service and topic",
        records(Free, "true") =>
            "whether scheduled backups include the [records](back-up-records.md) of all topics, if any node stores \
             records",
        copy_program(Free, "none", "a path") =>
            "the program that [copies the directory off the site](back-up.md#a-copy-off-the-site) after each backup",
    }
    Ok(())
}

fn audit<V: Visit>(visit: &mut V, audit: &mut AuditSection) -> Result<(), ConfigError> {
    fields! { visit, audit;
        target(Free, "`log`") => "where the [audit log](audit.md) goes",
        keys(Advised, "`false`") =>
            "whether the audit log also records every change of a key, session or lease. Each such entry takes about \
             200 bytes",
        file(Free, "`<data_dir>/audit.log`", "a file in an existing directory") => "the audit file",
        max_size_mib(Free, "64") => "the size at which a new audit file begins",
        keep(Free, "7") => "the number of earlier audit files to keep. The newest of them is `audit.log.1`",
    }
    Ok(())
}

fn admin<V: Visit>(visit: &mut V, admin: &mut AdminSection) -> Result<(), ConfigError> {
    fields! { visit, admin;
        address(Free, "`127.0.0.1:9640`") => "the address of the [HTTP API](admin-api.md)",
        health_address(Free, "`127.0.0.1:9641`") =>
            "the address that serves only `/livez`, `/readyz` and `/metrics`",
        insecure(Free, "`false`") =>
            "whether other machines may use plain HTTP at `admin.address`, instead of [only \
             TLS](admin-api.md#from-other-machines)",
        anonymous(Free, "`metrics`") =>
            "what a request [without a token or certificate](secure.md#reads-without-a-token) may read",
    }
    Ok(())
}

fn node_id<V: Visit>(visit: &mut V, config: &mut ClusterConfig) -> Result<(), ConfigError> {
    let key = Key {
        name: "node_id",
        agreement: Free,
        default: "none",
        values: "above 0, or `from-hostname`",
        effect: "the number of this node, which must match its certificate",
    };
    let mut own = OwnId {
        number: config.node_id,
        bad_hostname: config.bad_hostname.take(),
    };
    visit.field(key, &mut own)?;
    config.node_id = own.number;
    config.bad_hostname = own.bad_hostname;
    Ok(())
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
    pub(super) key: Key,
    /// Describes the values of its type.
    pub(super) expected: fn() -> String,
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
    fn field<T: Value>(&mut self, key: Key, value: &mut T) -> Result<(), ConfigError> {
        let path = self.sections.iter().copied().chain([key.name]).collect();
        self.settings.push(Setting {
            path,
            key,
            expected: T::expected,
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
