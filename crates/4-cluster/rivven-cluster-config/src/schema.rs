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
    /// Valid values, unless a range or the type tells them.
    pub(super) values: Option<&'static str>,
    pub(super) agreement: Agreement,
}

impl Key {
    const fn new(name: &'static str, default: &'static str, effect: &'static str) -> Self {
        Self {
            name,
            default,
            effect,
            values: None,
            agreement: Free,
        }
    }

    const fn values(mut self, values: &'static str) -> Self {
        self.values = Some(values);
        self
    }

    const fn agreement(mut self, agreement: Agreement) -> Self {
        self.agreement = agreement;
        self
    }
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
    let mut own = OwnId {
        number: config.node_id,
        bad_hostname: config.bad_hostname.take(),
    };
    visit.field(
        Key::new(
            "node_id",
            "none",
            "the number of this node, which must match its certificate",
        )
        .values("above 0, or `from-hostname`"),
        &mut own,
    )?;
    config.node_id = own.number;
    config.bad_hostname = own.bad_hostname;
    visit.field(
        Key::new(
            "bind_address",
            "`0.0.0.0:9093`",
            "the local address for Raft and for calls between nodes, over QUIC (UDP)",
        ),
        &mut config.bind_address,
    )?;
    visit.field(
        Key::new(
            "advertise_address",
            "see [addresses](#addresses)",
            "the address at which peers call this node",
        ),
        &mut config.advertise_address,
    )?;
    visit.field(
        Key::new(
            "data_dir",
            "`./rivven-data/<node_id>`",
            "the node's [data directory](data-directory.md)",
        ),
        &mut config.data_dir,
    )?;
    visit.field(
        Key::new(
            "tls_dir",
            "`<data_dir>/tls`",
            "the directory with the certificates and keys",
        ),
        &mut config.tls_dir,
    )?;
    visit.field(
        Key::new(
            "tls_provider",
            "`rust-crypto`",
            "the [library for cryptography](../cryptography.md#choosing)",
        )
        .values("`rust-crypto`, `ring`, `aws-lc-rs`"),
        &mut config.tls_provider,
    )?;
    visit.section("tls", |visit| tls(visit, &mut config.tls))?;
    visit.field(
        Key::new(
            "zone",
            "none",
            "the node's failure domain. Replicas and votes are spread over zones",
        )
        .values("a name, or empty for none"),
        &mut config.zone,
    )?;
    visit.field(
        Key::new(
            "role",
            "`auto`",
            "whether this node votes, see [voters](voters.md#who-votes)",
        ),
        &mut config.role,
    )?;
    visit.field(
        Key::new(
            "weight",
            "100",
            "the node's share of partitions and leaderships, in percent of a normal node. 0 \
                empties the node",
        ),
        &mut config.weight,
    )?;
    visit.field(
        Key::new(
            "endpoints",
            "none",
            "named addresses of your program, for clients that look up a leader",
        )
        .values("at most 16"),
        &mut config.endpoints,
    )?;
    visit.field(
        Key::new("profile", "`lan`", "selects the defaults of the timeouts below"),
        &mut config.profile,
    )?;
    visit.field(
        Key::new(
            "log",
            "`info,openraft=error`",
            "the log filter, such as `info,rivven_raft=debug`",
        ),
        &mut config.log,
    )?;
    visit.field(
        Key::new(
            "max_client_connections",
            "8000",
            "the [limit](limits.md) of connections from clients and operators, over QUIC and TCP \
                together",
        ),
        &mut config.max_client_connections,
    )?;
    visit.field(
        Key::new(
            "tcp_clients",
            "false",
            "whether clients and operators can also connect [over \
                TCP](remote.md#through-a-load-balancer-or-a-tunnel), at the port of `bind_address`",
        )
        .agreement(Required),
        &mut config.tcp_clients,
    )?;
    visit.field(
        Key::new(
            "memory_limit_mib",
            "none",
            "the [memory limit](quotas.md) of the node, if the system shows no lower one",
        ),
        &mut config.memory_limit_mib,
    )?;
    visit.section("raft", |visit| raft(visit, &mut config.raft))?;
    visit.section("gossip", |visit| gossip(visit, &mut config.gossip))?;
    visit.section("partitioning", |visit| {
        partitioning(visit, &mut config.partitioning)
    })?;
    visit.section("records", |visit| records(visit, &mut config.records))?;
    visit.section("backup", |visit| backup(visit, &mut config.backup))?;
    visit.section("audit", |visit| audit(visit, &mut config.audit))?;
    visit.section("admin", |visit| admin(visit, &mut config.admin))
}

fn tls<V: Visit>(visit: &mut V, tls: &mut TlsSection) -> Result<(), ConfigError> {
    visit.field(
        Key::new(
            "name_template",
            "`rivven://{cluster}/{role}/{id}`",
            "the format of the names in certificates",
        )
        .agreement(Required),
        &mut tls.name_template,
    )?;
    visit.field(
        Key::new(
            "renewal",
            "`automatic`",
            "who renews this node's certificate: an issuing member, or you",
        ),
        &mut tls.renewal,
    )?;
    visit.field(
        Key::new(
            "expired_grace_days",
            "365",
            "for how many days after its expiry a member's certificate can still be \
                [renewed](certificates.md#automatic-renewal)",
        )
        .agreement(Required),
        &mut tls.expired_grace_days,
    )?;
    visit.section("issuer", |visit| issuer(visit, &mut tls.issuer))
}

