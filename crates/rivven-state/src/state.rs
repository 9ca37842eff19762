//! The traits that a program implements for its state.

mod context;
mod effect_run;
pub(crate) mod planted;

use std::{
    error::Error,
    io::{Read, Write},
    time::SystemTime,
};

use serde::{Serialize, de::DeserializeOwned};

pub(crate) use self::context::{Stamp, unix_ms_of};
pub use self::{context::Context, effect_run::EffectRun};

/// Error of a method of your state.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// Errors of the compiler for a state that lacks its method.
const NEEDS_APPLY: &str = "implement `apply`, or set `USES_CONTEXT` and implement `apply_with`";
const NEEDS_APPLY_WITH: &str = "a state that sets `USES_CONTEXT` must implement `apply_with`";

/// Function that answers one query from the data as it was when the function was made. See [`DiskState::query_view`].
pub type QueryView<M> = Box<dyn FnOnce(<M as Messages>::Query) -> Result<<M as Messages>::Reply, BoxError>>;

/// State in memory. Every replica applies the same commands in the same order.
///
/// The methods run on threads where blocking is allowed. All types are encoded with
/// [postcard](https://docs.rs/postcard), which has no field names: `flatten`, `untagged` and `skip_serializing_if` do not
/// work, nor does `skip` on a variant other than the last. Fields that serde skips are not replicated; see
/// [`Self::after_load`].
pub trait State: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Change of the state, of at most 1 MiB.
    type Command: Serialize + DeserializeOwned + 'static;
    /// Result of a command.
    type Answer: Serialize + DeserializeOwned + 'static;
    /// Question about the state, of at most 1 MiB.
    type Query: Serialize + DeserializeOwned + 'static;
    /// Result of a query, of at most 4 MiB.
    type Reply: Serialize + DeserializeOwned + 'static;

    /// Version of the encodings of `Self` and [`Self::Command`]. Raise it when one of them changes;
    /// [`pin`](crate::pin()) reminds you.
    const VERSION: u32 = 1;

    /// Set it to implement [`Self::apply_with`] in place of [`Self::apply`]. Commands of such a version need feature
    /// level 8.
    const USES_CONTEXT: bool = false;

    /// Set it to let operators and other languages send queries and commands as JSON, through the admin API and
    /// `rivven-node state`. They need the same rights as any client.
    const SERVES_JSON: bool = false;

    /// Applies a command. The result may depend on the state and the command alone: no clock, no randomness, no order of
    /// a `HashMap`. Refuse a command by its answer; a panic stops the state until an operator acts.
    ///
    /// Required unless [`Self::USES_CONTEXT`] is set:
    ///
    /// ```compile_fail,E0080
    /// #[derive(serde::Serialize, serde::Deserialize)]
    /// struct Forgetful;
    ///
    /// impl rivven_state::State for Forgetful {
    ///     type Command = ();
    ///     type Answer = ();
    ///     type Query = ();
    ///     type Reply = ();
    ///
    ///     fn query(&self, (): ()) {}
    /// }
    ///
    /// let check = rivven_state::StateCheck::in_memory(Forgetful);
    /// ```
    fn apply(&mut self, command: Self::Command) -> Self::Answer {
        const { assert!(<Self as State>::USES_CONTEXT, "{}", NEEDS_APPLY) };
        self.apply_with(&Context::default(), command)
    }

    /// Like [`Self::apply`], with the index, the time and the caller of the command. Called only if
    /// [`Self::USES_CONTEXT`] is set.
    fn apply_with(&mut self, _context: &Context, command: Self::Command) -> Self::Answer {
        const { assert!(!<Self as State>::USES_CONTEXT, "{}", NEEDS_APPLY_WITH) };
        self.apply(command)
    }

    /// Answers a query. No command is applied meanwhile. A panic fails only this query.
    fn query(&self, query: Self::Query) -> Self::Reply;

    /// Copy of the state for one query, which then delays neither commands nor other queries. Offer it only if a copy is
    /// cheap, as with an `Arc` or a persistent map. Default: `None`, which asks the state itself.
    fn query_view(&self) -> Option<Self> {
        None
    }

    /// Earliest time at which the state has something to do, and the command that does it. The leader asks after
    /// commands, and proposes this one at that time; its [`Context::time`] is not earlier. Default: `None`.
    ///
    /// The command may arrive twice, or after another command has done its work. So let it change nothing then.
    fn next_timer(&self) -> Option<(SystemTime, Self::Command)> {
        None
    }

    /// Commands that change the data for a new version, each with that version. Every replica applies such a command
    /// once, at the entry of the log where the version comes into use, and before any other command of that version. A
    /// state that begins with that version or a later one never applies it. Default: none.
    ///
    /// Keep an entry for as long as a cluster or a backup may have an earlier version.
    fn migrations() -> Vec<(u32, Self::Command)> {
        Vec::new()
    }

    /// Whether `command` adds nothing to the state, so that clients may send it beyond the setting `state-size`.
    /// Default: `false`.
    fn frees_space(_command: &Self::Command) -> bool {
        false
    }

    /// Rebuilds derived data, such as an index in a field that serde skips. Runs whenever the state was decoded, also
    /// for the initial value and after [`Self::upgrade`], before any command or query.
    fn after_load(&mut self) {}

    /// Hash for the comparison of replicas, which must be equal on equal replicas, in every build of this version. Supply
    /// one that `apply` keeps current if the state is large, or if its encoding has an order that means nothing.
    /// Default: `None`, which hashes all that serde encodes.
    fn content_hash(&self) -> Option<u64> {
        None
    }

    /// Lowest version that can read `command`. It is refused until every member has that version, so name the earlier
    /// one for commands that have not changed: they then go on during an upgrade. Default: [`Self::VERSION`].
    fn version_of(_command: &Self::Command) -> u32 {
        <Self as State>::VERSION
    }

    /// Decodes a command of an earlier version. The default suits an enum that has only got variants at its end.
    ///
    /// # Errors
    /// The command cannot be decoded.
    fn upgrade_command(old: Encoded<'_>) -> Result<Self::Command, BoxError> {
        old.decode()
    }

    /// Decodes the state of an earlier version. The default suits a type that has not changed.
    ///
    /// Each node calls it at another command, so derive data in [`Self::migrations`]. If the replicas differ all the
    /// same, they copy one of them before the version comes into use.
    ///
    /// # Errors
    /// The state cannot be decoded. Its file stays.
    fn upgrade(old: Encoded<'_>) -> Result<Self, BoxError> {
        old.decode()
    }
}

