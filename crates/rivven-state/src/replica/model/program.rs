//! The program in its two versions, and the [`Data`] of a replica.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use serde::{Deserialize, Serialize};

use crate::{
    machine::{InMemory, Opener as _, Program},
    state::State,
};

/// `OLD` and `NEW` are the versions of the modelled program before and after the upgrade.
pub(super) const OLD: u32 = 1;
pub(super) const NEW: u32 = 2;

/// Command that migrates the data to [`NEW`].
pub(super) const MIGRATION: u8 = u8::MAX;

/// Stand-in for a state type of version `NUMBER`. It only supplies the message types and migrations that the production
/// code needs. The modelled data is in [`Data`].
#[derive(Serialize, Deserialize)]
struct Types<const NUMBER: u32>;

impl<const NUMBER: u32> State for Types<NUMBER> {
    type Command = u8;
    type Answer = ();
    type Query = ();
    type Reply = ();

    const VERSION: u32 = NUMBER;

    fn apply(&mut self, _command: u8) {}

    fn query(&self, (): ()) {}

    fn migrations() -> Vec<(u32, u8)> {
        Vec::from_iter((NUMBER == NEW).then_some((NEW, MIGRATION)))
    }
}

pub(super) struct Programs {
    old: Program,
    new: Program,
}

impl Programs {
    pub(super) fn build() -> Self {
        Self {
            old: InMemory(Types::<OLD>).program().unwrap(),
            new: InMemory(Types::<NEW>).program().unwrap(),
        }
    }

    pub(super) const fn of(&self, version: u32) -> &Program {
        if version == OLD { &self.old } else { &self.new }
    }
}

/// Commands and migrations that were applied to the data of a replica. Each field is a list of up to eight one-byte
/// values, packed into a `u64`.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
pub(super) struct History {
    pub(super) commands: u64,
    /// Command indexes at which the migration was applied. A correct replica applies it at most once.
    pub(super) migrations: u64,
}

impl History {
    pub(super) fn add_command(&mut self, command: u8) {
        self.commands = (self.commands << 8) | u64::from(command);
    }

    pub(super) const fn add_migration(&mut self, index: u64) {
        self.migrations = (self.migrations << 8) | index;
    }
}

/// Data of a replica, or an image (a full copy) of that data.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
pub(super) struct Data {
    /// Index of the last applied command. Together with `migrated`, it models the `Mark` of the data.
    pub(super) index: u64,
    pub(super) migrated: u32,
    pub(super) history: History,
    /// Index at which the new program converted the data; `None` while the data has the old version. The conversion
    /// derives new data from the existing data, so conversions at different indexes give different results.
    pub(super) converted_at: Option<u64>,
    /// Whether the event `Drift` has silently corrupted the data.
    pub(super) has_drifted: bool,
}

impl Data {
    /// Returns the data as a program of `version` would load it from an image. Returns `None` if the image is too new
    /// for that program.
    pub(super) fn read_by(mut self, version: u32) -> Option<Self> {
        if version == OLD {
            return self.converted_at.is_none().then_some(self);
        }
        self.converted_at.get_or_insert(self.index);
        Some(self)
    }

    /// Hash of the content. It does not cover `index` and `migrated`.
    pub(super) fn content_hash(self) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.history, self.converted_at, self.has_drifted).hash(&mut hasher);
        hasher.finish()
    }
}