fn issuer<V: Visit>(visit: &mut V, issuer: &mut IssuerSection) -> Result<(), ConfigError> {
    visit.field(
        Key::new(
            "ca_key",
            "none",
            "the file with the authority's private key, which makes this node an \
                [issuer](certificates.md#a-member-that-issues-certificates)",
        ),
        &mut issuer.ca_key,
    )?;
    visit.field(
        Key::new(
            "certificate_life_days",
            "30",
            "the lifetime of the certificates that this node issues",
        ),
        &mut issuer.certificate_life_days,
    )
}

fn raft<V: Visit>(visit: &mut V, raft: &mut RaftSection) -> Result<(), ConfigError> {
    visit.field(
        Key::new(
            "peers",
            "none",
            "the addresses of the founders, or of members to join through",
        ),
        &mut raft.peers,
    )?;
    visit.field(
        Key::new(
            "founders",
            "none",
            "the number of [founders](founding.md). With 3, nodes 1, 2 and 3 found the cluster, \
                and all others join",
        ),
        &mut raft.founders,
    )?;
    visit.field(
        Key::new(
            "voter_target",
            "5",
            "the number of voters. Further nodes stand by as learners",
        )
        .agreement(Required),
        &mut raft.voter_target,
    )?;
    visit.field(
        Key::new(
            "voter_replace_after_ms",
            "600000",
            "how long a voter may be silent before a node that stands by replaces it",
        )
        .agreement(Advised),
        &mut raft.voter_replace_after_ms,
    )?;
    visit.field(
        Key::new(
            "priority",
            "100",
            "how strongly this node is [preferred as the Raft leader](voters.md#who-leads)",
        ),
        &mut raft.priority,
    )?;
    visit.field(
        Key::new(
            "priority_hold_ms",
            "30000",
            "how long a voter with a higher priority must run without interruption before it takes \
                the leadership",
        ),
        &mut raft.priority_hold_ms,
    )?;
    visit.field(
        Key::new(
            "replace",
            "`refuse`",
            "how the leader treats a node that returns with [an empty disk](scale.md#a-lost-disk)",
        )
        .agreement(Advised),
        &mut raft.replace,
    )?;
    visit.field(
        Key::new(
            "election_timeout_min_ms",
            "150, 500, 2000 by profile",
            "the shortest silence of the leader that starts an election",
        )
        .agreement(Advised),
        &mut raft.election_timeout_min_ms,
    )?;
    visit.field(
        Key::new(
            "election_timeout_max_ms",
            "twice the minimum",
            "the longest silence of the leader before an election starts",
        )
        .agreement(Advised),
        &mut raft.election_timeout_max_ms,
    )?;
    visit.field(
        Key::new(
            "heartbeat_interval_ms",
            "50, 100, 400 by profile",
            "the interval between the leader's heartbeats",
        )
        .agreement(Advised),
        &mut raft.heartbeat_interval_ms,
    )?;
    visit.field(
        Key::new(
            "lease_reads",
            "`false`",
            "whether the leader answers [lease reads](#lease-reads) without asking a quorum",
        )
        .agreement(Advised),
        &mut raft.lease_reads,
    )?;
    visit.field(
        Key::new(
            "auto_finalize_after_ms",
            "none",
            "how long all members must have supported a feature level before the cluster \
                [finalises it by itself](upgrade.md#upgrade)",
        )
        .agreement(Advised),
        &mut raft.auto_finalize_after_ms,
    )?;
    visit.field(
        Key::new(
            "max_snapshot_rate",
            "no limit",
            "the bytes per second at which the node [sends snapshots](#snapshot-rate)",
        ),
        &mut raft.max_snapshot_rate,
    )
}

fn gossip<V: Visit>(visit: &mut V, gossip: &mut GossipSection) -> Result<(), ConfigError> {
    visit.field(
        Key::new("bind_port", "7946", "the local UDP port for gossip"),
        &mut gossip.bind_port,
    )?;
    visit.field(
        Key::new(
            "bind_address",
            "IP of `bind_address`",
            "the local address for gossip",
        ),
        &mut gossip.bind_address,
    )?;
    visit.field(
        Key::new(
            "advertise_address",
            "see [addresses](#addresses)",
            "the address at which members send gossip to this node",
        ),
        &mut gossip.advertise_address,
    )?;
    visit.field(
        Key::new(
            "known_peers",
            "hosts of `raft.peers`",
            "the members through which this node joins the gossip",
        ),
        &mut gossip.known_peers,
    )?;
    visit.field(
        Key::new(
            "protocol_period_ms",
            "200, 1000, 2000 by profile",
            "the interval between gossip probes",
        )
        .agreement(Advised),
        &mut gossip.protocol_period_ms,
    )?;
    visit.field(
        Key::new(
            "suspect_timeout_ms",
            "five periods",
            "how long a silent member stays suspect before it is declared dead",
        )
        .agreement(Advised),
        &mut gossip.suspect_timeout_ms,
    )?;
    visit.field(
        Key::new(
            "key_rotation_hours",
            "24",
            "the lifetime of a [gossip key](revoke.md#gossip-keys)",
        )
        .agreement(Advised),
        &mut gossip.key_rotation_hours,
    )
}

