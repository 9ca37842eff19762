//! The state machine that an application replicates.

pub(crate) mod numbering;

use std::{fmt, io};

use rivven_kv::{KvStore, Refusal};
use rivven_transport_rpc::identity::{KeyGrants, Role};
use rivven_types::codes;
use serde::{Serialize, de::DeserializeOwned};

use self::numbering::continue_at;

/// Default of the maximum number of sessions that one client may have open.
pub const CLIENT_SESSIONS: usize = 2_000;

/// Deterministic state machine: every node applies the same commands in the same order.
///
/// `apply` may depend only on the state, the context and the command: no clock, no randomness, no iteration over a
/// `HashMap`. It cannot fail; for a command that cannot be carried out it returns a response that says so. If it
/// panics, the node stops, because the state may be inconsistent.
///
/// ```
/// use std::io::{self, Read, Write};
/// use rivven_raft::{ApplyCtx, StateMachine};
///
/// /// Sum of all commands.
/// #[derive(Default)]
/// struct Sum(u64);
///
/// impl StateMachine for Sum {
///     type Command = u64;
///     type Response = u64;
///     type Snapshot = u64;
///     fn apply(&mut self, _ctx: &ApplyCtx, add: u64) -> u64 {
///         self.0 = self.0.wrapping_add(add);
///         self.0
///     }
///     fn snapshot(&self) -> u64 {
///         self.0
///     }
///     fn encode_snapshot(snapshot: &u64, out: &mut dyn Write) -> io::Result<()> {
///         out.write_all(&snapshot.to_le_bytes())
///     }
///     fn decode_snapshot(input: &mut dyn Read) -> io::Result<u64> {
///         let mut bytes = [0; 8];
///         input.read_exact(&mut bytes)?;
///         Ok(u64::from_le_bytes(bytes))
///     }
///     fn restore(&mut self, snapshot: u64) {
///         self.0 = snapshot;
///     }
/// }
/// ```
pub trait StateMachine: Sized + Send + Sync + 'static {
    /// Command that is replicated. Encoded with [postcard](https://docs.rs/postcard), at most
    /// [`MAX_COMMAND_BYTES`](crate::MAX_COMMAND_BYTES).
    ///
    /// The encoding has no field names, and the log keeps it. To change a command, append a variant to an enum and
    /// name a level in [`Self::requires`]; never add or remove a field. A leader refuses a command that it cannot
    /// decode to its last byte, and a node stops at such a command in its log.
    type Command: Serialize + DeserializeOwned + Clone + fmt::Debug + Send + Sync + 'static;
    /// Response that the proposer receives.
    type Response: Serialize + DeserializeOwned + Clone + fmt::Debug + Send + Sync + 'static;
    /// State at one point in time. Encoded while later commands are applied; decoded while the node serves reads
    /// from its current state.
    type Snapshot: Send + 'static;

    /// Set to `false` if no release of the application has had features of its own
    /// (`RaftBuilder::feature`). Default: `true`.
    ///
    /// The first release of this library could write a feature level to the log that no member supports. An
    /// application without features ignores such a level. Otherwise other nodes may already depend on it, so the
    /// node stops there until its program supports the level.
    const HAS_FEATURES: bool = true;

    /// Set to `true` to apply a command in the log although bytes follow its last known field. Default: `false`, which
    /// stops the node there, because nodes that know these fields may reach another state.
    ///
    /// For a log that was written before this library refused such commands. New ones are refused in any case.
    const IGNORES_TRAILING_BYTES: bool = false;

    /// Validates a command before it is proposed. A refused command is not written to the log.
    ///
    /// Runs on the proposing node and again on the leader, without access to the state, so it can check limits and
    /// syntax only. Checks that need the state belong in [`Self::apply`].
    ///
    /// # Errors
    /// Reason of the refusal.
    fn check(_command: &Self::Command) -> Result<(), Refusal> {
        Ok(())
    }

    /// Whether the encoding of `command` can certainly be decoded, so that its proposer need not try that. Only for types
    /// that derive both directions without attributes, and do not contain themselves.
    #[doc(hidden)]
    fn always_decodes(_command: &Self::Command) -> bool {
        false
    }

    /// Feature and level that must be finalised before `command` may be proposed, so that every member understands
    /// it. `None` if every release understands the command.
    ///
    /// See `RaftNode::finalize_feature`.
    fn requires(_command: &Self::Command) -> Option<(&'static str, u32)> {
        None
    }

    /// Whether `command` must not wait behind bulk writers, even if it has 4 KiB or more. Applies on the node that
    /// proposes it, so for the leader's own commands. Its proposer must limit their rate.
    fn is_urgent(_command: &Self::Command) -> bool {
        false
    }

    /// Whether `command` only renews a lease. Renewals have messages, limits and a request rate of their own, so that a
    /// client's other writes cannot cost it a lease. Counts only for commands of at most 64 bytes. Default: `false`.
    fn is_renewal(_command: &Self::Command) -> bool {
        false
    }

    /// Returns whether an external client with a certificate of `role` may propose `command`. Nodes may propose any
    /// command. Default: `false`.
    fn open_to(_role: Role, _command: &Self::Command) -> bool {
        false
    }

    /// Whether a client whose certificate restricts it to `keys` may propose `command`. Checked after
    /// [`Self::open_to`]. Default: `false`.
    fn is_command_within(_keys: &KeyGrants, _command: &Self::Command) -> bool {
        false
    }

    /// Whether the state lets a restricted client propose `command` only for what belongs to it
    /// ([`ApplyCtx::of_restricted_client`]), so that [`Self::is_command_within`] is not asked. Needs level 5 of the
    /// feature `rivven`. Default: `false`.
    fn is_checked_for_owner(_command: &Self::Command) -> bool {
        false
    }

    /// Whether a client whose certificate restricts it to `keys` may ask `query`. Default: `false`.
    fn is_query_within(_keys: &KeyGrants, _query: &[u8]) -> bool {
        false
    }

    /// Answers a query of an external client; the application defines the encoding of queries and answers. Must be
    /// fast, because no command is applied meanwhile.
    ///
    /// Decode a query of a recursive type with a limit of depth, such as that of `rivven_transport::decode`: a stack
    /// overflow aborts the process.
    ///
    /// # Errors
    /// Reason of the refusal. The default refuses every query.
    fn query(&self, _role: Role, _query: &[u8]) -> Result<Vec<u8>, Refusal> {
        let message = "this state machine answers no queries; read on a node";
        Err(Refusal::new(codes::NO_QUERIES, message))
    }

    /// Key-value store whose answers [`Self::query`] returns unchanged, and that `AsRef<KvStore>` gives. Default: `None`.
    ///
    /// With it, nodes push changes to the watches of clients, and keep the revision of a long listing readable.
    /// [`Self::query`] is asked once for each watch, whether the client may read its keys. Without it, each watch asks
    /// again after every write.
    fn queried_store(&self) -> Option<&KvStore> {
        None
    }

    /// Applies one committed command.
    fn apply(&mut self, ctx: &ApplyCtx, command: Self::Command) -> Self::Response;

    /// Applies a committed command of the external client `client`, such as `client/billing`. Default: like any
    /// command.
    ///
    /// Lets the state count what each client adds, and refuse what exceeds its quota. Must be deterministic like
    /// [`Self::apply`]. Needs level 4 of the feature `rivven`; commands from before are applied without a client.
    fn apply_for(&mut self, ctx: &ApplyCtx, _client: &str, command: Self::Command) -> Self::Response {
        self.apply(ctx, command)
    }

    /// Limits of each client. Must depend on the replicated state only.
    fn client_limits(&self) -> ClientLimits {
        ClientLimits::default()
    }

    /// `response` without its human-readable texts; `None` if it has none, which is the default.
    ///
    /// The [`Digest`](crate::Digest) that compares replicas is computed from responses. Releases may word a text
    /// differently, which would look like diverging replicas.
    fn without_texts(_response: &Self::Response) -> Option<Self::Response> {
        None
    }

    /// Returns whether the state depends on time. While it does, the leader proposes ticks.
    ///
    /// Called on the leader every `TICK_INTERVAL`. Log time does not advance while the result
    /// is `false`.
    fn needs_ticks(&self) -> bool {
        false
    }

    /// Advances the state to [`ApplyCtx::log_time_ms`]. Must be deterministic like [`Self::apply`].
    fn tick(&mut self, _ctx: &ApplyCtx) {}

    /// Adjusts the state after a recovery that lost the end of the log: the group was founded again from a backup
    /// or from the log of one surviving node.
    ///
    /// Names and fencing tokens that were issued before must not be issued again: continue each counter at
    /// [`ApplyCtx::after_refounding`]. Session ids do so by themselves;
    /// [`ApplyCtx::log_index`] continues where the log ends. Must be deterministic like [`Self::apply`].
    fn refounded(&mut self, _ctx: &ApplyCtx) {}

    /// Called after [`Self::refounded`] if the group was founded from a backup: what only the earlier
    /// cluster can use, such as its credentials, is no longer needed. Must be deterministic like [`Self::apply`].
    fn cluster_replaced(&mut self, _ctx: &ApplyCtx) {}

    /// Called after each batch of commands with the index of its last entry, for example to publish derived views
    /// once per batch.
    fn batch_applied(&mut self, _last: u64) {}

    /// Approximate size of the state in bytes. Called after each batch, so it must be cheap. Default: 0, for unknown.
    ///
    /// When it falls by a quarter, and by at least 16 MiB, the node replaces its snapshots and purges its log.
    fn size_hint(&self) -> u64 {
        0
    }

    /// Key-value store whose memory the node may defragment.
    #[doc(hidden)]
    fn store_to_defragment(&mut self) -> Option<&mut KvStore> {
        None
    }

    /// Snapshot of the current state. Must be cheap, because no command is applied meanwhile: share data, do not
    /// copy it.
    fn snapshot(&self) -> Self::Snapshot;

    /// Writes a snapshot to `out`. Runs on a thread where blocking is allowed.
    ///
    /// # Errors
    /// Errors of `out`. After an error of your own the node goes on with a growing log, reports the error as its
    /// `snapshot_failure`, and tries again.
    fn encode_snapshot(snapshot: &Self::Snapshot, out: &mut dyn io::Write) -> io::Result<()>;

    /// Decodes a snapshot written by [`Self::encode_snapshot`]. Runs on a thread where blocking is allowed.
    ///
    /// The node serves reads from its current state meanwhile, so both states are in memory. The input may be
    /// corrupt: return an error for invalid data, do not panic, and do not allocate by a length that the input
    /// claims before the data has arrived. The input need not be read to its end, but the node warns of unread bytes,
    /// which may be state of another release: begin the snapshot with a version, and refuse unknown ones.
    ///
    /// # Errors
    /// The input could not be read or decoded. The current state stays. The node tries an older snapshot or that
    /// of a peer, and gives up after a few failures. Its own files stay, for a release that can decode them.
    fn decode_snapshot(input: &mut dyn io::Read) -> io::Result<Self::Snapshot>;

    /// Replaces the state by a decoded snapshot. Must be cheap, because reads wait meanwhile: move data, do not
    /// copy it. [`Self::batch_applied`] is called afterwards.
    ///
    /// Keep values that are not replicated, such as handles and settings. Dropping the old state may be slow if
    /// [`Self::snapshot`] shares it: it is dropped later, on a thread where blocking is allowed.
    fn restore(&mut self, snapshot: Self::Snapshot);
}

