//! Checks ranges and relations between values, and derives the values that are not given.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    num::NonZeroU64,
    ops::{Range, RangeInclusive},
    path::PathBuf,
    time::Duration,
};

use rivven_partition::{MAX_ENDPOINT_NAME_LEN, MAX_ENDPOINTS, MAX_REPLICATION_FACTOR, MAX_WEIGHT};
use rivven_raft::{
    membership::{MAX_PRIORITY, MemberRole, Replace},
    storage::MIN_SNAPSHOT_RATE,
};
use rivven_transport::{
    Provider, ProviderError,
    identity::{SanTemplate, SanTemplateError},
    issuer::RENEWABLE_FOR,
};
use rivven_types::{NodeId, PeerAddr, internal::with_port};

use super::{
    check::{Check, MAX_FOUNDERS},
    error::ConfigError,
    schema,
    settings::{ClusterConfig, Renewal},
    shareable,
};
use crate::{
    agreement::{self, Compared},
    check::node_id,
    settings::{audit::AuditConfig, founding::Rule},
    yaml::value::Written,
};

/// Maximum length of a zone name in bytes.
const MAX_ZONE_BYTES: usize = rivven_partition::MAX_ZONE_LEN;

/// Default lifetime in days of issued certificates.
const DEFAULT_LIFE_DAYS: u64 = 30;

/// Default of `raft.voter_target`.
const DEFAULT_VOTER_TARGET: u32 = 5;

/// Default of `raft.voter_replace_after_ms`.
const DEFAULT_REPLACE_AFTER_MS: u64 = 600_000;

/// Default of `raft.priority_hold_ms`.
const DEFAULT_PRIORITY_HOLD_MS: u64 = 30_000;

/// Maximum election timeout in ms: a failover that takes longer is not useful.
const MAX_ELECTION_MS: u64 = 300_000;

/// Default of [`ClusterConfig::max_client_connections`].
const MAX_CLIENT_CONNECTIONS: u64 = 8_000;

/// Range of each number.
pub(super) const RANGES: [(&str, RangeInclusive<u64>); 22] = [
    ("weight", 0..=MAX_WEIGHT as u64),
    // The maximum is the lifetime that `cert init` uses.
    ("tls.issuer.certificate_life_days", 1..=365),
    ("tls.expired_grace_days", 0..=3_650),
    ("raft.founders", 1..=MAX_FOUNDERS as u64),
    // More than 9 voters only make every write wait for more disks.
    ("raft.voter_target", 1..=9),
    // Below a second, a short pause would replace a voter; above a week, replacement is pointless.
    ("raft.voter_replace_after_ms", 1_000..=604_800_000),
    ("raft.priority", 0..=MAX_PRIORITY as u64),
    // Below a second, leadership could bounce between nodes; interruptions are remembered for an hour.
    ("raft.priority_hold_ms", 1_000..=3_600_000),
    // Below 20 ms a scheduler hiccup causes an election.
    ("raft.election_timeout_min_ms", 20..=MAX_ELECTION_MS),
    ("raft.election_timeout_max_ms", 20..=MAX_ELECTION_MS),
    // Heartbeats more frequent than 5 ms add load without detecting failures sooner.
    ("raft.heartbeat_interval_ms", 5..=150_000),
    // Above a month, finalise by hand.
    ("raft.auto_finalize_after_ms", 0..=2_592_000_000),
    // Bytes per second; more than 1 TiB/s is no effective limit.
    ("raft.max_snapshot_rate", MIN_SNAPSHOT_RATE.get()..=1 << 40),
    ("backup.interval_minutes", 1..=44_640),
    ("backup.keep", 1..=10_000),
    ("gossip.protocol_period_ms", 20..=60_000),
    ("max_client_connections", 4..=1_000_000),
    ("memory_limit_mib", 128..=16_777_216),
    ("gossip.suspect_timeout_ms", 40..=3_600_000),
    ("gossip.key_rotation_hours", 1..=8_760),
    ("partitioning.virtual_nodes", 1..=4_096),
    (
        "partitioning.replication_factor",
        1..=MAX_REPLICATION_FACTOR as u64,
    ),
];

/// Default suspect timeout in protocol periods (Lifeguard's default multiplier).
const SUSPECT_PERIODS: u64 = 5;

