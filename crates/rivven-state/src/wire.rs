//! RPC methods of a state, which client handles and other nodes call. `docs/formats/state.md` describes them.

use std::{ops::Range, time::Duration};

use bytes::Bytes;
use rivven_cluster::{
    Consistency, NodeId,
    transport::{
        Transfer,
        admission::{Cost, Declaration},
        identity::{Rights, Roles},
        methods,
    },
};
use rivven_types::{codes, internal::appended};
use serde::{Deserialize, Serialize};

use crate::{error::StateError, pin::Shapes};

/// Maximum size in bytes of a command, of the commands of one batch, and of a query.
pub(crate) const MAX_REQUEST_BYTES: usize = 1 << 20;

/// Maximum size in bytes of a reply, and of the answers in one message.
pub(crate) const MAX_REPLY_BYTES: usize = 4 << 20;

/// Maximum number of commands in one batch.
pub(crate) const MAX_BATCH: usize = 1_024;

/// Maximum number of queries in one call of [`QueryMany`].
pub(crate) const MAX_SHARED_QUERIES: usize = 128;

/// Time for which a state remembers the idempotency key of a command.
pub(crate) const KEY_TIME: Duration = Duration::from_mins(5);

/// Longest time for which a node lets a [`Read`] wait for its reply to change.
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(20);

/// Maximum length of a name in bytes.
const MAX_NAME_BYTES: usize = 64;

const REQUEST: usize = MAX_REQUEST_BYTES + (16 << 10);
const REPLY: usize = MAX_REPLY_BYTES + (2 << 20);

