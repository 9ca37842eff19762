//! Alarms as a state, which uses the context, timers and effects, in several releases.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};

use rivven_state::{BoxError, Context, EffectRun, Encoded, State};
use serde::{Deserialize, Serialize};

/// Releases of [`Alarms`]. The later ones have version 2, and count the notes that the state had at the upgrade.
pub(crate) const PLAIN: u8 = 0;
pub(crate) const COUNTS_IN_UPGRADE: u8 = 1;
pub(crate) const COUNTS_IN_MIGRATION: u8 = 2;
/// Like the one before, but its migration panics.
pub(crate) const CANNOT_COUNT: u8 = 3;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Stores its context.
    Note,
    /// Sets an alarm this long after its own time.
    Set(Duration),
    Ring,
    Mailed(u64),
    Count,
}

/// Context of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Note {
    pub(crate) index: u64,
    pub(crate) time: SystemTime,
    pub(crate) caller: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Alarms<const RELEASE: u8> {
    pub(crate) notes: Vec<Note>,
    /// Time of each alarm, by the index of its command.
    pub(crate) set: BTreeMap<u64, SystemTime>,
    /// Delay of each alarm that has rung.
    pub(crate) delays: Vec<Duration>,
    /// Alarms whose mail is not sent yet.
    pub(crate) unmailed: BTreeMap<u64, ()>,
    /// Each result of counting the notes.
    pub(crate) counts: Vec<usize>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Query {
    All,
    /// Leaves out the notes.
    WithoutNotes,
}

impl<const RELEASE: u8> State for Alarms<RELEASE> {
    type Command = Command;
    /// Number of the notes.
    type Answer = usize;
    type Query = Query;
    type Reply = Self;

    const VERSION: u32 = if RELEASE == PLAIN { 1 } else { 2 };
    const USES_CONTEXT: bool = true;

    fn apply_with(&mut self, context: &Context, command: Command) -> usize {
        let now = context.time();
        match command {
            Command::Note => self.notes.push(Note {
                index: context.index(),
                time: now,
                caller: context.caller().map(str::to_owned),
            }),
            Command::Set(delay) => drop(self.set.insert(context.index(), now + delay)),
            Command::Ring => self.set.retain(|id, due| {
                let Ok(delay) = now.duration_since(*due) else {
                    return true;
                };
                self.delays.push(delay);
                self.unmailed.insert(*id, ());
                false
            }),
            Command::Mailed(id) => drop(self.unmailed.remove(&id)),
            Command::Count if RELEASE == CANNOT_COUNT => panic!("cannot count"),
            Command::Count => self.counts.push(self.notes.len()),
        }
        self.notes.len()
    }

    fn query(&self, query: Query) -> Self {
        let mut copy = self.clone();
        copy.notes.retain(|_| matches!(query, Query::All));
        copy
    }

    fn next_timer(&self) -> Option<(SystemTime, Command)> {
        self.set.values().min().map(|due| (*due, Command::Ring))
    }

    fn version_of(command: &Command) -> u32 {
        if matches!(command, Command::Count) { 2 } else { 1 }
    }

    fn upgrade(old: Encoded<'_>) -> Result<Self, BoxError> {
        let mut alarms: Self = old.decode()?;
        if RELEASE == COUNTS_IN_UPGRADE {
            alarms.counts.push(alarms.notes.len());
        }
        Ok(alarms)
    }

    fn migrations() -> Vec<(u32, Command)> {
        Vec::from_iter((RELEASE >= COUNTS_IN_MIGRATION).then_some((2, Command::Count)))
    }
}

impl<const RELEASE: u8> Alarms<RELEASE> {
    #[expect(clippy::unnecessary_wraps, reason = "the form that `effects` takes")]
    pub(crate) fn mails(&self, most: usize) -> Result<Vec<(u64, ())>, BoxError> {
        Ok(self.unmailed.keys().take(most).map(|id| (*id, ())).collect())
    }
}

/// Receiver of the mails of all nodes.
#[derive(Debug, Default)]
pub(crate) struct MailServer {
    pub(crate) is_down: bool,
    /// All attempts, also the failed ones.
    pub(crate) attempts: Vec<EffectRun>,
}

pub(crate) fn send(server: &Arc<Mutex<MailServer>>, run: EffectRun) -> Result<Command, BoxError> {
    let mut server = server.lock().unwrap();
    server.attempts.push(run);
    match server.is_down {
        true => Err("the mail server is down".into()),
        false => Ok(Command::Mailed(run.id)),
    }
}