/// Configuration that passed every check, with all derived values filled in.
#[derive(Clone, Debug)]
pub struct CheckedConfig {
    /// Id of this node.
    pub node_id: NodeId,
    /// Address that QUIC listens on.
    pub bind_address: SocketAddr,
    /// Address that peers use for QUIC; `None` for the one that they observe.
    pub advertise_address: Option<PeerAddr>,
    /// Directory of the log and the snapshots.
    pub data_dir: PathBuf,
    /// Directory of the records, if this node has records outside its data directory.
    pub records_dir: Option<PathBuf>,
    /// Directory of the certificates.
    pub tls_dir: PathBuf,
    /// Cryptography for TLS.
    pub provider: Provider,
    /// Form of the names in certificates.
    pub name_template: SanTemplate,
    /// Whether the node renews its certificate.
    pub renewal: Renewal,
    /// Time after expiry in which certificates are renewed.
    pub renewable_for: Duration,
    /// Address at which other machines reach the HTTP API, if they can. The host is unspecified if the node advertises
    /// none.
    pub api_address: Option<PeerAddr>,
    /// Permissions of HTTP requests without a credential.
    pub anonymous: crate::AnonymousAccess,
    /// See [`ClusterConfig::max_client_connections`].
    pub max_client_connections: usize,
    /// See [`ClusterConfig::tcp_clients`].
    pub tcp_clients: bool,
    /// [`ClusterConfig::memory_limit_mib`] in bytes.
    pub memory_limit: Option<u64>,
    /// Settings of a node that issues certificates.
    pub issuer: Option<IssuerConfig>,
    /// Settings of scheduled backups.
    pub backup: Option<BackupConfig>,
    /// Settings of the audit log.
    pub audit: AuditConfig,
    /// Failure domain of this node.
    pub zone: Option<String>,
    /// Whether this node may vote.
    pub role: MemberRole,
    /// Rules for changes of the membership.
    pub members: MembersConfig,
    /// Share of the partitions, in percent of the usual one.
    pub weight: u16,
    /// Addresses of the program's own services, by name.
    pub endpoints: BTreeMap<String, PeerAddr>,
    /// Addresses at which other nodes are asked for the cluster.
    pub peers: Vec<PeerAddr>,
    /// Rule that determines the founders.
    pub founding: Rule,
    /// Shortest and longest time without a leader before an election.
    pub election_timeout_ms: Range<u64>,
    /// Interval of the leader's heartbeats.
    pub heartbeat_interval_ms: u64,
    /// Whether the leader answers reads from its lease.
    pub lease_reads: bool,
    /// Bytes per second for sending snapshots; `None` for no limit.
    pub max_snapshot_rate: Option<NonZeroU64>,
    /// Address that gossip listens on.
    pub gossip_bind: SocketAddr,
    /// Address that peers use for gossip; `None` for the one that they observe.
    pub gossip_advertise: Option<PeerAddr>,
    /// Addresses at which gossip looks for members.
    pub known_peers: Vec<PeerAddr>,
    /// Interval of the gossip probes.
    pub protocol_period: Duration,
    /// Time for which a member is suspect before it counts as dead.
    pub suspect_timeout: Duration,
    /// Interval at which the gossip key changes.
    pub key_rotation: Duration,
    /// Points of each node on the hash ring.
    pub virtual_nodes: u32,
    /// Replicas of a topic that names no number.
    pub replication_factor: u16,
    /// Effective settings that may leave the node, as YAML.
    pub shareable_yaml: String,
    /// Settings that the nodes compare, by name.
    pub compared: BTreeMap<String, Compared>,
}