/// Limits of one external client, besides those of the application's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientLimits {
    /// Open sessions. Default: [`CLIENT_SESSIONS`].
    pub sessions: usize,
    /// Requests per second to one node, where 4 KiB of a command or an answer count as one. Further ones wait. Default:
    /// 100,000.
    pub requests_per_second: u32,
    /// Reads at one node that wait for a change, as watches do. Default: 1,000.
    pub watches: usize,
}

impl Default for ClientLimits {
    fn default() -> Self {
        Self {
            sessions: CLIENT_SESSIONS,
            requests_per_second: 100_000,
            watches: 1_000,
        }
    }
}

/// Position of a command in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ApplyCtx {
    /// Index of the entry: strictly increasing, the same on every node.
    pub log_index: u64,
    /// Term of the leader that proposed the entry.
    pub term: u64,
    /// Log time in milliseconds: the sum of the leaders' ticks in the log. It never goes back, and advances only
    /// while it is needed (see [`StateMachine::needs_ticks`]).
    pub log_time_ms: u64,
    /// Whether the command comes from a client that may use certain keys only. Always `false` before level 5 of the
    /// feature `rivven`.
    pub of_restricted_client: bool,
    /// Finalised level of the feature [`RIVVEN_FEATURE`](crate::RIVVEN_FEATURE). A command may have another effect from
    /// some level on.
    pub rivven_level: u32,
    /// Time in milliseconds since 1970 by which numbers continue after this entry, if it is a refounding; otherwise 0.
    refounded_at_ms: u64,
}