methods! {
    /// Applies a batch of commands once, even if the batch is sent repeatedly.
    pub(crate) Propose = 0x0700, "state.propose", Client, REQUEST => REPLY,
        Request<Batch> => Result<Proposed, StateError>, Roles::ANY, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> =
            Request::writes(Cost::WRITE);
    };
    /// Answers a query.
    pub(crate) Query = 0x0701, "state.query", Client, REQUEST => REPLY,
        Request<QueryBody> => Result<Bytes, StateError>, Roles::ANY, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> =
            Request::reads(Cost::READ);
    };
    /// Returns the node's report about its replica of a state; `None` if the node does not run the state.
    pub(crate) AskReport = 0x0703, "state.report", Control, 128 => 1 << 10, ReportRequest => Option<Report>;
    /// Asks the leader of a state's Raft group whether the calling node may join the group with an empty log. Returns
    /// the leader's term if the node may join, and `None` otherwise.
    pub(crate) MayJoin = 0x0704, "state.may-join", Control, 128 => 16, GroupId => Option<u64>;
    /// Asks the node to send a full copy of its state to the caller, as an [`Image`] transfer.
    pub(crate) SendImage = 0x0705, "state.send-image", Client, 256 => 4 << 10, ImageRequest => Result<(), String>;
    /// Returns the highest command index that the node may have acknowledged in the given Raft group; `None` if the
    /// node does not run the state.
    pub(crate) AskAcknowledged = 0x0706, "state.acknowledged", Control, 128 => 16, GroupId => Option<u64>;
    /// Returns the answers to the applied commands in a range of indexes, as many as fit into one response.
    pub(crate) FetchAnswers = 0x0707, "state.answers", Client, 256 => REPLY,
        Request<Range<u64>> => Result<Vec<Result<Bytes, StateError>>, StateError>, Roles::ANY, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> =
            Request::writes(Cost::READ);
    };
    /// Applies commands of any variant of `Commands`: a batch, commands with idempotency keys, or a single command.
    pub(crate) Submit = 0x0708, "state.submit", Client, REQUEST => REPLY,
        Request<Submission> => Result<Submitted, StateError>, Roles::ANY, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Request::writes(Cost::WRITE);
    };
    /// Answers a query, and also returns the index of the last command that the queried data included. With `may_wait`,
    /// the call is a long poll: it waits until the reply differs from the caller's previous reply.
    pub(crate) Read = 0x0709, "state.read", Client, REQUEST => REPLY,
        Request<Reading> => Result<Replied, StateError>, Roles::ANY, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Request::reads(Cost::READ);

        fn without_wait(request: &Self::Request) -> Option<Self::Request> {
            let mut at_once = request.body.may_wait.then(|| request.clone())?;
            at_once.body.may_wait = false;
            Some(at_once)
        }
    };
    /// Returns a description of the structure of the state's types.
    ///
    /// The request may carry the caller's hash of the types of commands, answers, queries and replies. Returns `None`
    /// if the node has the same hash, because the caller then needs no description.
    pub(crate) Describe = 0x070a, "state.describe", Client, 256 => 256 << 10,
        Request<Option<u64>> => Result<Option<Shapes>, StateError>, Roles::ANY, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Request::reads(Cost::READ);
    };
    /// Answers a query that is given as JSON.
    pub(crate) QueryJson = 0x070b, "state.query-json", Client, REQUEST => REPLY,
        Request<QueryBody> => Result<JsonReply, StateError>, Roles::ANY, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Request::reads(Cost::READ);
    };
    /// Applies a command that is given as JSON.
    pub(crate) ProposeJson = 0x070c, "state.propose-json", Client, REQUEST => REPLY,
        Request<JsonCommand> => Result<JsonReply, StateError>, Roles::ANY, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Request::writes(Cost::WRITE);
    };
    /// Returns the node's `DataOrigin`, which says whether its data was copied from another node, and gives the most
    /// recent hash of the data. Returns `None` if the node does not run the state.
    pub(crate) AskOrigin = 0x070d, "state.origin", Control, 128 => 64, String => Option<DataOrigin>;
    /// Clock of the node, in milliseconds since 1970.
    pub(crate) AskTime = 0x070e, "state.time", Control, 16 => 16, () => u64;
    /// Tells the next leader of the named state about the effects that have failed so far.
    pub(crate) PassEffects = 0x070f, "state.pass-effects", Client, 1 << 20 => 0, (String, Vec<FailedEffect>) => ();
    /// Answers the quick ones among several queries. The caller sends each of the others in a call of its own.
    pub(crate) QueryMany = 0x0710, "state.query-many", Client, 192 << 10 => REPLY,
        Request<Queries> => Result<Replies, StateError>, Roles::ANY, {
        // An empty query is one byte on the wire, and 32 in memory.
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> =
            Request::reads(Cost::READ.expanding(33));
    };
}

/// Effect that waits for a repeat.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct FailedEffect {
    /// Number of the program's call of `effects` for this state, from 1.
    pub(crate) kind: usize,
    pub(crate) id: u64,
    pub(crate) attempts: u32,
    pub(crate) age: Duration,
    /// Time until the next attempt.
    pub(crate) pause: Duration,
}

/// Declared access rights and admission cost of a method with the request body `B` and the result `R`.
type Guards<B, R> = Option<Declaration<Request<B>, Result<R, StateError>>>;

impl<B> Request<B> {
    const fn reads<R>(cost: Cost) -> Guards<B, R> {
        Declaration::reads(
            Self::keys,
            |request, _| Ok(Err(request.not_granted("read"))),
            cost,
        )
    }

    const fn writes<R>(cost: Cost) -> Guards<B, R> {
        Declaration::writes(
            Self::keys,
            |request, _| Ok(Err(request.not_granted("write"))),
            cost,
        )
    }

    /// Checks that a caller with `rights` may read the state, or write it.
    pub(crate) fn check_grant(&self, rights: &Rights, is_write: bool) -> Result<(), StateError> {
        if rights.allows_keys(&self.keys(), is_write) {
            return Ok(());
        }
        Err(self.not_granted(if is_write { "write" } else { "read" }))
    }

