//! [`pin`]: a test that fails if the encoding of a state changes while its version number stays the same.

mod describe;
mod sample;
mod shape;

use std::{collections::BTreeSet, fmt, fs, io, path::Path};

use self::describe::describe;
pub(crate) use self::{describe::parts, shape::Shapes};
use crate::state::{Messages, State};

/// Message types that must stay compatible across all versions of a state. They may change only by gaining an enum
/// variant.
const UNVERSIONED: [&str; 3] = ["Answer", "Query", "Reply"];

/// Error of `pin`: the types of a state differ from their pinned descriptions, or the descriptions cannot be read or
/// written.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PinError(String);

/// Prints the same text as `Display`, because a failed test prints its error with `Debug`.
impl fmt::Debug for PinError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Compares the types of `S` with their descriptions in `dir`, which has one file for each version. If the current
/// version has no file yet, writes that file. Call this function in a test, and commit the directory.
///
/// The types of the state and of its commands may change only if you raise [`State::VERSION`]. Answers, queries and
/// replies may only gain variants at the end of an enum, since nodes and clients of two releases exchange them.
///
/// If a type validates its content while it is decoded, the types that follow it in a tuple or a map may be impossible
/// to describe. The file says `unknown` for those types.
///
/// # Errors
/// The lines that differ, and the remedy.
pub fn pin<S: State>(dir: impl AsRef<Path>) -> Result<(), PinError> {
    let lines = [messages::<S>(), describe::<S>("State")].concat();
    compare(dir.as_ref(), <S as State>::VERSION, &lines)
}

/// Like [`pin`], but checks only the messages. Use it for a [`DiskState`](crate::DiskState), whose stored data has no
/// serde type.
///
/// # Errors
/// Like [`pin`].
pub fn pin_messages<M: Messages>(dir: impl AsRef<Path>) -> Result<(), PinError> {
    compare(dir.as_ref(), M::VERSION, &messages::<M>())
}

fn messages<M: Messages>() -> Vec<String> {
    let [answer, query, reply] = UNVERSIONED;
    // Record `USES_CONTEXT` and the migrations along with the types. Both affect the data that results from applying
    // the log, so changing either one requires a new version.
    let context = M::USES_CONTEXT.then(|| "Context: used".to_owned());
    let migrations = M::migrations().into_iter();
    let migrations = migrations.map(|(version, _)| format!("Migration: to version {version}"));
    [
        context.into_iter().chain(migrations).collect(),
        describe::<M::Command>("Command"),
        describe::<M::Answer>(answer),
        describe::<M::Query>(query),
        describe::<M::Reply>(reply),
    ]
    .concat()
}

fn compare(dir: &Path, version: u32, lines: &[String]) -> Result<(), PinError> {
    let failed = |error: io::Error| PinError(format!("{}: {error}", dir.display()));
    let now: BTreeSet<&str> = lines.iter().map(String::as_str).collect();
    let is_unversioned = |line: &&&str| UNVERSIONED.iter().any(|name| line.starts_with(name));
    fs::create_dir_all(dir).map_err(failed)?;
    for entry in fs::read_dir(dir).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        let name = path
            .file_name()
            .and_then(|name| name.to_str())
            .unwrap_or_default();
        let Some(Ok(pinned)) = name
            .strip_prefix('v')
            .and_then(|rest| rest.strip_suffix(".txt"))
            .map(str::parse::<u32>)
        else {
            continue;
        };
        let text = fs::read_to_string(&path).map_err(failed)?;
        let before: BTreeSet<&str> = text
            .trim_start_matches('\u{feff}')
            .lines()
            .map(str::trim_end)
            .filter(|line| !line.is_empty())
            .collect();
        let gone = Vec::from_iter(before.difference(&now));
        let new = Vec::from_iter(now.difference(&before));
        let remedy = if pinned > version {
            format!("`VERSION` is {version}, and must not fall")
        } else if gone.iter().any(is_unversioned) {
            "answers, queries and replies may only get variants at the end of an enum; add a new one instead"
                .to_owned()
        } else if pinned == version && !gone.iter().chain(&new).all(is_unversioned) {
            format!(
                "raise `VERSION` to {}, and decode changed types in `upgrade_command` and `upgrade`",
                version.saturating_add(1)
            )
        } else {
            continue;
        };
        let changes = gone
            .iter()
            .map(|line| format!("- {line}\n"))
            .chain(new.iter().map(|line| format!("+ {line}\n")));
        return Err(PinError(format!(
            "the types differ from {}:\n{}{remedy}. If only names have changed, or that version was never deployed, delete the file",
            path.display(),
            String::from_iter(changes)
        )));
    }
    let path = dir.join(format!("v{version}.txt"));
    let text = lines.join("\n") + "\n";
    let is_pinned = fs::read_to_string(&path).is_ok_and(|old| old.lines().count() >= lines.len());
    if is_pinned {
        Ok(())
    } else {
        fs::write(path, text).map_err(failed)
    }
}

#[cfg(test)]
mod tests {
    use std::marker::PhantomData;

    use serde::{Deserialize, Serialize, de::DeserializeOwned};

    use super::*;

    struct Program<C, Q, const VERSION: u32>(PhantomData<(C, Q)>);

    impl<C, Q, const VERSION: u32> Messages for Program<C, Q, VERSION>
    where
        C: Serialize + DeserializeOwned + 'static,
        Q: Serialize + DeserializeOwned + 'static,
    {
        type Command = C;
        type Answer = ();
        type Query = Q;
        type Reply = u64;
        const VERSION: u32 = VERSION;
    }

    #[derive(Serialize, Deserialize)]
    enum First {
        Pay { cents: u64 },
    }

    #[derive(Serialize, Deserialize)]
    enum WithField {
        Pay { cents: u64, fee: u64 },
    }

    #[derive(Serialize, Deserialize)]
    enum WithVariant {
        Pay { cents: u64 },
        Close,
    }

    #[test]
    fn commands_change_only_with_the_version_and_queries_only_grow() {
        let dir = tempfile::tempdir().unwrap();
        let refused = |result: Result<(), PinError>, part: &str| {
            let message = result.unwrap_err().to_string();
            assert!(message.contains(part), "{message}");
        };
        pin_messages::<Program<First, First, 1>>(&dir).unwrap();
        pin_messages::<Program<First, First, 1>>(&dir).unwrap();
        refused(
            pin_messages::<Program<WithField, First, 1>>(&dir),
            "+ Command/0 Pay/1 fee: u64\n+ Command/0 Pay: struct of 2\nraise `VERSION` to 2",
        );
        refused(
            pin_messages::<Program<WithVariant, First, 1>>(&dir),
            "raise `VERSION` to 2",
        );
        refused(
            pin_messages::<Program<First, WithField, 2>>(&dir),
            "may only get variants",
        );
        pin_messages::<Program<First, WithVariant, 1>>(&dir).unwrap();
        refused(pin_messages::<Program<First, First, 1>>(&dir), "- Query/1 Close");
        pin_messages::<Program<WithField, WithVariant, 2>>(&dir).unwrap();
        refused(
            pin_messages::<Program<First, WithVariant, 1>>(&dir),
            "must not fall",
        );
    }
}