impl ApplyCtx {
    /// Context of the entry at `log_index`, for tests of state machines.
    #[must_use]
    pub const fn new(log_index: u64, term: u64) -> Self {
        Self {
            log_index,
            term,
            log_time_ms: 0,
            of_restricted_client: false,
            rivven_level: 0,
            refounded_at_ms: 0,
        }
    }

    /// The same log position with another finalised level of the feature `rivven`.
    #[must_use]
    pub const fn at_level(mut self, rivven_level: u32) -> Self {
        self.rivven_level = rivven_level;
        self
    }

    /// The same log position with another log time.
    #[must_use]
    pub const fn at(mut self, log_time_ms: u64) -> Self {
        self.log_time_ms = log_time_ms;
        self
    }

    /// The same log position as a refounding at this time, in milliseconds since 1970.
    #[must_use]
    pub const fn refounded_at(mut self, at_ms: u64) -> Self {
        self.refounded_at_ms = at_ms;
        self
    }

    /// Value at which a counter that has reached `last` continues in [`StateMachine::refounded`].
    ///
    /// From level 7 of the feature `rivven` on, it is the time of the refounding in microseconds since 1970. That exceeds
    /// the numbers of every earlier history, also of another restore of the same backup, if the clocks were right and
    /// the counter grows by less than a million per second. Below that level it is
    /// [`REFOUNDING_GAP`](crate::REFOUNDING_GAP) above `last`, and up to twice that if the clock is visibly wrong.
    #[must_use]
    pub fn after_refounding(&self, last: u64) -> u64 {
        continue_at(last, self.refounded_at_ms)
    }
}

/// Refusal of an action that the role of the caller's certificate does not permit.
pub fn not_allowed(role: Option<Role>) -> Refusal {
    let role = role.map_or("none", Role::as_str);
    let message =
        format!("the role of the certificate ({role}) does not allow this; use another certificate");
    Refusal::new(codes::ROLE_NOT_ALLOWED, message)
}
