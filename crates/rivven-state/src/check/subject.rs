//! The state that a `StateCheck` tests, its sample commands and queries, and replicas that run it without a cluster.

use std::{
    path::PathBuf,
    time::{Duration, UNIX_EPOCH},
};

use bytes::Bytes;
use rivven_cluster::{disk, transport::random_bytes};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    local::remove_tree,
    machine::{
        Answer, EncodedCommand, Failure, Hashing, Machine, Opener, Program, Reply, Timer,
        image::{ImageReader, ImageWriter, Mark},
    },
    queue::{Command, Kind},
    state::{BoxError, Context},
};

/// Timestamps of the sample commands. They count from `START`, which is a duration since 1970. Consecutive commands are
/// `STEP_SECONDS` apart, which is long enough for short timeouts of the state to expire.
const START: Duration = Duration::from_hours(500000);
const STEP_SECONDS: u64 = 60;

/// State with its samples, as the program has given them.
pub(super) struct Samples {
    pub(super) opener: Box<dyn Opener>,
    pub(super) commands: Vec<Result<EncodedCommand, BoxError>>,
    pub(super) queries: Vec<Result<Vec<u8>, BoxError>>,
}

/// State under test, with its sample commands and queries. `Subject::new` has verified that the state's types and all
/// samples can be encoded and decoded.
pub(super) struct Subject {
    pub(super) opener: Box<dyn Opener>,
    pub(super) program: Program,
    /// Sample commands. Their indexes begin with 1.
    pub(super) commands: Vec<Command>,
    queries: Vec<Vec<u8>>,
}

impl Subject {
    pub(super) fn new(samples: Samples) -> Result<Self, String> {
        let program = samples.opener.program()?;
        let commands = (1..).zip(all_encoded("command", samples.commands)?);
        let commands = commands.map(|(index, command)| logged(index, command, Kind::Plain));
        let subject = Self {
            opener: samples.opener,
            program,
            commands: commands.collect(),
            queries: all_encoded("query", samples.queries)?,
        };
        match subject.commands.is_empty() {
            true => Err("the check has no sample; add some with `commands`".into()),
            false => Ok(subject),
        }
    }

    /// Returns a log entry at `index` that upgrades the state to the version of this program.
    pub(super) fn new_version(&self, index: u64) -> Command {
        let empty = EncodedCommand {
            version: self.program.version,
            bytes: Bytes::new(),
        };
        logged(index, empty, Kind::NewVersion)
    }
}

fn all_encoded<T>(what: &str, samples: Vec<Result<T, BoxError>>) -> Result<Vec<T>, String> {
    let checked = |(number, sample): (u64, Result<T, BoxError>)| {
        sample.map_err(|error| format!("{what} {number} does not survive its encoding: {error}"))
    };
    (1..).zip(samples).map(checked).collect()
}

fn logged(index: u64, command: EncodedCommand, kind: Kind) -> Command {
    let time = UNIX_EPOCH + START + Duration::from_secs(index * STEP_SECONDS);
    Command {
        context: Context::new(index, time),
        version: command.version,
        bytes: command.bytes,
        kind,
    }
}

/// Hashes of a replica's data, query replies and next timer. The check compares replicas by these hashes.
pub(super) struct View {
    /// Hash of the replica's data. Replicas with equal data have equal hashes.
    pub(super) data: u64,
    /// Reply to each sample query, with its hash.
    pub(super) replies: Vec<Reply>,
    pub(super) timer: Option<TimerView>,
}

/// Next timer of a replica, in the form in which replicas are compared.
#[derive(PartialEq, Eq)]
pub(super) struct TimerView {
    due_ms: u64,
    /// Hash of the timer's command.
    command: u64,
}

/// Replica in a directory of its own.
pub(super) struct Replica<'a> {
    subject: &'a Subject,
    /// Declared before `dir`, so that the machine is dropped before its files are removed.
    machine: Box<dyn Machine>,
    dir: TempDir,
    pub(super) mark: Mark,
}

impl<'a> Replica<'a> {
    /// Replica with the initial state.
    pub(super) fn new(subject: &'a Subject) -> Result<Self, Failure> {
        let program = &subject.program;
        let mark = Mark {
            migrated: program.migrations.last_up_to(program.version),
            ..Mark::default()
        };
        Self::create(subject, mark, None)
    }

