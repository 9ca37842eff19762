//! [`Program`]: those constants and functions of a state type that can be used without an open replica.

use std::{any::TypeId, sync::Arc};

use super::{
    failure::{Failure, command, run},
    hash,
    json::JsonCodec,
    migrations::Migrations,
    round_trip,
};
use crate::{
    pin::Shapes,
    queue::Command,
    state::{Messages, Origin, planted::is_planted},
};

/// Type-erased constants and functions of a state type.
pub(crate) struct Program {
    pub(crate) type_id: TypeId,
    pub(crate) version: u32,
    pub(crate) uses_context: bool,
    pub(crate) shapes: Arc<Shapes>,
    pub(crate) migrations: Migrations,
    /// `None` unless the state serves JSON.
    pub(crate) json: Option<JsonCodec>,
    check: fn(u32, &[u8]) -> Result<Checked, Failure>,
    hash: fn(u32, &[u8]) -> Result<u64, Failure>,
}

/// Result of checking that a replica can decode a command.
pub(crate) struct Checked {
    pub(crate) frees_space: bool,
}

impl Program {
    /// Builds the `Program` of the state type `M`. Fails if its version, message types or migrations are invalid. The
    /// error names the cause and the remedy.
    pub(super) fn of<M: Messages>(shapes: Arc<Shapes>) -> Result<Self, String> {
        if M::VERSION == 0 {
            return Err("it has `VERSION` 0; begin with 1".into());
        }
        round_trip::check_messages::<M>()?;
        Ok(Self {
            type_id: TypeId::of::<M>(),
            version: M::VERSION,
            uses_context: M::USES_CONTEXT,
            shapes,
            migrations: Migrations::of::<M>()?,
            json: JsonCodec::of::<M>(),
            check: |version, bytes| {
                let command = command::<M>(version, bytes, Origin::Caller)?;
                let frees_space = run("frees_space", || Ok(M::frees_space(&command)))?;
                Ok(Checked { frees_space })
            },
            hash: |version, bytes| {
                let command = command::<M>(version, bytes, Origin::Stored)?;
                run("Command::serialize", || Ok(hash::of(&command)?))
            },
        })
    }

    /// Returns the highest version among the `logged` commands, if that version is too new for this program. The
    /// replica must then stop.
    ///
    /// A `NewVersion` entry counts too, although it carries no command. The entry triggers the migrations to its
    /// version, and this program does not have those migrations.
    pub(crate) fn lacked_version(&self, logged: &[Command]) -> Option<u32> {
        let newest = logged.iter().map(|command| command.version).max();
        newest.filter(|version| *version > self.version && !is_planted("state-old-program-goes-on"))
    }

    /// Checks that the program can decode `command`, which a caller has encoded for `version` of the state. Does not
    /// block.
    pub(crate) fn check(&self, version: u32, command: &[u8]) -> Result<Checked, Failure> {
        (self.check)(version, command)
    }

    /// Hashes the value of an encoded `command`, which must have passed a check of its encoding. The hash does not
    /// depend on the order of a `HashMap`.
    pub(crate) fn command_hash(&self, version: u32, command: &[u8]) -> Result<u64, Failure> {
        (self.hash)(version, command)
    }

    /// Whether `command` is known to differ from the command whose [`Self::command_hash`] is `hash`. Blocks.
    pub(crate) fn is_other_command(&self, version: u32, command: &[u8], hash: u64) -> bool {
        hash::may_match(hash, || self.command_hash(version, command)) == Ok(false)
    }
}
