//! [`Migrations`]: the commands that change the data of a state for a new version.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::round_trip;
use crate::{
    queue::{Command, Kind},
    state::{Messages, planted::is_planted},
};

/// Migrations of a program.
///
/// A migration to version N is applied just before the first command of version N or higher. That position depends only
/// on the log, so it is the same on every replica, no matter when each node was deployed.
///
/// The version of the last applied migration is stored with the data, in its `Mark`. No migration is therefore repeated
/// or missed when a replica replays its log, gets a copy of another replica's data, or is restored from a backup.
pub(crate) struct Migrations {
    /// Encoded migration commands. The key is the version to which the command migrates the data.
    commands: BTreeMap<u32, Bytes>,
    /// Version in which `commands` are encoded, which is the version of the program.
    encoding: u32,
}

impl Migrations {
    pub(super) fn of<M: Messages>() -> Result<Self, String> {
        let mut commands = BTreeMap::new();
        for (version, command) in M::migrations() {
            let bytes = round_trip::encode_command::<M>(M::VERSION, &command)
                .map_err(|error| format!("its migration to version {version} cannot be encoded: {error}"))?;
            if !(2..=M::VERSION).contains(&version) || commands.insert(version, bytes.into()).is_some() {
                return Err(format!(
                    "`migrations` names version {version}; name each version at most once, from 2 up to `VERSION`"
                ));
            }
        }
        Ok(Self {
            commands,
            encoding: M::VERSION,
        })
    }

    /// Returns the version of the newest migration that is not newer than `version`; 0 if there is none.
    pub(crate) fn last_up_to(&self, version: u32) -> u32 {
        let last = self.commands.range(..=version).next_back();
        last.map_or(0, |(version, _)| *version)
    }

    /// Returns the commands for the program to apply: the `logged` commands, with each due migration inserted at its
    /// position. Migrations up to the version `migrated` are left out. Raises `migrated` to the version of the last
    /// inserted migration.
    pub(crate) fn insert_into(&self, logged: Vec<Command>, migrated: &mut u32) -> Vec<Command> {
        let mut all = Vec::with_capacity(logged.len());
        for command in logged {
            if command.kind == Kind::SkippedVersion {
                *migrated = self.last_up_to(command.version).max(*migrated);
                continue;
            }
            let due = match is_planted("state-migration-at-deployment") {
                true => self.encoding,
                false => command.version,
            };
            for (version, bytes) in self.commands.range(..=due) {
                if version <= migrated && !is_planted("state-migration-repeats") {
                    continue;
                }
                *migrated = *version;
                let mut context = command.context.clone();
                context.stamp.caller = None;
                all.push(Command {
                    context,
                    version: self.encoding,
                    bytes: bytes.clone(),
                    kind: Kind::Migration,
                });
            }
            if command.kind != Kind::NewVersion {
                all.push(command);
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Context;

    #[test]
    fn a_migration_precedes_the_first_command_of_its_version_once() {
        let migrations = Migrations {
            commands: [(2, "M".into()), (3, "N".into()), (5, "O".into())].into(),
            encoding: 5,
        };
        let logged = [
            (1, "a", Kind::Plain),
            (2, "b", Kind::Plain),
            (1, "c", Kind::Plain),
            (2, "-", Kind::NewVersion),
            (5, "-", Kind::NewVersion),
            (5, "d", Kind::Keyed),
        ];
        let logged = logged.map(|(version, bytes, kind)| Command {
            context: Context::default(),
            version,
            bytes: bytes.into(),
            kind,
        });
        for (mut migrated, expected) in [(0, "aMbcNOd"), (3, "abcOd"), (5, "abcd")] {
            let all = migrations.insert_into(logged.to_vec(), &mut migrated);
            let letters = String::from_iter(all.iter().map(|command| char::from(command.bytes[0])));
            assert_eq!((&*letters, migrated), (expected, 5));
        }
        let skipped = Command {
            kind: Kind::SkippedVersion,
            ..logged[3].clone()
        };
        assert_eq!(
            migrations
                .insert_into(vec![skipped, logged[1].clone()], &mut 0)
                .len(),
            1
        );
        assert_eq!([1, 4].map(|version| migrations.last_up_to(version)), [0, 3]);
    }
}