    fn create(
        subject: &'a Subject,
        mark: Mark,
        image: Option<&mut ImageReader<'_>>,
    ) -> Result<Self, Failure> {
        let dir = TempDir::new()?;
        Ok(Self {
            subject,
            machine: subject.opener.create(&dir.0, mark, image)?,
            dir,
            mark,
        })
    }

    /// Applies `commands` in one call.
    pub(super) fn apply(&mut self, commands: &[Command]) -> Result<Vec<Answer>, Failure> {
        self.mark.index += commands.len() as u64;
        let migrations = &self.subject.program.migrations;
        let commands = migrations.insert_into(commands.to_vec(), &mut self.mark.migrated);
        self.machine.apply(&commands, self.mark)
    }

    pub(super) fn view(&self) -> Result<View, Failure> {
        let mut data = Vec::new();
        self.machine.comparable()?(&mut data)?;
        let reply = |query: &Vec<u8>| self.machine.query(query, Hashing::On)?.finish();
        let timer_view = |timer: Timer| {
            let EncodedCommand { version, bytes } = timer.command;
            let command = self.subject.program.command_hash(version, &bytes);
            command.map(|command| TimerView {
                due_ms: timer.due_ms,
                command,
            })
        };
        Ok(View {
            data: xxh3_64(&data),
            replies: self
                .subject
                .queries
                .iter()
                .map(reply)
                .collect::<Result<_, Failure>>()?,
            timer: self.machine.next_timer()?.map(timer_view).transpose()?,
        })
    }

    /// Version that the command of the next timer needs.
    pub(super) fn timer_version(&self) -> Result<Option<u32>, Failure> {
        Ok(self.machine.next_timer()?.map(|timer| timer.command.version))
    }

    /// Whether the next timer is stuck. Applies the timer's command to a copy of this replica at the due time, and
    /// returns `true` if neither the data nor the timer changes.
    pub(super) fn has_stuck_timer(&self) -> Result<bool, Failure> {
        let Some(timer) = self.machine.next_timer()? else {
            return Ok(false);
        };
        let mut command = logged(self.mark.index + 1, timer.command, Kind::Plain);
        // Stamp the timer's command with its due time. If the last applied command has a later timestamp, use that
        // timestamp instead.
        let time_ms = &mut command.context.stamp.time_ms;
        *time_ms = timer.due_ms.max(*time_ms - STEP_SECONDS * 1_000);
        let mut copy = self.refilled()?;
        let before = copy.view()?;
        copy.apply(&[command])?;
        let after = copy.view()?;
        Ok(before.data == after.data && before.timer == after.timer)
    }

    pub(super) fn sync(&self) -> Result<(), Failure> {
        self.machine.sync(self.mark)
    }

    /// Closes the replica without a sync, and reopens its directory with the state implementation of `subject`. The
    /// reopened replica may lack the latest commands.
    pub(super) fn reopen(self, subject: &'a Subject) -> Result<Self, Failure> {
        let Self { machine, dir, .. } = self;
        drop(machine);
        let lost = || Failure::new("its `mark` is `None`, although a mark was stored and synced");
        let open = subject.opener.open(&dir.0)?.ok_or_else(lost)?;
        Ok(Self {
            subject,
            machine: open.machine,
            dir,
            mark: open.mark,
        })
    }

    /// Creates a new replica from a full copy of this replica's data.
    pub(super) fn refilled(&self) -> Result<Self, Failure> {
        let mut image = ImageWriter::new(Vec::new(), self.subject.program.version, self.mark);
        self.machine.image()?(&mut image)?;
        let bytes = image.finish().map_err(Failure::new)?;
        let mut input = bytes.as_slice();
        let mut image = ImageReader::new(&mut input).map_err(Failure::new)?;
        Self::create(self.subject, self.mark, Some(&mut image))
    }
}

/// New directory that is removed with its content when it is dropped.
struct TempDir(PathBuf);

impl TempDir {
    fn new() -> Result<Self, Failure> {
        let id = u128::from_le_bytes(random_bytes().map_err(Failure::new)?);
        let path = std::env::temp_dir().join(format!("rivven-state-check-{id:032x}"));
        disk::create_dir(&path).map_err(|error| Failure::of_file(&path, error))?;
        Ok(Self(path))
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        drop(remove_tree(&self.0));
    }
}