/// Types with which programs talk to a state. Implement it for a [`DiskState`], or in a client that has only these
/// types. Every [`State`] has it.
pub trait Messages: 'static {
    /// See [`State::Command`].
    type Command: Serialize + DeserializeOwned + 'static;
    /// See [`State::Answer`].
    type Answer: Serialize + DeserializeOwned + 'static;
    /// See [`State::Query`].
    type Query: Serialize + DeserializeOwned + 'static;
    /// See [`State::Reply`].
    type Reply: Serialize + DeserializeOwned + 'static;

    /// Version of the encodings of [`Self::Command`] and of the image.
    const VERSION: u32 = 1;

    /// See [`State::USES_CONTEXT`].
    const USES_CONTEXT: bool = false;

    /// See [`State::SERVES_JSON`].
    const SERVES_JSON: bool = false;

    /// See [`State::migrations`].
    fn migrations() -> Vec<(u32, Self::Command)> {
        Vec::new()
    }

    /// See [`State::frees_space`].
    fn frees_space(_command: &Self::Command) -> bool {
        false
    }

    /// See [`State::version_of`].
    fn version_of(_command: &Self::Command) -> u32 {
        Self::VERSION
    }

    /// See [`State::upgrade_command`].
    ///
    /// # Errors
    /// The command cannot be decoded.
    fn upgrade_command(old: Encoded<'_>) -> Result<Self::Command, BoxError> {
        old.decode()
    }
}

impl<S: State> Messages for S {
    type Command = S::Command;
    type Answer = S::Answer;
    type Query = S::Query;
    type Reply = S::Reply;

    const VERSION: u32 = <S as State>::VERSION;
    const USES_CONTEXT: bool = <S as State>::USES_CONTEXT;
    const SERVES_JSON: bool = <S as State>::SERVES_JSON;

    fn migrations() -> Vec<(u32, S::Command)> {
        <S as State>::migrations()
    }

    fn frees_space(command: &S::Command) -> bool {
        <S as State>::frees_space(command)
    }

    fn version_of(command: &S::Command) -> u32 {
        <S as State>::version_of(command)
    }

    fn upgrade_command(old: Encoded<'_>) -> Result<S::Command, BoxError> {
        <S as State>::upgrade_command(old)
    }
}

/// State that your program keeps on disk, in a directory that the node gives it. After a restart it resumes at its mark.
///
/// The methods run on threads where blocking is allowed. A panic counts as an error.
pub trait DiskState: Messages + Send + Sync {
    /// The data at one moment, such as a read transaction.
    type Image: Send + 'static;

    /// Mark that [`Self::apply`] has stored last; `None` in a new directory.
    ///
    /// # Errors
    /// The replica is refilled from another node, and its directory is kept.
    fn mark(&self) -> Result<Option<Vec<u8>>, BoxError>;

    /// Applies `commands`, which may be none, and stores `mark`, in one transaction. It need not be durable yet. Returns
    /// an answer for each command; the rules of [`State::apply`] hold. Required unless [`Messages::USES_CONTEXT`] is set.
    ///
    /// # Errors
    /// The state is dropped and opened again. If the error stays, the replica stops at that command.
    fn apply(&mut self, commands: Vec<Self::Command>, mark: &[u8]) -> Result<Vec<Self::Answer>, BoxError> {
        const { assert!(Self::USES_CONTEXT, "{}", NEEDS_APPLY) };
        let commands = commands.into_iter().map(|command| (Context::default(), command));
        self.apply_with(commands.collect(), mark)
    }

