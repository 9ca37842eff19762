//! [`ClusterState`]: the replicated state of key-value map, partitions, join tokens, certificates and API tokens. One
//! command can change several of them atomically.

#[cfg(test)]
#[path = "../../../rivven-raft/src/state/applied/altered.rs"]
mod altered;
#[cfg(test)]
mod property_tests;
mod snapshot;
#[cfg(test)]
mod tests;

use std::{
    io::{self, Read, Write},
    sync::Arc,
};

use rivven_kv::{
    KeyRange, KvCommand, KvQuotas, KvResponse, KvStore, KvUse, MAX_TXN_OPS, Refusal,
    internal::check_txn_entries,
};
use rivven_partition::{
    ApplyAt, PartitionCommand, PartitionResponse, PartitionState, Quotas, ReplicaCommand,
};
use rivven_raft_client::{ApplyCtx, ClientLimits, RIVVEN_FEATURE, StateMachine};
use rivven_transport::{
    identity::{DELETED_RECORDS, KeyGrants, Role},
    join::{TokenBook, TokenRefusal},
};
use rivven_types::{codes, internal::encoding};
use serde::{Deserialize, Serialize};

use crate::{
    api_tokens::{ApiTokenRefusal, ApiTokenRegistry},
    certificates::{CertificateCommand, CertificateRegistry, RevokeRefusal},
    join_tokens,
    memory::{self, MemoryCommand, MemoryLimits},
    op::Op,
    published::Published,
    states::{StateChange, StateList},
    transactions,
};

/// Level of the feature `rivven` that commands about API tokens need.
const API_TOKENS_LEVEL: u32 = 4;

/// Level of the feature `rivven` from which on the deletion of a range spares the cluster's own keys.
const OWN_KEYS_LEVEL: u32 = 10;

/// Maximum number of operations in one command.
pub(crate) const MAX_OPS: usize = 128;

/// Response to an [`Op`], in the variant of the same name.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum OpResponse {
    /// Response of the key-value store.
    Kv(KvResponse),
    /// Response of the partition map, also to commands about replicas.
    Partitions(PartitionResponse),
    /// Result of a change of the join tokens.
    Tokens(Result<(), TokenRefusal>),
    /// Id of the revocation, if the command concerns one.
    Certificates(Result<u64, RevokeRefusal>),
    /// Result of a change of the API tokens.
    ApiTokens(Result<(), ApiTokenRefusal>),
    /// A memory limit was recorded or removed.
    Memory,
    /// Whether the list of states has accepted the change.
    States(bool),
}

impl AsRef<KvStore> for ClusterState {
    fn as_ref(&self) -> &KvStore {
        &self.kv
    }
}

/// Log entry: operations on several modules that take effect together, or not at all if one is refused.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClusterCommand {
    /// Operations, in the order in which they are applied.
    pub ops: Vec<Op>,
}

/// One response per operation, up to and including the first refusal.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClusterResponse {
    /// One response for each operation.
    pub results: Vec<OpResponse>,
}

impl Op {
    /// Operations of an encoded [`ClusterCommand`], each with its result if the encoded `response` has one. Empty if the
    /// command cannot be decoded.
    pub fn decode_all(command: &[u8], response: Option<&[u8]>) -> Vec<(Self, Option<OpResponse>)> {
        let Ok(ClusterCommand { ops }) = encoding::from_bytes(command) else {
            return Vec::new();
        };
        let response = response.and_then(|response| encoding::from_bytes::<ClusterResponse>(response).ok());
        let mut results = response.into_iter().flat_map(|response| response.results);
        ops.into_iter().map(|op| (op, results.next())).collect()
    }
}

