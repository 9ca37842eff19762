//! Methods that handles and other nodes call. `docs/formats/state.md` describes them.

use std::{ops::Range, time::Duration};

use bytes::Bytes;
use rivven_cluster::{
    Consistency, NodeId,
    transport::{
        Transfer,
        admission::{Cost, Declaration},
        identity::Roles,
        methods,
    },
};
use serde::{Deserialize, Serialize};

use crate::{
    error::{StateError, StateErrorKind},
    pin::Shapes,
};

/// Maximum size in bytes of a command, of the commands of one batch, and of a query.
pub(crate) const MAX_REQUEST_BYTES: usize = 1 << 20;

/// Maximum size in bytes of a reply, and of the answers in one message.
pub(crate) const MAX_REPLY_BYTES: usize = 4 << 20;

/// Maximum number of commands in one batch.
pub(crate) const MAX_BATCH: usize = 1_024;

/// Time for which the group remembers the key of a command.
pub(crate) const KEY_TIME: Duration = Duration::from_secs(300);

/// Longest time for which a node holds a [`Read`] whose reply has not changed.
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(20);

/// Maximum length of a name in bytes.
const MAX_NAME_BYTES: usize = 64;

const REQUEST: usize = MAX_REQUEST_BYTES + (16 << 10);
const REPLY: usize = MAX_REPLY_BYTES + (2 << 20);

methods! {
    /// Applies a batch of commands once.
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
    /// Report about a state; `None` if the node does not run it.
    pub(crate) AskReport = 0x0703, "state.report", Control, 128 => 1 << 10, ReportRequest => Option<Report>;
    /// Asks the leader of a generation whether the caller may begin with an empty log. Returns its term if so.
    pub(crate) MayJoin = 0x0704, "state.may-join", Control, 128 => 16, GroupId => Option<u64>;
    /// Has the node begin a transfer of [`Image`] to the caller.
    pub(crate) SendImage = 0x0705, "state.send-image", Client, 256 => 4 << 10, ImageRequest => Result<(), String>;
    /// Highest command of a generation that the node may have acknowledged; `None` if it does not run the state.
    pub(crate) AskAcknowledged = 0x0706, "state.acknowledged", Control, 128 => 16, GroupId => Option<u64>;
    /// Answers to the applied commands in a range of indexes, as far as they fit into one reply.
    pub(crate) FetchAnswers = 0x0707, "state.answers", Client, 256 => REPLY,
        Request<Range<u64>> => Result<Vec<Result<Bytes, StateError>>, StateError>, Roles::ANY, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> =
            Request::writes(Cost::READ);
    };
    /// Applies commands of any form. Needs feature level 8.
    pub(crate) Submit = 0x0708, "state.submit", Client, REQUEST => REPLY,
        Request<Submission> => Result<Submitted, StateError>, Roles::ANY, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Request::writes(Cost::WRITE);
    };
    /// Answers a query with its index, at once or when its reply has changed.
    pub(crate) Read = 0x0709, "state.read", Client, REQUEST => REPLY,
        Request<Reading> => Result<Replied, StateError>, Roles::ANY, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Request::reads(Cost::READ);

        fn without_wait(request: &Self::Request) -> Option<Self::Request> {
            let mut at_once = request.body.may_wait.then(|| request.clone())?;
            at_once.body.may_wait = false;
            Some(at_once)
        }
    };
    /// Shapes of the types of the state; `None` if their messages have the given hash.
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
    /// Origin of the data of a replica; `None` if the node does not run the state.
    pub(crate) AskOrigin = 0x070d, "state.origin", Control, 128 => 64, String => Option<DataOrigin>;
    /// Clock of the node, in milliseconds since 1970.
    pub(crate) AskTime = 0x070e, "state.time", Control, 16 => 16, () => u64;
}

/// Guards of a method with the request body `B` and the result `R`.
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

    /// Prefix of the keys whose grant a client needs for this state.
    fn keys(&self) -> String {
        format!("rivven/states/{}/", self.name)
    }

    /// Refusal of a client that lacks the `right` to read or write them.
    fn not_granted(&self, right: &str) -> StateError {
        if let Err(rule) = check_name(&self.name) {
            return StateError::new(StateErrorKind::UnknownState, "?", rule);
        }
        let prefix = self.keys();
        let cause = format!(
            "the certificate of this client lacks the right to {right} `{prefix}`; use one that has it"
        );
        StateError::new(StateErrorKind::NotGranted, &self.name, cause)
    }
}

/// Transfer of an image. Its header is the request.
pub(crate) struct Image;

impl Transfer for Image {
    const ID: u16 = 0x0700;
    const NAME: &'static str = "state.image";
    const MAX_HEADER: usize = 256;
    const MAX_RECEIPT: usize = 16;
    type Header = ImageRequest;
    type Receipt = ();
}

/// Commands that a query must see.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Freshness {
    /// All that were acknowledged before the query began. Costs a round trip to a quorum.
    Linearizable,
    /// Those that the asked replica has applied, which may be fewer than an earlier query saw. Needs no quorum. After a
    /// crash, the replica first replays its log.
    Local,
    /// All up to the index of this [`Receipt`](crate::Receipt), so that you read your own writes. Needs no quorum.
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
    /// Whether another node has passed the request on, because its own replica does not serve. It is passed on only once.
    pub(crate) is_relayed: bool,
    pub(crate) body: T,
}

