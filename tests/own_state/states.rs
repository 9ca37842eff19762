//! A sum as a state: in memory, in several releases, and on disk.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, RandomState},
    io::{Read, Write},
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use rivven_state::{BoxError, DiskState, Encoded, Messages, State};
use serde::{Deserialize, Serialize};

/// Releases of [`Sum`]. The first panics at [`Command::Poison`].
pub(crate) const FIRST: u8 = 0;
pub(crate) const FIXED: u8 = 1;
/// Has version 2, with [`Command::Double`] and another image.
pub(crate) const SECOND: u8 = 2;
/// Gives the right answers, and keeps a wrong history.
pub(crate) const ODD: u8 = 3;
/// Has version 2, and another hash at each comparison.
pub(crate) const UNSTEADY: u8 = 4;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    Add(u64),
    Pad(String),
    Poison,
    Double,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Query {
    Total,
    Panic,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Sum<const RELEASE: u8> {
    total: u64,
    /// Its order differs among replicas, which must not count as a difference.
    history: HashMap<u64, u64>,
}

impl<const RELEASE: u8> State for Sum<RELEASE> {
    type Command = Command;
    type Answer = u64;
    type Query = Query;
    type Reply = u64;

    const VERSION: u32 = if matches!(RELEASE, SECOND | UNSTEADY) {
        2
    } else {
        1
    };

    fn apply(&mut self, command: Command) -> u64 {
        match command {
            Command::Add(number) => self.total += number,
            Command::Pad(_) => {}
            Command::Poison => {
                self.total += 1_000;
                assert!(RELEASE != FIRST, "poison");
            }
            Command::Double => self.total *= 2,
        }
        self.history
            .insert(self.total % 32, self.total + u64::from(RELEASE == ODD));
        self.total
    }

    fn query(&self, query: Query) -> u64 {
        // A test compares the whole text of this panic, which `assert_matches!` would lengthen.
        assert!(matches!(query, Query::Total), "bad query");
        self.total
    }

    fn content_hash(&self) -> Option<u64> {
        (RELEASE == UNSTEADY).then(|| RandomState::new().hash_one(self.total))
    }

    fn version_of(command: &Command) -> u32 {
        if matches!(command, Command::Double) { 2 } else { 1 }
    }

    fn upgrade(old: Encoded<'_>) -> Result<Self, BoxError> {
        assert_eq!(old.version(), 1);
        old.decode()
    }
}

/// Would read the total 5 of a [`Sum`] as -3.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Signed {
    total: i64,
    history: HashMap<u64, u64>,
}

impl State for Signed {
    type Command = Command;
    type Answer = u64;
    type Query = Query;
    type Reply = u64;

    fn apply(&mut self, _: Command) -> u64 {
        self.total.unsigned_abs()
    }

    fn query(&self, _: Query) -> u64 {
        self.total.unsigned_abs()
    }
}

/// Control of the [`Stored`] of one node, across its starts.
#[derive(Debug, Default)]
pub(crate) struct Knobs {
    /// Method that fails.
    pub(crate) broken: &'static str,
    /// Number of commands that it has applied.
    pub(crate) applied: usize,
}

/// Total and mark in a file of the simulated disk, which only `sync` writes.
pub(crate) struct Stored {
    file: PathBuf,
    total: u64,
    mark: Vec<u8>,
    knobs: Arc<Mutex<Knobs>>,
}

impl Stored {
    pub(crate) fn open(dir: &Path, knobs: &Arc<Mutex<Knobs>>) -> Result<Self, BoxError> {
        let file = dir.join("sum");
        let bytes = if rivven_disk::exists(&file)? {
            rivven_disk::read(&file, 100)?
        } else {
            vec![0; 8]
        };
        let (total, mark) = bytes.split_first_chunk().ok_or("the file is short")?;
        let stored = Self {
            file,
            total: u64::from_le_bytes(*total),
            mark: mark.to_vec(),
            knobs: Arc::clone(knobs),
        };
        stored.enter("open").map(|()| stored)
    }

    fn enter(&self, method: &str) -> Result<(), BoxError> {
        if self.knobs.lock().unwrap().broken == method {
            Err("out of order".into())
        } else {
            Ok(())
        }
    }
}

impl Messages for Stored {
    type Command = Command;
    type Answer = u64;
    type Query = Query;
    type Reply = u64;
}

impl DiskState for Stored {
    type Image = u64;

    fn mark(&self) -> Result<Option<Vec<u8>>, BoxError> {
        Ok(Some(self.mark.clone()).filter(|mark| !mark.is_empty()))
    }

    fn apply(&mut self, commands: Vec<Command>, mark: &[u8]) -> Result<Vec<u64>, BoxError> {
        self.enter("apply")?;
        self.knobs.lock().unwrap().applied += commands.len();
        self.mark = mark.to_vec();
        let apply = |command| {
            self.total += match command {
                Command::Add(number) => number,
                Command::Poison => panic!("poison"),
                Command::Pad(_) | Command::Double => 0,
            };
            self.total
        };
        Ok(commands.into_iter().map(apply).collect())
    }

    fn sync(&self) -> Result<(), BoxError> {
        self.enter("sync")?;
        Ok(rivven_disk::replace(
            &self.file,
            &[&self.total.to_le_bytes()[..], &self.mark].concat(),
            0o600,
        )?)
    }

    fn query(&self, _: Query) -> Result<u64, BoxError> {
        self.enter("query").map(|()| self.total)
    }

    fn image(&self) -> Result<u64, BoxError> {
        self.enter("image").map(|()| self.total)
    }

    fn write_image(total: u64, out: &mut dyn Write) -> Result<(), BoxError> {
        Ok(out.write_all(&total.to_le_bytes())?)
    }

    fn read_image(&mut self, _: u32, input: &mut dyn Read) -> Result<(), BoxError> {
        let mut total = [0; 8];
        input.read_exact(&mut total)?;
        self.total = u64::from_le_bytes(total);
        self.enter("read_image")
    }
}