    /// Returns the key prefix that controls access to this state. A client may read or write the state only if it has
    /// the same permission for the keys with this prefix.
    fn keys(&self) -> String {
        format!("rivven/states/{}/", self.name)
    }

    /// Error for a client that lacks the `right` (read or write) for the key prefix of this state.
    fn not_granted(&self, right: &str) -> StateError {
        if let Err(rule) = check_name(&self.name) {
            return StateError::new(codes::STATE_UNKNOWN, "?", rule);
        }
        let prefix = self.keys();
        let cause = format!(
            "the certificate of this client lacks the right to {right} `{prefix}`; use one that has it"
        );
        StateError::new(codes::STATE_NOT_GRANTED, &self.name, cause)
    }
}

/// Transfer that streams an image (a full copy of a state) to another node. Its header repeats the `ImageRequest` with
/// which that node asked for the image.
pub(crate) struct Image;

impl Transfer for Image {
    const ID: u16 = 0x0700;
    const NAME: &'static str = "state.image";
    const MAX_HEADER: usize = 256;
    const MAX_RECEIPT: usize = 16;
    type Header = ImageRequest;
    type Receipt = ();
}

/// Freshness of a query: which commands the query must see.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Freshness {
    /// The query sees all commands that were acknowledged before it began. Costs a round trip to a quorum.
    Linearizable,
    /// The query sees whatever the answering replica has applied so far, so it may see older data than an earlier query
    /// did. Needs no quorum. After a crash, the replica replays its log before it answers.
    Local,
    /// The query sees all commands up to this index. Pass the index of a [`Receipt`](crate::Receipt) to read your own
    /// writes. Needs no quorum.
    AtLeast(u64),
}

impl From<Consistency> for Freshness {
    fn from(consistency: Consistency) -> Self {
        if consistency == Consistency::Stale {
            Self::Local
        } else {
            Self::Linearizable
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Request<T> {
    pub(crate) name: String,
    /// Whether another node has forwarded the request, because that node's replica could not serve it. A request is
    /// forwarded at most once.
    pub(crate) is_relayed: bool,
    pub(crate) body: T,
    /// Hashes of the message types that the caller has checked against its own. A replica with other types refuses the
    /// request. Empty if the caller has no types.
    #[serde(default, deserialize_with = "appended", skip_serializing_if = "Vec::is_empty")]
    pub(crate) types: Vec<u64>,
}

/// Body of [`Query`] and of [`QueryJson`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct QueryBody {
    pub(crate) freshness: Freshness,
    pub(crate) query: Bytes,
}

/// Body of [`QueryMany`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Queries {
    pub(crate) freshness: Freshness,
    pub(crate) queries: Vec<Bytes>,
}

/// For each of the first queries of [`QueryMany`], the index of the data and the reply, if the node has answered it.
pub(crate) type Replies = Vec<Option<(u64, Bytes)>>;

/// Batch of commands from one client handle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Batch {
    /// Random id of the client handle that sends the batch.
    pub(crate) proposer: [u8; 16],
    /// Sequence number, which rises with each batch of the handle.
    pub(crate) number: u64,
    /// Highest command index that the client handle had seen when it first sent this batch. If an earlier attempt of
    /// this batch was applied, its commands have indexes above this value.
    pub(crate) since: u64,
    pub(crate) version: u32,
    pub(crate) commands: Vec<Bytes>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Proposed {
    Applied {
        /// Index of the first command.
        first: u64,
        answers: Vec<Result<Bytes, StateError>>,
    },
    /// The batch was not applied in this attempt. The state no longer remembers the sender's earlier batches, and so
    /// cannot rule out that this batch is a duplicate. The value is the index of the state's last command.
    Expired(u64),
}

/// Hash of an idempotency key. A caller sends the same key with every retry of a command.
pub(crate) type Key = [u8; 16];

/// Commands to apply, together with the name of the caller that has sent them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Submission {
    /// Name of the caller; `None` if the program on a node has sent the commands. The receiver trusts this field only
    /// in requests from other nodes. For a client, the receiver uses the name in the client's certificate instead.
    pub(crate) caller: Option<String>,
    pub(crate) commands: Commands,
}