fn partitioning<V: Visit>(visit: &mut V, partitioning: &mut PartitioningSection) -> Result<(), ConfigError> {
    visit.field(
        Key::new(
            "virtual_nodes",
            "128",
            "the number of virtual nodes that each node has on the [hash \
                ring](../design/ring.md#ring-and-assignment-map). A change affects only partitions \
                that are placed later",
        )
        .agreement(Advised),
        &mut partitioning.virtual_nodes,
    )?;
    visit.field(
        Key::new(
            "replication_factor",
            "3",
            "the number of replicas of a topic that is created without such a number",
        )
        .agreement(Advised),
        &mut partitioning.replication_factor,
    )
}

fn records<V: Visit>(visit: &mut V, records: &mut RecordsSection) -> Result<(), ConfigError> {
    visit.field(
        Key::new(
            "enabled",
            "off",
            "whether `rivven-node` stores [records](streams.md) and serves consumer groups",
        )
        .agreement(Advised),
        &mut records.enabled,
    )?;
    visit.field(
        Key::new(
            "dir",
            "in the data directory, as `records`",
            "the directory of the records",
        ),
        &mut records.dir,
    )?;
    visit.field(
        Key::new(
            "max_size_mib",
            "nine tenths of their volume",
            "the size of all records on the node at which the node [refuses appends](full-disk.md)",
        ),
        &mut records.max_size_mib,
    )
}

fn backup<V: Visit>(visit: &mut V, backup: &mut BackupSection) -> Result<(), ConfigError> {
    visit.field(
        Key::new(
            "dir",
            "none",
            "where this node writes [scheduled backups](back-up.md#scheduled-backups)",
        )
        .values("an existing directory"),
        &mut backup.dir,
    )?;
    visit.field(
        Key::new(
            "interval_minutes",
            "1440",
            "the interval between two scheduled backups",
        ),
        &mut backup.interval_minutes,
    )?;
    visit.field(
        Key::new(
            "keep",
            "7",
            "the number of scheduled backups to keep, of the keys, of each state, service and \
                topic",
        ),
        &mut backup.keep,
    )?;
    visit.field(
        Key::new(
            "records",
            "true",
            "whether scheduled backups include the [records](back-up-records.md) of all topics, if \
                any node stores records",
        ),
        &mut backup.records,
    )?;
    visit.field(
        Key::new(
            "copy_program",
            "none",
            "the program that [copies the directory off the site](back-up.md#a-copy-off-the-site) \
                after each backup",
        )
        .values("a path"),
        &mut backup.copy_program,
    )
}

fn audit<V: Visit>(visit: &mut V, audit: &mut AuditSection) -> Result<(), ConfigError> {
    visit.field(
        Key::new("target", "`log`", "where the [audit log](audit.md) goes"),
        &mut audit.target,
    )?;
    visit.field(
        Key::new(
            "keys",
            "`false`",
            "whether the audit log also records every change of a key, session or lease. Each such \
                entry takes about 200 bytes",
        )
        .agreement(Advised),
        &mut audit.keys,
    )?;
    visit.field(
        Key::new("file", "`<data_dir>/audit.log`", "the audit file")
            .values("a file in an existing directory"),
        &mut audit.file,
    )?;
    visit.field(
        Key::new("max_size_mib", "64", "the size at which a new audit file begins"),
        &mut audit.max_size_mib,
    )?;
    visit.field(
        Key::new(
            "keep",
            "7",
            "the number of earlier audit files to keep. The newest of them is `audit.log.1`",
        ),
        &mut audit.keep,
    )
}

fn admin<V: Visit>(visit: &mut V, admin: &mut AdminSection) -> Result<(), ConfigError> {
    visit.field(
        Key::new(
            "address",
            "`127.0.0.1:9640`",
            "the address of the [HTTP API](admin-api.md)",
        ),
        &mut admin.address,
    )?;
    visit.field(
        Key::new(
            "health_address",
            "`127.0.0.1:9641`",
            "the address that serves only `/livez`, `/readyz` and `/metrics`",
        ),
        &mut admin.health_address,
    )?;
    visit.field(
        Key::new(
            "insecure",
            "`false`",
            "whether other machines may use plain HTTP at `admin.address`, instead of [only \
                TLS](admin-api.md#from-other-machines)",
        ),
        &mut admin.insecure,
    )?;
    visit.field(
        Key::new(
            "anonymous",
            "`metrics`",
            "what a request [without a token or certificate](secure.md#reads-without-a-token) may \
                read",
        ),
        &mut admin.anonymous,
    )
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