/// Body of [`Query`] and of [`QueryJson`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct QueryBody {
    pub(crate) freshness: Freshness,
    pub(crate) query: Bytes,
}

/// Commands of one handle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Batch {
    /// Random id of the handle.
    pub(crate) proposer: [u8; 16],
    /// Rises with each batch of the handle.
    pub(crate) number: u64,
    /// Index that the handle had seen before the first attempt, so any attempt has got a higher one.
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
    /// Not applied, since the group may have forgotten an earlier attempt. Has the last index.
    Expired(u64),
}

/// Hash of the key with which a caller marks the repeats of a command.
pub(crate) type Key = [u8; 16];

/// Commands with the name of their caller.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Submission {
    /// `None` for the program of a node. The receiver trusts this field only from another node. For a client, it takes the
    /// name in the certificate.
    pub(crate) caller: Option<String>,
    pub(crate) commands: Commands,
}

/// Commands of one version. Also part of the log: variants are appended, never reordered.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Commands {
    /// Applied once, however often their handle sends them.
    Batch(Batch),
    /// Each is applied unless its caller has used its key within [`KEY_TIME`].
    Keyed {
        version: u32,
        commands: Vec<(Key, Bytes)>,
    },
    /// Applied as often as it arrives, so it is sent only once.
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

    /// Whether they may be sent again after an unknown outcome.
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
    /// 0 for a command that was refused.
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
    /// Hash of a reply that the caller has.
    pub(crate) known: Option<u64>,
    /// Whether the node waits for another reply than that, for up to [`MAX_WAIT`].
    pub(crate) may_wait: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Replied {
    /// Reply of the data at this index.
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
    /// Index of the command, or of the data that has answered the query.
    pub(crate) index: u64,
    pub(crate) json: String,
}

/// Request of [`AskReport`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReportRequest {
    pub(crate) name: String,
    /// Whether the receiver is to check its leader, because the caller has lost it.
    pub(crate) checks_leader: bool,
}

/// One Raft group of a state.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GroupId {
    pub(crate) name: String,
    pub(crate) generation: u64,
}

/// Origin of the data of a replica, which decides whether it is a witness of its own in a comparison.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Hash))]
pub(crate) struct DataOrigin {
    /// Node whose data it is a copy of, until a comparison has confirmed it.
    pub(crate) copied_from: Option<NodeId>,
    pub(crate) last_hash: LastHash,
}

/// Last hash of some data during an upgrade. A copy inherits it, so replicas with the same hash have the same conversion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Hash))]
pub(crate) enum LastHash {
    /// The data has not been hashed since it was opened or converted, or a refill is about to replace it.
    #[default]
    Missing,
    /// The data had the hash `state` at the comparison with the log index `id`.
    Known { id: u64, state: u64 },
    /// The data is that of a node of release 0.1.3, which does not tell its origin.
    Untold,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ImageRequest {
    pub(crate) name: String,
    pub(crate) generation: u64,
    /// Lowest index of the image.
    pub(crate) at_least: u64,
}

/// Condition of the log of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LogState {
    #[default]
    Opening,
    /// The node has no usable log, so it must leave the group before it can take part again.
    Missing,
    Running,
}

/// Last entry of a Raft log. The greater of two belongs to the newer log, as Raft compares them in elections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LogEnd {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

/// Replica of one node, as other nodes need to know it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    /// Version of the program.
    pub(crate) version: u32,
    pub(crate) generation: u64,
    pub(crate) log: LogState,
    pub(crate) log_end: Option<LogEnd>,
    /// Leader that has proven its quorum to the node.
    pub(crate) leader: Option<NodeId>,
    /// Index of the last applied command, while the replica applies commands.
    pub(crate) index: Option<u64>,
    /// Whether the replica has caught up, and applies commands without delay.
    pub(crate) is_serving: bool,
    pub(crate) is_stopped: bool,
    /// Results of the last comparisons.
    pub(crate) digests: Vec<Digest>,
}

/// Hashes of a replica at one comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Hash))]
pub(crate) struct Digest {
    /// Log index of the comparison.
    pub(crate) id: u64,
    pub(crate) state: u64,
    /// Hash of the answers since the comparison before, if the replica has given them all.
    pub(crate) answers: Option<u64>,
}

/// Refuses `what`, a command or a query for the state `name`, if it is too large.
pub(crate) fn check_size(name: &str, what: &str, bytes: &[u8]) -> Result<(), StateError> {
    match bytes.len() > MAX_REQUEST_BYTES {
        true => Err(StateError::too_large(name, what, bytes.len(), MAX_REQUEST_BYTES)),
        false => Ok(()),
    }
}

pub(crate) fn key_of(key: &[u8]) -> Key {
    xxhash_rust::xxh3::xxh3_128(key).to_le_bytes()
}

/// Checks the name of a state, which also names its directory.
pub(crate) fn check_name(name: &str) -> Result<(), String> {
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_".contains(&byte);
    if (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_plain) && !name.starts_with('-') {
        return Ok(());
    }
    Err(format!(
        "a name has 1 to {MAX_NAME_BYTES} of the characters a-z, 0-9, `_` and `-`, and does not begin with `-`"
    ))
}