impl CheckedConfig {
    /// Checks `config` and derives the missing values.
    ///
    /// # Errors
    /// The first invalid value, its source, and a remedy.
    pub fn of(config: &ClusterConfig) -> Result<Self, ConfigError> {
        let check = Check(config);
        let full = effective(config);
        node_id::check(&check, &full)?;
        check.names()?;
        check.paths()?;
        let provider = check.provider()?;
        let name_template = check.name_template()?;
        check.addresses()?;
        check.ranges(&full)?;
        let (election_timeout_ms, heartbeat_interval_ms) = check.elections(&full)?;
        let (period, suspect) = check.gossip(&full)?;
        check.endpoints()?;
        let issuer = check.issuer(&full)?;
        let backup = check.backup(&full)?;
        let audit = check.audit(&full)?;
        if full.records.max_size_mib == Some(0) {
            let help = "write a number from 1, or leave it out for 90 % of the volume";
            return Err(check.invalid(
                "cluster.records.max_size_mib",
                "0 would refuse every record",
                help,
            ));
        }
        let shareable_yaml = shareable::to_yaml(&full);
        let compared = agreement::compared(&full);
        let api_address = api_address(&full);
        let data_dir = full.data_dir.unwrap_or_default();
        let has_records = full.records.enabled == Some(true);
        let records_dir = full
            .records
            .dir
            .filter(|dir| has_records && !dir.starts_with(&data_dir));
        let millis = |value: Option<u64>| Duration::from_millis(value.unwrap_or_default());
        Ok(Self {
            node_id: full.node_id,
            bind_address: full.bind_address,
            advertise_address: full.advertise_address,
            tls_dir: full.tls_dir.unwrap_or_else(|| data_dir.join("tls")),
            data_dir,
            records_dir,
            provider,
            name_template,
            renewal: full.tls.renewal,
            api_address,
            anonymous: full.admin.anonymous,
            renewable_for: full
                .tls
                .expired_grace_days
                .map_or(RENEWABLE_FOR, |days| Duration::from_hours(days * 24)),
            issuer,
            backup,
            audit,
            tcp_clients: full.tcp_clients == Some(true),
            memory_limit: full.memory_limit_mib.map(|mib| mib << 20),
            max_client_connections: usize::try_from(full.max_client_connections.unwrap_or_default())
                .unwrap_or(usize::MAX),
            zone: full.zone,
            role: full.role,
            members: MembersConfig {
                voter_target: usize::try_from(full.raft.voter_target.unwrap_or_default())
                    .unwrap_or(usize::MAX),
                voter_replace_after: millis(full.raft.voter_replace_after_ms),
                priority: full.raft.priority,
                priority_hold: millis(full.raft.priority_hold_ms),
                replace: full.raft.replace,
                auto_finalize_after: full.raft.auto_finalize_after_ms.map(Duration::from_millis),
            },
            weight: full.weight,
            endpoints: full.endpoints,
            peers: full.raft.peers,
            founding: founding_rule(config),
            election_timeout_ms,
            heartbeat_interval_ms,
            lease_reads: full.raft.lease_reads,
            max_snapshot_rate: full.raft.max_snapshot_rate.and_then(NonZeroU64::new),
            gossip_bind: SocketAddr::new(
                full.gossip.bind_address.unwrap_or(full.bind_address.ip()),
                full.gossip.bind_port,
            ),
            gossip_advertise: full.gossip.advertise_address,
            known_peers: full.gossip.known_peers,
            protocol_period: Duration::from_millis(period),
            suspect_timeout: Duration::from_millis(suspect),
            key_rotation: Duration::from_hours(full.gossip.key_rotation_hours),
            virtual_nodes: full.partitioning.virtual_nodes,
            replication_factor: full
                .partitioning
                .replication_factor
                .try_into()
                .unwrap_or(MAX_REPLICATION_FACTOR),
            shareable_yaml,
            compared,
        })
    }

    /// Values of the settings that the nodes compare, by name.
    #[must_use]
    pub fn compared_values(&self) -> BTreeMap<String, String> {
        let settings = self.compared.iter();
        settings
            .map(|(name, setting)| (name.clone(), setting.value.clone()))
            .collect()
    }

    /// Longest round trip between the Raft leader and its quorum, in ms. The leader accepts writes only while an answer
    /// is younger than its lease, which is two fifths of the longest election timeout; a quarter of that is kept in
    /// reserve.
    pub const fn max_round_trip_ms(&self) -> u64 {
        self.election_timeout_ms.end * 3 / 10
    }

    /// Whether this node may found a cluster of one; no peer then tells it the address it is seen at.
    pub fn founds_alone(&self) -> bool {
        match self.founding {
            Rule::Count(count) => count == 1 && self.node_id == 1,
            Rule::Peers | Rule::Never => self.peers.is_empty(),
        }
    }
}

/// Settings of voters, leader priority and automatic membership changes.
#[derive(Clone, Copy, Debug)]
pub struct MembersConfig {
    /// Number of voters that the cluster aims at.
    pub voter_target: usize,
    /// Silence after which a learner takes the place of a voter.
    pub voter_replace_after: Duration,
    /// Preference for this node as the Raft leader.
    pub priority: u16,
    /// Time for which a preferred node must be healthy before it takes over.
    pub priority_hold: Duration,
    /// Treatment of a known node that returns with an empty disk.
    pub replace: Replace,
    /// Delay before a feature level that all members support is finalised; `None` leaves it to an operator.
    pub auto_finalize_after: Option<Duration>,
}