/// Commands that all have the same version. This type is also stored in the log, so variants are appended, never
/// reordered.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Commands {
    /// Batch with duplicate detection. Its commands are applied only once, even if the client sends the batch again.
    Batch(Batch),
    /// Commands with idempotency keys. A command is applied unless its caller has used the same key within
    /// [`KEY_TIME`].
    Keyed {
        version: u32,
        commands: Vec<(Key, Bytes)>,
    },
    /// One command without duplicate detection. It is applied each time it arrives, so the sender must not retry it.
    Single { version: u32, command: Bytes },
}

impl Commands {
    pub(crate) const fn version(&self) -> u32 {
        match self {
            Self::Batch(Batch { version, .. })
            | Self::Keyed { version, .. }
            | Self::Single { version, .. } => *version,
        }
    }

    /// The encoded commands.
    pub(crate) fn each(&self) -> Vec<&Bytes> {
        match self {
            Self::Batch(batch) => batch.commands.iter().collect(),
            Self::Keyed { commands, .. } => commands.iter().map(|(_, command)| command).collect(),
            Self::Single { command, .. } => vec![command],
        }
    }

    /// Whether it is safe to send the commands again after an attempt with an unknown outcome.
    pub(crate) const fn may_repeat(&self) -> bool {
        !matches!(self, Self::Single { .. })
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Submitted {
    /// Result of each command.
    Done(Vec<Answered>),
    /// See [`Proposed::Expired`].
    Expired(u64),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Answered {
    /// Index of the command, or 0 if the command was refused.
    pub(crate) index: u64,
    pub(crate) answer: Result<Bytes, StateError>,
}

impl Answered {
    pub(crate) const fn refused(error: StateError) -> Self {
        Self {
            index: 0,
            answer: Err(error),
        }
    }
}

impl From<Submitted> for Proposed {
    fn from(submitted: Submitted) -> Self {
        match submitted {
            Submitted::Done(results) => {
                let first = results.first().map_or(0, |result| result.index);
                let answers = results.into_iter().map(|result| result.answer).collect();
                Self::Applied { first, answers }
            }
            Submitted::Expired(last) => Self::Expired(last),
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Reading {
    pub(crate) freshness: Freshness,
    pub(crate) query: Bytes,
    /// Hash of the reply that the caller got from an earlier run of this query. `None` if the caller has no reply yet.
    pub(crate) known: Option<u64>,
    /// Whether the node waits, for up to [`MAX_WAIT`], until the hash of the reply differs from `known`.
    pub(crate) may_wait: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Replied {
    /// The reply differs from the reply that the caller already has. `index` is the index of the last command that the
    /// queried data included.
    New {
        index: u64,
        hash: u64,
        reply: Bytes,
    },
    Unchanged,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct JsonCommand {
    /// See [`Submission::caller`].
    pub(crate) caller: Option<String>,
    pub(crate) key: Option<Key>,
    pub(crate) json: Bytes,
}

/// Reply to a query, or answer to a command, as JSON.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct JsonReply {
    /// For a command, its index. For a query, the index of the last command that the queried data included.
    pub(crate) index: u64,
    pub(crate) json: String,
}

/// Request of [`AskReport`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReportRequest {
    pub(crate) name: String,
    /// Asks the receiver to check that the leader of the state's Raft group is alive. The caller sets this flag when it
    /// has lost contact with that leader.
    pub(crate) checks_leader: bool,
}

/// Identifies a state's Raft group. If the group is replaced by a new one, the new group has a higher `generation`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GroupId {
    pub(crate) name: String,
    pub(crate) generation: u64,
}

/// Says whether a replica has computed its data itself, or has copied it from another node. When the replicas compare
/// their hashes and vote on the correct data, a copy does not count as an independent vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Hash))]
pub(crate) struct DataOrigin {
    /// Node from which the data was copied. Cleared once a comparison of the replicas' hashes has confirmed that the
    /// copy is correct.
    pub(crate) copied_from: Option<NodeId>,
    pub(crate) last_hash: LastHash,
}

/// Most recent hash of a replica's data during an upgrade.
///
/// Each node converts its data to the new version on its own, so the results may differ. Equal hashes show that two
/// replicas have the same result. When a replica copies the data of another replica, it also takes over that replica's
/// `LastHash`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Hash))]
pub(crate) enum LastHash {
    /// No valid hash exists. Either the data has not been hashed since it was opened or converted, or the data is about
    /// to be replaced by a copy from another replica.
    #[default]
    Missing,
    /// `state` is the hash of the data. `id` is the log index of the comparison for which the hash was computed.
    Known { id: u64, state: u64 },
    /// Counts as [`Self::Missing`]. A node of 0.1.5 reports it for data that it has copied from a node which told no origin.
    Untold,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ImageRequest {
    pub(crate) name: String,
    pub(crate) generation: u64,
    /// The requested copy of the state must include all commands up to this index.
    pub(crate) at_least: u64,
}

/// Whether a node's Raft log for a state is being opened, is missing or is running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LogState {
    #[default]
    Opening,
    /// The node has no usable log. It must be removed from the Raft group before it can join again.
    Missing,
    Running,
}

/// Last entry of a Raft log. Values are ordered as in Raft elections: the greater value belongs to the more up-to-date
/// log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LogEnd {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

/// Status of one node's replica, as the node reports it to other nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    /// Version of the program.
    pub(crate) version: u32,
    pub(crate) generation: u64,
    pub(crate) log: LogState,
    pub(crate) log_end: Option<LogEnd>,
    /// Leader of the state's Raft group. Set only after the leader has proven to this node that it has a quorum.
    pub(crate) leader: Option<NodeId>,
    /// Index of the last applied command; `None` while the replica is not applying commands.
    pub(crate) index: Option<u64>,
    /// Whether the replica has caught up, and applies commands without delay.
    pub(crate) is_serving: bool,
    pub(crate) is_stopped: bool,
    /// The replica's hashes from the last few log entries at which all replicas hashed their data to compare it.
    pub(crate) digests: Vec<Digest>,
}

/// Hashes of one replica's data and answers at one log entry. All replicas compute them at the same entry, and compare
/// them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Hash))]
pub(crate) struct Digest {
    /// Identifies the comparison: the Raft log index of the entry at which all replicas hashed their data.
    pub(crate) id: u64,
    pub(crate) state: u64,
    /// Hash of the answers to all commands since the replicas last compared their hashes. `None` if this replica has
    /// not computed all of those answers itself.
    pub(crate) answers: Option<u64>,
}

/// Refuses a command or a query for the state `name` if it is too large. `what` names the request in the error.
pub(crate) fn check_size(name: &str, what: &str, bytes: &[u8]) -> Result<(), StateError> {
    match bytes.len() > MAX_REQUEST_BYTES {
        true => Err(StateError::too_large(name, what, bytes.len(), MAX_REQUEST_BYTES)),
        false => Ok(()),
    }
}

pub(crate) fn key_of(key: &[u8]) -> Key {
    xxhash_rust::xxh3::xxh3_128(key).to_le_bytes()
}

/// Checks the name of a state. The name is also used as the name of the state's directory.
///
/// # Errors
/// The rule that the name breaks.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_".contains(&byte);
    if (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_plain) && !name.starts_with('-') {
        return Ok(());
    }
    Err(format!(
        "a name has 1 to {MAX_NAME_BYTES} of the characters a-z, 0-9, `_` and `-`, and does not begin with `-`"
    ))
}