    /// Like [`Self::apply`], with the index, the time and the caller of each command. Called only if
    /// [`Messages::USES_CONTEXT`] is set.
    ///
    /// # Errors
    /// Like [`Self::apply`].
    fn apply_with(
        &mut self,
        commands: Vec<(Context, Self::Command)>,
        mark: &[u8],
    ) -> Result<Vec<Self::Answer>, BoxError> {
        const { assert!(!Self::USES_CONTEXT, "{}", NEEDS_APPLY_WITH) };
        self.apply(commands.into_iter().map(|(_, command)| command).collect(), mark)
    }

    /// Makes all transactions durable. Called once a second while commands arrive, and at shutdown.
    ///
    /// # Errors
    /// The state is dropped and opened again.
    fn sync(&self) -> Result<(), BoxError>;

    /// Answers a query. No command is applied meanwhile.
    ///
    /// # Errors
    /// Only this query fails.
    fn query(&self, query: Self::Query) -> Result<Self::Reply, BoxError>;

    /// View of the current data for one query, such as a closure that owns a read transaction. That query then delays
    /// neither commands nor other queries. Must be quick. Default: `None`, which calls [`Self::query`].
    ///
    /// # Errors
    /// Only this query fails.
    fn query_view(&self) -> Result<Option<QueryView<Self>>, BoxError> {
        Ok(None)
    }

    /// See [`State::next_timer`].
    ///
    /// # Errors
    /// The node reports `state-work-failed`, and asks again.
    fn next_timer(&self) -> Result<Option<(SystemTime, Self::Command)>, BoxError> {
        Ok(None)
    }

    /// Image of the current data. Must be quick, because no command is applied meanwhile.
    ///
    /// # Errors
    /// The refill, backup or comparison fails, and the replica goes on.
    fn image(&self) -> Result<Self::Image, BoxError>;

    /// Writes an image for another node or a backup, while further commands are applied. `out` is buffered.
    ///
    /// # Errors
    /// Like [`Self::image`].
    fn write_image(image: Self::Image, out: &mut dyn Write) -> Result<(), BoxError>;

    /// Writes bytes that are equal on replicas with equal data, for their comparison. Default: [`Self::write_image`],
    /// which suits sorted rows but not a copy of the files.
    ///
    /// # Errors
    /// Like [`Self::image`].
    fn write_content(image: Self::Image, out: &mut dyn Write) -> Result<(), BoxError> {
        Self::write_image(image, out)
    }

    /// Fills a state that was opened in a new directory with an image of `version`, which is not above its own. It may
    /// use many transactions: the directory counts only once it is complete. `input` is buffered.
    ///
    /// Remove the rows that `open` creates in a new directory: the result must equal the image.
    ///
    /// # Errors
    /// The new directory is deleted, and the node tries again later.
    fn read_image(&mut self, version: u32, input: &mut dyn Read) -> Result<(), BoxError>;
}

/// Command or state as an earlier version has encoded it.
#[derive(Clone, Copy, Debug)]
pub struct Encoded<'a> {
    pub(crate) version: u32,
    pub(crate) bytes: &'a [u8],
    pub(crate) origin: Origin,
}

impl Encoded<'_> {
    /// Version that has encoded it.
    #[must_use]
    pub const fn version(&self) -> u32 {
        self.version
    }

    /// Decodes it as the type that it had in that version.
    ///
    /// # Errors
    /// The bytes are no `T`, or more than one.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, BoxError> {
        self.origin.decode(self.bytes)
    }
}

/// Source of encoded bytes, which decides whether their depth is limited.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Origin {
    /// A command or query that no replica has accepted yet.
    Caller,
    /// The log or an image. An earlier release may have accepted any depth, and its data must open.
    Stored,
}

impl Origin {
    /// Decodes all of `bytes`.
    pub(crate) fn decode<T: DeserializeOwned>(self, bytes: &[u8]) -> Result<T, BoxError> {
        match self {
            Self::Caller => Ok(rivven_cluster::transport::decode::exact(bytes)?),
            Self::Stored => decode(bytes),
        }
    }
}

/// Decodes all of `bytes`: further ones would be fields of another version.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, BoxError> {
    match postcard::take_from_bytes(bytes).map_err(|error| error.to_string())? {
        (value, []) => Ok(value),
        (_, rest) => Err(format!("{} bytes follow the last field", rest.len()).into()),
    }
}

pub(crate) fn encode(value: &impl Serialize) -> Result<Vec<u8>, BoxError> {
    Ok(postcard::to_allocvec(value).map_err(|error| error.to_string())?)
}

/// Decodes a command of `version`.
pub(crate) fn decode_command<M: Messages>(
    version: u32,
    bytes: &[u8],
    origin: Origin,
) -> Result<M::Command, BoxError> {
    match version.cmp(&M::VERSION) {
        std::cmp::Ordering::Less => M::upgrade_command(Encoded {
            version,
            bytes,
            origin,
        }),
        std::cmp::Ordering::Equal => origin.decode(bytes),
        std::cmp::Ordering::Greater => {
            Err(format!("it has version {version}, and this program has {}", M::VERSION).into())
        }
    }
}