/// Replicated state, and the channel that publishes its partition changes.
///
/// All modules share unchanged data with their clones, so a snapshot costs a few reference counts.
#[derive(Debug)]
pub struct ClusterState {
    /// Keys and leases.
    pub kv: KvStore,
    /// Nodes, topics and partitions.
    pub partitions: PartitionState,
    /// Join tokens.
    pub tokens: Arc<TokenBook>,
    pub(crate) certificates: Arc<CertificateRegistry>,
    pub(crate) api_tokens: Arc<ApiTokenRegistry>,
    memory: Arc<MemoryLimits>,
    states: Arc<StateList>,
    /// Quotas in the settings of `partitions`.
    quotas: Quotas,
    published: Arc<Published>,
}

impl ClusterState {
    /// Creates an empty state that publishes its partitions once per applied batch.
    pub fn new(published: Arc<Published>) -> Self {
        let partitions = PartitionState::default();
        Self {
            kv: KvStore::new(),
            quotas: partitions.map().effective().quotas(),
            partitions,
            tokens: Arc::default(),
            certificates: Arc::default(),
            api_tokens: Arc::default(),
            memory: Arc::default(),
            states: Arc::default(),
            published,
        }
    }

    fn publish(&self) {
        self.published.publish(&self.partitions);
        self.published.publish_certificates(&self.certificates);
        self.published.publish_kv_use(&self.kv);
        self.published.publish_api_tokens(&self.api_tokens);
        self.published.publish_join_tokens(&self.tokens);
        self.published.publish_memory(&self.memory);
        self.published.publish_states(&self.states);
    }

    /// Replaces the state by a snapshot.
    fn replace(&mut self, snapshot: <Self as StateMachine>::Snapshot) {
        (
            self.kv,
            self.partitions,
            self.tokens,
            self.certificates,
            self.api_tokens,
            self.memory,
            self.states,
        ) = snapshot;
        self.quotas = self.partitions.map().effective().quotas();
    }

    /// Applies a command, of a client if one is named.
    fn apply_of(&mut self, ctx: &ApplyCtx, client: Option<&str>, command: ClusterCommand) -> ClusterResponse {
        // A single refused operation changes nothing; several may need a rollback.
        let before = (command.ops.len() > 1).then(|| self.snapshot());
        let mut results = Vec::with_capacity(command.ops.len().min(MAX_OPS));
        for op in command.ops {
            let result = self.apply_op(ctx, client, op);
            let refused = result.is_refusal();
            results.push(result);
            if refused {
                if let Some(before) = before {
                    self.replace(before);
                }
                break;
            }
        }
        ClusterResponse { results }
    }

    fn apply_op(&mut self, ctx: &ApplyCtx, client: Option<&str>, op: Op) -> OpResponse {
        match op {
            Op::Kv(command) => OpResponse::Kv(self.apply_kv(ctx, client, command)),
            Op::Partitions(command) => {
                let changes_quotas = matches!(
                    command,
                    PartitionCommand::Configure { .. } | PartitionCommand::ConfigureQuotas { .. }
                );
                let at = ApplyAt {
                    log_index: ctx.log_index,
                    level: ctx.rivven_level,
                };
                let response = self.partitions.apply(at, command);
                if changes_quotas {
                    self.quotas = self.partitions.map().effective().quotas();
                }
                OpResponse::Partitions(response)
            }
            Op::Replicas(command) => {
                OpResponse::Partitions(self.partitions.apply_replicas(ctx.log_index, command))
            }
            Op::Tokens(command) => {
                OpResponse::Tokens(join_tokens::apply(Arc::make_mut(&mut self.tokens), command))
            }
            Op::Certificates(command) => {
                let book = Arc::make_mut(&mut self.certificates);
                OpResponse::Certificates(book.apply((ctx.log_index, ctx.rivven_level), command))
            }
            Op::ApiTokens(command) => {
                OpResponse::ApiTokens(Arc::make_mut(&mut self.api_tokens).apply(command))
            }
            Op::Memory(command) => {
                Arc::make_mut(&mut self.memory).apply(command);
                OpResponse::Memory
            }
            Op::States((name, change)) => {
                OpResponse::States(Arc::make_mut(&mut self.states).apply(&name, change))
            }
        }
    }

