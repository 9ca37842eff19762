//! The traits that a program implements for its state.

mod context;
mod effect_run;
pub(crate) mod planted;

use std::{
    cell::Cell,
    error::Error,
    io::{Read, Write},
    time::SystemTime,
};

use rivven_types::internal::encoding;
use serde::{Serialize, de::DeserializeOwned};

pub(crate) use self::context::{Stamp, unix_ms_of};
pub use self::{context::Context, effect_run::EffectRun};

/// Error of a method of your state.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// Compile-time error messages for a state that implements the wrong one of `apply` and `apply_with`, or neither.
const NEEDS_APPLY: &str = "the state that the note below names has no `apply`; implement it, or add `const USES_CONTEXT: bool = true;` \
     to the `impl` that has `apply_with`";
const NEEDS_APPLY_WITH: &str = "a state that sets `USES_CONTEXT` must implement `apply_with`";

/// Function that answers one query from a snapshot of the data. The snapshot is taken when the function is created. See
/// [`DiskState::query_view`].
pub type QueryView<M> = Box<dyn FnOnce(<M as Messages>::Query) -> Result<<M as Messages>::Reply, BoxError>>;

/// State in memory. Every replica applies the same commands in the same order.
///
/// The methods run on threads where blocking is allowed, except for [quick queries](Self::query).
///
/// All types are encoded with [postcard](https://docs.rs/postcard), which stores no field names. The serde attributes
/// `flatten`, `untagged` and `skip_serializing_if` therefore do not work. On an enum, `skip` works only for the last
/// variant. Fields that serde skips are not replicated; see [`Self::after_load`].
pub trait State: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Change of the state, of at most 1 MiB.
    type Command: Serialize + DeserializeOwned + 'static;
    /// Result of a command.
    type Answer: Serialize + DeserializeOwned + 'static;
    /// Question about the state, of at most 1 MiB.
    type Query: Serialize + DeserializeOwned + 'static;
    /// Result of a query, of at most 4 MiB.
    type Reply: Serialize + DeserializeOwned + 'static;

    /// Version of the encodings of `Self` and [`Self::Command`]. Raise the version whenever either encoding changes. A
    /// test with [`pin`](crate::pin()) reminds you to do so.
    const VERSION: u32 = 1;

    /// Set this to `true` to implement [`Self::apply_with`] instead of [`Self::apply`].
    ///
    /// If a version of your state sets this constant, the cluster accepts the commands of that version only at feature
    /// level 8 or higher.
    const USES_CONTEXT: bool = false;

    /// Set this to `true` to accept queries and commands as JSON, through the admin API and `rivven-node state`. This
    /// serves operators and programs in other languages. They need the same rights as any client.
    const SERVES_JSON: bool = false;

    /// Set this to `true` if queries of one variant are usually quick, but sometimes block or take long. Every
    /// [query](Self::query) then runs on a thread where blocking is allowed.
    const QUERIES_MAY_BLOCK: bool = false;

    /// Applies a command. The result must depend only on the state and the command. Do not use a clock, randomness or
    /// the iteration order of a `HashMap`.
    ///
    /// To reject a command, return an answer that says so. A panic stops the state until an operator acts.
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
    ///
    /// A query of the node's own program runs in the task that asks, once 64 queries of its variant in a row have taken at
    /// most 0.1 ms. A slower one sends the variant back to the threads where blocking is allowed. The queries of clients
    /// always run there. See also [`Self::QUERIES_MAY_BLOCK`].
    fn query(&self, query: Self::Query) -> Self::Reply;

    /// Returns a copy of the state for one query. The query runs on the copy, and so delays neither commands nor other
    /// queries.
    ///
    /// Implement this only if copying is cheap, as with an `Arc` or a persistent map. The default returns `None`, and
    /// the query then runs on the state itself.
    fn query_view(&self) -> Option<Self> {
        None
    }

    /// Returns the state's next timer: the earliest time at which work is due, and the command that does the work.
    /// Default: `None`.
    ///
    /// The leader calls this method after it has applied commands. It proposes the returned command at the due time.
    /// The [`Context::time`] of that command is never before the due time.
    ///
    /// The command may be applied twice, or after another command has already done the work. It must change nothing in
    /// those cases.
    fn next_timer(&self) -> Option<(SystemTime, Self::Command)> {
        None
    }

    /// Returns the migrations: commands that bring the data up to a new version. Each is paired with its target
    /// version. Default: none.
    ///
    /// Every replica applies a migration once, at the log entry where the target version comes into use. The migration
    /// runs before any other command of that version. If the state was created with the target version or a later
    /// version, the migration never runs.
    ///
    /// Keep a migration in this list for as long as any cluster or backup may have an earlier version.
    fn migrations() -> Vec<(u32, Self::Command)> {
        Vec::new()
    }

    /// Whether `command` adds nothing to the state. Clients may send such a command even when the state has reached the
    /// quota `state-size`. Default: `false`.
    fn frees_space(_command: &Self::Command) -> bool {
        false
    }

    /// Rebuilds derived data, such as an index in a field that serde skips. Runs each time the state is decoded, before
    /// any command or query. It also runs for the initial value, and after [`Self::upgrade`].
    fn after_load(&mut self) {}

    /// Returns the hash by which replicas are compared. Replicas with equal data must return the same hash, in every
    /// build of this version. Default: `None`, which hashes everything that serde encodes.
    ///
    /// Implement this if the state is large, or if equal states can be encoded in different orders. Let `apply` keep
    /// the hash up to date.
    fn content_hash(&self) -> Option<u64> {
        None
    }

    /// Returns the lowest version that can read `command`. Default: [`Self::VERSION`].
    ///
    /// A command is refused until every member runs at least the returned version. If a command has not changed since
    /// an earlier version, return that earlier version. The command then keeps working during an upgrade.
    fn version_of(_command: &Self::Command) -> u32 {
        <Self as State>::VERSION
    }

    /// Decodes a command of an earlier version. The default works if the command type is an enum whose only change is
    /// new variants at its end.
    ///
    /// # Errors
    /// The command cannot be decoded.
    fn upgrade_command(old: Encoded<'_>) -> Result<Self::Command, BoxError> {
        old.decode()
    }

    /// Decodes the state of an earlier version. The default works if the type has not changed.
    ///
    /// Only convert the format here. To compute new data from the existing data, use [`Self::migrations`]. The reason
    /// is that each node calls `upgrade` at a different point in the log, so computed data could differ between
    /// replicas.
    ///
    /// If the replicas differ after the conversion, they all copy the data of one replica before the new version comes
    /// into use.
    ///
    /// # Errors
    /// The state cannot be decoded. The file with the state is then kept.
    fn upgrade(old: Encoded<'_>) -> Result<Self, BoxError> {
        old.decode()
    }
}