/// Settings for issuing certificates.
#[derive(Clone, Debug)]
pub struct IssuerConfig {
    /// File with the key of the authority.
    pub ca_key: PathBuf,
    /// Validity of the issued certificates.
    pub life: Duration,
}

/// Checked settings of scheduled backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupConfig {
    /// Directory of the files.
    pub dir: PathBuf,
    /// Time between two backups.
    pub interval: Duration,
    /// Number of files that are kept.
    pub keep: usize,
    /// Whether the records are saved too.
    pub has_records: bool,
    /// Whether a program copies the directory.
    pub has_copy: bool,
}

/// Fills in the values that are derived from others.
pub(super) fn effective(config: &ClusterConfig) -> ClusterConfig {
    let mut full = config.clone();
    let data_dir = config
        .data_dir
        .clone()
        .unwrap_or_else(|| PathBuf::from("./rivven-data").join(config.node_id.to_string()));
    full.tls_dir = Some(config.tls_dir.clone().unwrap_or_else(|| data_dir.join("tls")));
    full.data_dir = Some(data_dir);
    // Kubernetes sets a variable to nothing if the label that it is taken from is missing.
    full.zone = config.zone.clone().filter(|zone| !zone.is_empty());
    let issuer = &mut full.tls.issuer;
    if issuer.ca_key.is_some() {
        issuer.certificate_life_days.get_or_insert(DEFAULT_LIFE_DAYS);
    }
    let bind = config.bind_address;
    if config.advertise_address.is_none() && !bind.ip().is_unspecified() && bind.port() != 0 {
        full.advertise_address = Some(bind.into());
    }

    let raft = &config.raft;
    let (profile_min, profile_heartbeat) = config.profile.raft_ms();
    let min = raft
        .election_timeout_min_ms
        .or(raft.election_timeout_max_ms.map(|max| max / 2))
        .unwrap_or(profile_min);
    // The profile's heartbeat interval fits only the profile's own election timeouts.
    let heartbeat = if min == profile_min {
        profile_heartbeat
    } else {
        min / 3
    };
    full.raft.election_timeout_min_ms = Some(min);
    full.raft.election_timeout_max_ms = Some(raft.election_timeout_max_ms.unwrap_or(min.saturating_mul(2)));
    full.raft.heartbeat_interval_ms = Some(raft.heartbeat_interval_ms.unwrap_or(heartbeat));
    full.raft.voter_target.get_or_insert(DEFAULT_VOTER_TARGET);
    let replace_after = &mut full.raft.voter_replace_after_ms;
    replace_after.get_or_insert(DEFAULT_REPLACE_AFTER_MS);
    full.raft.priority_hold_ms.get_or_insert(DEFAULT_PRIORITY_HOLD_MS);

    let gossip = &config.gossip;
    let ip = gossip.bind_address.unwrap_or(config.bind_address.ip());
    let period = gossip.protocol_period_ms.unwrap_or(config.profile.period_ms());
    full.gossip.bind_address = Some(ip);
    if gossip.advertise_address.is_none() {
        full.gossip.advertise_address = gossip_address(ip, config);
    }
    if gossip.known_peers.is_empty() && gossip.bind_port != 0 {
        let peers = config.raft.peers.iter();
        let mut seen = BTreeSet::new();
        for peer in peers.filter_map(|peer| with_port(peer, gossip.bind_port)) {
            // Peers on one host differ only in their ports and would appear several times.
            if seen.insert(peer.clone()) {
                full.gossip.known_peers.push(peer);
            }
        }
    }
    full.gossip.protocol_period_ms = Some(period);
    let suspect = gossip
        .suspect_timeout_ms
        .unwrap_or(period.saturating_mul(SUSPECT_PERIODS));
    full.gossip.suspect_timeout_ms = Some(suspect);
    full.max_client_connections.get_or_insert(MAX_CLIENT_CONNECTIONS);
    full.records = config.records.effective(full.data_dir.as_ref());
    full.backup = config.backup.effective();
    full.audit = config.audit.effective(full.data_dir.as_ref());
    full
}

/// Address advertised for gossip: its own if that is specific, else the host advertised for QUIC.
fn gossip_address(ip: IpAddr, config: &ClusterConfig) -> Option<PeerAddr> {
    let port = config.gossip.bind_port;
    if port == 0 {
        return None;
    }
    if !ip.is_unspecified() {
        return Some(SocketAddr::new(ip, port).into());
    }
    with_port(config.advertise_address.as_ref()?, port)
}