    /// Applies a command to the keys, within the limit of transactions, the quotas of its client and the memory of the
    /// voters.
    fn apply_kv(&mut self, ctx: &ApplyCtx, client: Option<&str>, command: KvCommand) -> KvResponse {
        self.kv.spare_own_keys(ctx.rivven_level >= OWN_KEYS_LEVEL);
        self.kv.separate_key_leases(ctx.separates_key_leases());
        let quotas = kv_quotas(&self.quotas);
        let map = self.partitions.map();
        if let KvCommand::Txn(txn) = &command
            && let Err(refusal) = transactions::check_setting(transactions::length(txn), map)
        {
            return KvResponse::Refused(refusal);
        }
        let execute = |kv: &mut KvStore, command| match client {
            Some(client) if ctx.of_restricted_client => kv.execute_for_restricted(client, &quotas, command),
            Some(client) => kv.execute_for(client, &quotas, command),
            None => kv.apply(ctx, command),
        };
        self.memory.execute((&mut self.kv, map), client, command, execute)
    }
}

impl From<Op> for ClusterCommand {
    fn from(op: Op) -> Self {
        Self { ops: vec![op] }
    }
}

impl ClusterResponse {
    /// Response to a command with a single operation.
    ///
    /// # Errors
    /// The response has no result, or several. It is returned.
    pub fn only(self) -> Result<OpResponse, Self> {
        let results = <[OpResponse; 1]>::try_from(self.results);
        results.map(|[result]| result).map_err(|results| Self { results })
    }
}

impl OpResponse {
    /// Whether the operation was refused and changed nothing.
    fn is_refusal(&self) -> bool {
        match self {
            Self::Kv(response) => response.is_refusal(),
            Self::Partitions(response) => response.is_err(),
            Self::Tokens(response) => response.is_err(),
            Self::Certificates(response) => response.is_err(),
            Self::ApiTokens(response) => response.is_err(),
            Self::Memory => false,
            Self::States(is_accepted) => !is_accepted,
        }
    }
}

impl StateMachine for ClusterState {
    type Command = ClusterCommand;
    type Response = ClusterResponse;
    type Snapshot = snapshot::Snapshot;

    const HAS_FEATURES: bool = false;

    // Leaders of earlier releases accept bytes after a client's command, and no release gives them a meaning.
    const IGNORES_TRAILING_BYTES: bool = true;

    fn check(command: &ClusterCommand) -> Result<(), Refusal> {
        if command.ops.is_empty() || command.ops.len() > MAX_OPS {
            let message = format!("{} operations; give 1 to {MAX_OPS}", command.ops.len());
            return Err(Refusal::new(codes::OPERATIONS_OUT_OF_RANGE, message));
        }
        // Each transaction may return as much as fits in a message, and every node holds the whole response in memory.
        let is_txn = |op: &&Op| matches!(op, Op::Kv(KvCommand::Txn(_)));
        if command.ops.iter().filter(is_txn).count() > 1 {
            let message = "several transactions in one command; propose each by itself";
            return Err(Refusal::new(codes::OPERATIONS_OUT_OF_RANGE, message));
        }
        command.ops.iter().try_for_each(|op| match op {
            Op::Kv(KvCommand::Txn(txn)) => {
                transactions::check_largest(transactions::length(txn))?;
                check_txn_entries(txn)
            }
            Op::Kv(command) => KvStore::check(command),
            Op::Partitions(_)
            | Op::Tokens(_)
            | Op::Certificates(_)
            | Op::ApiTokens(_)
            | Op::Replicas(_)
            | Op::Memory(_)
            | Op::States(_) => Ok(()),
        })
    }