/// Types of the commands, queries and results of a state. Implement this trait for a [`DiskState`], or in a client that
/// has only these types. Every [`State`] implements it automatically.
pub trait Messages: 'static {
    /// See [`State::Command`].
    type Command: Serialize + DeserializeOwned + 'static;
    /// See [`State::Answer`].
    type Answer: Serialize + DeserializeOwned + 'static;
    /// See [`State::Query`].
    type Query: Serialize + DeserializeOwned + 'static;
    /// See [`State::Reply`].
    type Reply: Serialize + DeserializeOwned + 'static;

    /// Version of the encodings of [`Self::Command`] and of the image, which is the serialized content of the state.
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

/// State that your program keeps on disk, in a directory that the node provides. With its data, the state stores a
/// *mark*: bytes that tell the node which commands are applied. After a restart, the node resumes from that mark.
///
/// The methods run on threads where blocking is allowed. A panic counts as an error.
pub trait DiskState: Messages + Send + Sync {
    /// Consistent view of all data at one moment, such as a read transaction.
    type Image: Send + 'static;

    /// Returns the `mark` argument of the last call of [`Self::apply`], which your state has stored with its data. From
    /// the mark, the node learns which commands the data includes. Returns `None` in a new directory.
    ///
    /// # Errors
    /// After an error, the node copies the data from another replica. It does not delete the old directory.
    fn mark(&self) -> Result<Option<Vec<u8>>, BoxError>;

    /// Applies `commands`, and returns an answer for each. The list may be empty. The rules of [`State::apply`] hold
    /// here too.
    ///
    /// Store `mark` in the same transaction as the changes. After a restart, the mark tells the node which commands the
    /// data includes. The transaction need not be durable yet.
    ///
    /// Required unless [`Messages::USES_CONTEXT`] is set.
    ///
    /// # Errors
    /// After an error, the node drops the state and opens it again. If the error persists, the replica stops at the
    /// failing command.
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
    /// After an error, the node drops the state and opens it again.
    fn sync(&self) -> Result<(), BoxError>;