/// Address of the HTTP API for clients. One on loopback counts only in a cluster on one machine.
fn api_address(full: &ClusterConfig) -> Option<PeerAddr> {
    let api = full.admin.address;
    if api.port() == 0 || (api.ip().is_loopback() && !full.bind_address.ip().is_loopback()) {
        return None;
    }
    // The certificate names the advertised host.
    let is_on_advertised_host = api.ip().is_unspecified() || api.ip() == full.bind_address.ip();
    match full.advertise_address.as_ref().filter(|_| is_on_advertised_host) {
        Some(advertised) => with_port(advertised, api.port()),
        None => Some(api.into()),
    }
}

/// Rule by which a checked configuration determines the founders.
fn founding_rule(config: &ClusterConfig) -> Rule {
    match config.raft.founders {
        // Node 1 founds alone without contacting peers, as with an empty list and no number of founders.
        Some(1) if config.node_id == 1 && config.raft.peers.is_empty() => Rule::Peers,
        Some(founders) => Rule::Count(founders.into()),
        None => Rule::Peers,
    }
}

impl Check<'_> {
    fn names(&self) -> Result<(), ConfigError> {
        if let Some(zone) = &self.0.zone
            && (zone.len() > MAX_ZONE_BYTES || zone.contains(char::is_control))
        {
            let help = format!("use 1 to {MAX_ZONE_BYTES} printable bytes, or leave the zone out");
            return Err(self.invalid("cluster.zone", "this is no zone name", help));
        }
        for (path, dir) in [
            ("cluster.data_dir", &self.0.data_dir),
            ("cluster.tls_dir", &self.0.tls_dir),
        ] {
            if dir.as_ref().is_some_and(|dir| dir.as_os_str().is_empty()) {
                return Err(self.invalid(path, "the path is empty", "name a directory, or leave it out"));
            }
        }
        Ok(())
    }

    fn provider(&self) -> Result<Provider, ConfigError> {
        let name = &self.0.tls_provider;
        Provider::by_name(name).map_err(|error| {
            let help = match &error {
                ProviderError::NotBuilt { feature, .. } => {
                    format!("build the program with `--features {feature}`, which needs a C compiler")
                }
                _ => format!("use one of: {}", Provider::NAMES.join(", ")),
            };
            self.invalid("cluster.tls_provider", error.to_string(), help)
        })
    }

    fn name_template(&self) -> Result<SanTemplate, ConfigError> {
        let parsed = self.0.tls.name_template.parse();
        parsed.map_err(|error: SanTemplateError| {
            let help = "write the same template on all nodes, or leave it out for the default";
            self.invalid("cluster.tls.name_template", error.to_string(), help)
        })
    }

    /// Checks each number against its range.
    fn ranges(&self, full: &ClusterConfig) -> Result<(), ConfigError> {
        for (path, value) in schema::settings(full) {
            let path = path.join(".");
            let range = RANGES
                .iter()
                .find(|(of, _)| path.strip_prefix("cluster.") == Some(*of));
            if let (Some((_, range)), Written::Scalar(number)) = (range, value)
                && !number.parse::<u64>().is_ok_and(|number| range.contains(&number))
            {
                let help = format!("write a number from {} to {}", range.start(), range.end());
                return Err(self.invalid(&path, format!("{number} is out of range"), help));
            }
        }
        Ok(())
    }

    /// Checks the election timeouts and the heartbeat interval. openraft gets a narrower range than the configured one
    /// (see rivven-raft), so minimum and maximum must differ enough, and both must exceed the heartbeat interval.
    fn elections(&self, full: &ClusterConfig) -> Result<(Range<u64>, u64), ConfigError> {
        let path = |key| format!("cluster.raft.{key}");
        let min = full.raft.election_timeout_min_ms.unwrap_or_default();
        let max = full.raft.election_timeout_max_ms.unwrap_or_default();
        let heartbeat = full.raft.heartbeat_interval_ms.unwrap_or_default();
        if max < min.saturating_add(min / 4) {
            let problem =
                format!("{max} leaves elections too little room above the minimum timeout of {min}");
            let help = match min.saturating_mul(2) {
                twice if twice > MAX_ELECTION_MS => {
                    let most = MAX_ELECTION_MS / 2;
                    format!("write a minimum timeout of {most} or less, and twice as much here")
                }
                twice => format!("write {twice} (twice the minimum), so that two candidates rarely collide"),
            };
            return Err(self.invalid(&path("election_timeout_max_ms"), problem, help));
        }
        if heartbeat.saturating_mul(2) > min {
            let problem = format!("{heartbeat} is more than half of the minimum election timeout of {min}");
            let help = format!(
                "write {} or less, so that one lost heartbeat costs no election",
                min / 3
            );
            return Err(self.invalid(&path("heartbeat_interval_ms"), problem, help));
        }
        Ok((min..max, heartbeat))
    }

    fn gossip(&self, full: &ClusterConfig) -> Result<(u64, u64), ConfigError> {
        let period = full.gossip.protocol_period_ms.unwrap_or_default();
        let suspect = full.gossip.suspect_timeout_ms.unwrap_or_default();
        if suspect < period.saturating_mul(2) {
            let problem = format!("{suspect} is less than two protocol periods of {period}");
            let help = format!(
                "write {} (five periods), so that a slow member can refute the suspicion",
                period.saturating_mul(SUSPECT_PERIODS)
            );
            return Err(self.invalid("cluster.gossip.suspect_timeout_ms", problem, help));
        }
        Ok((period, suspect))
    }

    fn endpoints(&self) -> Result<(), ConfigError> {
        let endpoints = &self.0.endpoints;
        if endpoints.len() > MAX_ENDPOINTS {
            let problem = format!("{} endpoints", endpoints.len());
            let help = format!("name at most {MAX_ENDPOINTS}");
            return Err(self.invalid("cluster.endpoints", problem, help));
        }
        for (name, addr) in endpoints {
            let path = format!("cluster.endpoints.{name}");
            let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
            let fits = (1..=MAX_ENDPOINT_NAME_LEN).contains(&name.len()) && name.bytes().all(plain);
            if !fits {
                let help = format!("name endpoints with 1 to {MAX_ENDPOINT_NAME_LEN} of a-z A-Z 0-9 . _ -");
                return Err(self.invalid(&path, "this is no name of an endpoint", help));
            }
            self.dialable(&path, addr)?;
        }
        Ok(())
    }

    fn issuer(&self, full: &ClusterConfig) -> Result<Option<IssuerConfig>, ConfigError> {
        let issuer = &full.tls.issuer;
        let life = "cluster.tls.issuer.certificate_life_days";
        let Some(ca_key) = &issuer.ca_key else {
            if issuer.certificate_life_days.is_some() {
                let help = "name the authority's key in `cluster.tls.issuer.ca_key`, or leave this out";
                return Err(self.invalid(life, "this node issues no certificates", help));
            }
            return Ok(None);
        };
        if ca_key.as_os_str().is_empty() {
            let help = "name the authority's key, ca.key of `rivven-node cert init`, or leave it out";
            return Err(self.invalid("cluster.tls.issuer.ca_key", "the path is empty", help));
        }
        let days = issuer.certificate_life_days.unwrap_or(DEFAULT_LIFE_DAYS);
        Ok(Some(IssuerConfig {
            ca_key: ca_key.clone(),
            life: Duration::from_hours(days * 24),
        }))
    }

    /// Settings of the scheduled backups; `None` without a directory for them.
    fn backup(&self, full: &ClusterConfig) -> Result<Option<BackupConfig>, ConfigError> {
        let backup = &full.backup;
        let Some(dir) = &backup.dir else {
            let without_dir = [
                (
                    "cluster.backup.interval_minutes",
                    backup.interval_minutes.is_some(),
                ),
                ("cluster.backup.keep", backup.keep.is_some()),
                ("cluster.backup.records", backup.records == Some(true)),
                ("cluster.backup.copy_program", backup.copy_program.is_some()),
            ];
            return match without_dir.into_iter().find(|(_, is_set)| *is_set) {
                Some((path, _)) => {
                    let help = "name a directory in `cluster.backup.dir`, or leave this out";
                    Err(self.invalid(path, "this node makes no scheduled backups", help))
                }
                None => Ok(None),
            };
        };
        if dir.as_os_str().is_empty() {
            let help = "name an existing directory, or leave it out";
            return Err(self.invalid("cluster.backup.dir", "the path is empty", help));
        }
        let minutes = backup.interval_minutes.unwrap_or_default();
        Ok(Some(BackupConfig {
            dir: dir.clone(),
            interval: Duration::from_mins(minutes),
            keep: usize::try_from(backup.keep.unwrap_or_default()).unwrap_or(usize::MAX),
            has_records: backup.records == Some(true),
            has_copy: backup.copy_program.is_some(),
        }))
    }
}
