//! [`StateCheck`]: a test that finds the mistakes of a state before a cluster does.

mod runs;
mod subject;

use std::{fmt, marker::PhantomData, path::Path};

use self::subject::Samples;
use crate::{
    machine::{EncodedCommand, InMemory, OnDisk, Opener, round_trip},
    state::{BoxError, DiskState, Messages, State},
};

/// First difference that a [`StateCheck`] has found, with its likely cause.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CheckError(String);

/// Prints the same text as `Display`, because a failed test prints its error with `Debug`.
impl fmt::Debug for CheckError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Tests a state without a cluster. The check applies your sample commands to several replicas. After each command, it
/// compares the replicas by their answers, their data and their replies to your sample queries.
///
/// | How the replica is treated | Mistakes that this finds |
/// |---|---|
/// | runs a second later | a dependence on a clock, on randomness or on the order of a `HashMap` |
/// | gets all commands in one call | an `apply` that depends on how commands are batched |
/// | is restarted after each command | data that is not stored, such as a field that serde skips |
/// | crashes after each command | an `apply` that does not store its log position (the mark) atomically with the data |
/// | is rebuilt from a full copy after each command | a table that is not copied, or a row left over from `open` |
/// | fires its timer after each command | a timer that would fire forever, because its command changes nothing |
///
/// The check covers only what the samples reach. Give it commands that change and delete data, and a query for each
/// table. It cannot find a read of today's date, which changes too slowly: forbid `SystemTime::now` in your state with
/// clippy's `disallowed-methods`.
///
/// ```
/// use rivven_state::{State, StateCheck};
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Sum(u64);
///
/// impl State for Sum {
///     type Command = u64;
///     type Answer = ();
///     type Query = ();
///     type Reply = u64;
///
///     fn apply(&mut self, number: u64) {
///         self.0 += number;
///     }
///
///     fn query(&self, (): ()) -> u64 {
///         self.0
///     }
/// }
///
/// StateCheck::in_memory(Sum(0)).commands([3, 4]).queries([()]).run()?;
/// # Ok::<(), rivven_state::CheckError>(())
/// ```
#[must_use = "only `run` checks anything"]
pub struct StateCheck<M> {
    samples: Samples,
    /// State and samples of the previous release, if an upgrade is to be checked.
    previous: Option<Samples>,
    messages: PhantomData<fn() -> M>,
}

impl<M> fmt::Debug for StateCheck<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateCheck").finish_non_exhaustive()
    }
}

impl<S: State> StateCheck<S> {
    /// Creates a check for a state in memory. `initial` is the initial value of the state.
    pub fn in_memory(initial: S) -> Self {
        Self::of(Box::new(InMemory(initial)))
    }
}

impl<S: DiskState + 'static> StateCheck<S> {
    /// Creates a check for a state on disk. `open` is the same function that you pass to
    /// [`disk_state`](crate::WithStates::disk_state).
    pub fn on_disk(open: impl Fn(&Path) -> Result<S, BoxError> + Send + Sync + 'static) -> Self {
        Self::of(Box::new(OnDisk(open)))
    }
}

impl<M: Messages> StateCheck<M> {
    fn of(opener: Box<dyn Opener>) -> Self {
        Self {
            samples: Samples {
                opener,
                commands: Vec::new(),
                queries: Vec::new(),
            },
            previous: None,
            messages: PhantomData,
        }
    }

    /// Adds sample commands, which are applied in this order. To test a timer, include the timer's command at the
    /// position where the timer would fire.
    ///
    /// Each command gets a made-up [`Context`](crate::Context): the indexes begin with 1, the times are a minute apart,
    /// and there is no caller.
    pub fn commands(mut self, commands: impl IntoIterator<Item = M::Command>) -> Self {
        let encode = |command| EncodedCommand::of::<M>(&command);
        self.samples.commands.extend(commands.into_iter().map(encode));
        self
    }

    /// Adds sample queries, which are all asked after each command.
    pub fn queries(mut self, queries: impl IntoIterator<Item = M::Query>) -> Self {
        let encode = |query| round_trip::encode_query::<M>(&query);
        self.samples.queries.extend(queries.into_iter().map(encode));
        self
    }

    /// Also checks a rolling upgrade from the previous release.
    ///
    /// The check applies the sample commands of `previous` to several replicas, which all start on the previous
    /// release. The first replica is upgraded to this release after 0 commands, the second after 1 command, and so on.
    /// After the migrations have run, all replicas must have the same data.
    ///
    /// It also finds answers, queries and replies with another encoding, and timers that would stop during the upgrade.
    pub fn upgraded_from<Old>(mut self, previous: StateCheck<Old>) -> Self {
        self.previous = Some(previous.samples);
        self
    }

    /// Runs the check in a temporary directory. Blocks for at least a second.
    ///
    /// # Errors
    /// The first difference or failure, with its likely cause.
    pub fn run(self) -> Result<(), CheckError> {
        runs::all(self.samples, self.previous).map_err(CheckError)
    }
}