    fn requires(command: &ClusterCommand) -> Option<(&'static str, u32)> {
        let level = |op: &Op| match op {
            Op::Partitions(command) => command.level(),
            Op::Certificates(_) => CertificateCommand::LEVEL,
            Op::ApiTokens(_) => API_TOKENS_LEVEL,
            Op::Tokens(command) => command.level(),
            Op::Replicas(_) => ReplicaCommand::LEVEL,
            Op::Memory(_) => MemoryCommand::LEVEL,
            Op::States(_) => StateChange::LEVEL,
            Op::Kv(command) => kv_level(command),
        };
        let level = command.ops.iter().map(level).max().filter(|level| *level > 0)?;
        Some((RIVVEN_FEATURE, level))
    }

    /// Clients may change only the map. The rest is changed through a node, which checks the request.
    fn open_to(role: Role, command: &ClusterCommand) -> bool {
        command.ops.iter().all(|op| match op {
            Op::Kv(command) => KvStore::open_to(role, command) && (role == Role::Operator || !trims(command)),
            Op::Partitions(_)
            | Op::Tokens(_)
            | Op::Certificates(_)
            | Op::ApiTokens(_)
            | Op::Replicas(_)
            | Op::Memory(_)
            | Op::States(_) => false,
        })
    }

    fn is_command_within(keys: &KeyGrants, command: &ClusterCommand) -> bool {
        command.ops.iter().all(|op| match op {
            Op::Kv(command) => KvStore::is_command_within(keys, command),
            Op::Partitions(_)
            | Op::Tokens(_)
            | Op::Certificates(_)
            | Op::ApiTokens(_)
            | Op::Replicas(_)
            | Op::Memory(_)
            | Op::States(_) => false,
        })
    }

    fn is_checked_for_owner(command: &ClusterCommand) -> bool {
        matches!(&command.ops[..], [Op::Kv(command)] if KvStore::is_checked_for_owner(command))
    }

    fn is_query_within(keys: &KeyGrants, query: &[u8]) -> bool {
        KvStore::is_query_within(keys, query)
    }

    /// Clients may query only the map.
    fn query(&self, role: Role, query: &[u8]) -> Result<Vec<u8>, Refusal> {
        self.kv.query(role, query)
    }

    fn queried_store(&self) -> Option<&KvStore> {
        Some(&self.kv)
    }

    fn apply(&mut self, ctx: &ApplyCtx, command: ClusterCommand) -> ClusterResponse {
        self.apply_of(ctx, None, command)
    }

    fn apply_for(&mut self, ctx: &ApplyCtx, client: &str, command: ClusterCommand) -> ClusterResponse {
        self.apply_of(ctx, Some(client), command)
    }

    fn client_limits(&self) -> ClientLimits {
        let mut limits = ClientLimits::default();
        limits.sessions = usize::try_from(self.quotas.client_sessions).unwrap_or(usize::MAX);
        limits.requests_per_second =
            u32::try_from(self.quotas.client_requests_per_second).unwrap_or(u32::MAX);
        limits.watches = usize::try_from(self.quotas.client_watches).unwrap_or(usize::MAX);
        limits
    }

    fn without_texts(response: &ClusterResponse) -> Option<ClusterResponse> {
        // A refusal is always the last result.
        let (last, before) = response.results.split_last()?;
        let OpResponse::Kv(last) = last else { return None };
        let last = OpResponse::Kv(KvStore::without_texts(last)?);
        let results = before.iter().cloned().chain([last]).collect();
        Some(ClusterResponse { results })
    }

    /// Partitions without a leader wait for these commands of the controller.
    fn is_urgent(command: &ClusterCommand) -> bool {
        matches!(
            command.ops[..],
            [Op::Partitions(PartitionCommand::ChangePartitions { .. })]
        )
    }

    fn always_decodes(command: &ClusterCommand) -> bool {
        let decodes = |op: &Op| matches!(op, Op::Kv(command) if KvStore::always_decodes(command));
        command.ops.iter().all(decodes)
    }