    /// Answers a query. No command is applied meanwhile.
    ///
    /// # Errors
    /// An error fails only this query.
    fn query(&self, query: Self::Query) -> Result<Self::Reply, BoxError>;

    /// Returns a function that answers one query from a snapshot of the current data, such as a closure that owns a
    /// read transaction. Such a query delays neither commands nor other queries.
    ///
    /// This method must return quickly. The default returns `None`, and the node then calls [`Self::query`].
    ///
    /// # Errors
    /// An error fails only this query.
    fn query_view(&self) -> Result<Option<QueryView<Self>>, BoxError> {
        Ok(None)
    }

    /// See [`State::next_timer`].
    ///
    /// # Errors
    /// After an error, the node reports `state-work-failed`, and calls this method again.
    fn next_timer(&self) -> Result<Option<(SystemTime, Self::Command)>, BoxError> {
        Ok(None)
    }

    /// Returns an image: a consistent view of the current data. Must return quickly, because no command is applied
    /// meanwhile.
    ///
    /// # Errors
    /// An error fails the operation that needed the image: a copy for another replica, a backup or a comparison. The
    /// replica keeps running.
    fn image(&self) -> Result<Self::Image, BoxError>;

    /// Writes an image for another node or a backup, while further commands are applied. `out` is buffered.
    ///
    /// # Errors
    /// Like [`Self::image`].
    fn write_image(image: Self::Image, out: &mut dyn Write) -> Result<(), BoxError>;

    /// Writes the bytes by which replicas are compared. Replicas with equal data must write equal bytes.
    ///
    /// The default calls [`Self::write_image`]. That works if the image consists of sorted rows, but not if it is a
    /// copy of the database files.
    ///
    /// # Errors
    /// Like [`Self::image`].
    fn write_content(image: Self::Image, out: &mut dyn Write) -> Result<(), BoxError> {
        HAS_DEFAULT_CONTENT.set(true);
        Self::write_image(image, out)
    }

    /// Loads an image, as `write_image` has written it, into a state that was opened in a new directory. `version` is
    /// the version of the image, and is never above the version of the program. `input` is buffered.
    ///
    /// You may use many transactions, because the node uses the directory only after this method has succeeded.
    ///
    /// Afterwards, the state must contain exactly the data of the image. If your `open` creates rows in a new
    /// directory, remove those rows here.
    ///
    /// # Errors
    /// After an error, the node deletes the new directory, and tries again later.
    fn read_image(&mut self, version: u32, input: &mut dyn Read) -> Result<(), BoxError>;
}

thread_local! {
    /// Whether the default of [`DiskState::write_content`] has run on this thread. Rust has no other way to tell whether
    /// a type overrides a method.
    pub(crate) static HAS_DEFAULT_CONTENT: Cell<bool> = const { Cell::new(false) };
}

/// Bytes of a command or of a state, in the encoding of an earlier version of your program.
#[derive(Clone, Copy, Debug)]
pub struct Encoded<'a> {
    pub(crate) version: u32,
    pub(crate) bytes: &'a [u8],
    pub(crate) origin: Origin,
}

impl Encoded<'_> {
    /// Version of the program that has encoded these bytes.
    #[must_use]
    pub const fn version(&self) -> u32 {
        self.version
    }

    /// Decodes the bytes as `T`, which must be the type that the earlier version used.
    ///
    /// # Errors
    /// The bytes are not a valid `T`, or bytes are left over after it.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, BoxError> {
        self.origin.decode(self.bytes)
    }
}

/// Source of encoded bytes. The source decides whether the decoder limits the nesting depth.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Origin {
    /// A command or query that no replica has accepted yet. Its nesting depth is limited.
    Caller,
    /// Stored data from the log or an image. Its nesting depth is not limited: an earlier release may have accepted any
    /// depth, and that data must stay readable.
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

/// Decodes all of `bytes`. Trailing bytes are an error, because they would be fields of another version.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, BoxError> {
    match encoding::take_from_bytes(bytes).map_err(|error| error.to_string())? {
        (value, []) => Ok(value),
        (_, rest) => Err(format!("{} bytes follow the last field", rest.len()).into()),
    }
}

pub(crate) fn encode(value: &impl Serialize) -> Result<Vec<u8>, BoxError> {
    Ok(encoding::to_vec(value).map_err(|error| error.to_string())?)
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