    fn is_renewal(command: &ClusterCommand) -> bool {
        matches!(&command.ops[..], [Op::Kv(command)] if KvStore::is_renewal(command))
    }

    fn needs_ticks(&self) -> bool {
        self.kv.needs_ticks()
    }

    fn tick(&mut self, ctx: &ApplyCtx) {
        self.kv.separate_key_leases(ctx.separates_key_leases());
        self.kv.tick(ctx);
    }

    /// After a recovery, revisions and leases of the map skip a gap, as do partition epochs, topic ids and generations
    /// of the assignments.
    fn refounded(&mut self, ctx: &ApplyCtx) {
        self.kv.refounded(ctx);
        self.partitions
            .refounded(ctx.log_index, |last| ctx.after_refounding(last));
        Arc::make_mut(&mut self.states).refounded(|last| ctx.after_refounding(last));
    }

    /// The join tokens name the authority of the earlier cluster, or may have been used up since the backup.
    fn cluster_replaced(&mut self, ctx: &ApplyCtx) {
        if ctx.rivven_level >= CertificateCommand::LEARNING_LEVEL {
            self.tokens = Arc::default();
        }
        Arc::make_mut(&mut self.states).restored();
    }

    fn batch_applied(&mut self, _last: u64) {
        self.publish();
    }

    fn size_hint(&self) -> u64 {
        memory::needed(&self.kv.stored(), self.partitions.map())
    }

    fn store_to_defragment(&mut self) -> Option<&mut KvStore> {
        Some(&mut self.kv)
    }

    fn snapshot(&self) -> Self::Snapshot {
        (
            self.kv.clone(),
            self.partitions.clone(),
            Arc::clone(&self.tokens),
            Arc::clone(&self.certificates),
            Arc::clone(&self.api_tokens),
            Arc::clone(&self.memory),
            Arc::clone(&self.states),
        )
    }

    fn encode_snapshot(snapshot: &Self::Snapshot, out: &mut dyn Write) -> io::Result<()> {
        snapshot::encode(snapshot, out)
    }

    fn decode_snapshot(input: &mut dyn Read) -> io::Result<Self::Snapshot> {
        snapshot::decode(input)
    }

    fn restore(&mut self, snapshot: Self::Snapshot) {
        self.replace(snapshot);
        // Until the next command or tick names the level, this decides only which use is reported.
        self.kv.separate_key_leases(true);
        self.publish();
    }
}

/// Level of the feature `rivven` that a command for the keys needs, or 0.
fn kv_level(command: &KvCommand) -> u32 {
    let is_long = matches!(command, KvCommand::Txn(txn) if transactions::length(txn) > MAX_TXN_OPS);
    let of_length = if is_long { transactions::LEVEL } else { 0 };
    let of_store = KvStore::requires(command).map_or(0, |(_, level)| level);
    of_length.max(of_store)
}

/// Whether a command changes the keys that say which records are deleted. Only a partition's leader does that for a
/// client, after it has checked the client's grant.
fn trims(command: &KvCommand) -> bool {
    let marks = KeyRange::prefix(DELETED_RECORDS);
    let uses = command.key_uses().unwrap_or_default();
    let written = uses.iter().filter(|used| used.is_write);
    let mut parts = written.flat_map(|used| used.keys.deletable_parts());
    parts.any(|part| marks.contains(part.start()) || part.contains(DELETED_RECORDS))
}

/// Quotas of the key-value store that the settings of the cluster contain.
pub fn kv_quotas(quotas: &Quotas) -> KvQuotas {
    let default = KvQuotas::default();
    KvQuotas {
        client: KvUse {
            keys: quotas.client_keys,
            bytes: quotas.client_bytes,
            leases: quotas.client_leases,
        },
        total: KvUse {
            keys: quotas.total_keys,
            bytes: quotas.total_bytes,
            ..default.total
        },
    }
}
