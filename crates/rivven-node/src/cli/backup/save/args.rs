//! [`SaveArgs`]: the options of `backup save`, and which of them fit together.

use std::{num::NonZeroUsize, path::PathBuf, time::Duration};

use clap::{Args, ValueEnum};
use rivven_types::codes;

use crate::cli::{
    args::{HttpArgs, duration},
    failure::Failure,
    kv::connection::ConnectArgs,
    paths::is_standard,
};

/// Place that the cluster notes for a backup to standard output.
pub(super) const STANDARD_OUTPUT: &str = "/dev/stdout";

/// Save the keys, states, services and records of a running cluster to a directory. Writes can continue meanwhile.
///
/// Only the records that the directory lacks are copied. If one part fails, all others are saved, and the command fails.
/// The files are signed, but not encrypted, and contain no TLS files. The command needs an operator certificate; for
/// --only keys, an admin token does too.
#[derive(Debug, Args)]
pub(crate) struct SaveArgs {
    /// Directory of the backups, whose parent must exist; a file for --only keys. With --only, - is standard output.
    pub(super) path: PathBuf,
    /// Save only the records of these topics.
    #[arg(value_name = "TOPIC")]
    pub(super) topics: Vec<String>,
    /// Save one part of the data.
    #[arg(long, value_enum, value_name = "PART")]
    only: Option<Part>,
    #[command(flatten)]
    pub(super) job: JobArgs,
    /// Estimate the room that these backups need, and save nothing.
    #[arg(long, conflicts_with_all = ["only", "topics"])]
    pub(super) plan: bool,
    #[command(flatten)]
    pub(super) keys: KeysArgs,
    #[command(flatten)]
    pub(super) connection: ConnectArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Part {
    /// Keys, states, services and settings, as one file.
    Keys,
    /// Topics with their records and the offsets of their groups.
    Records,
}

/// Options of a job that saves regularly.
#[derive(Debug, Args)]
pub(super) struct JobArgs {
    /// Number of backups to keep of the keys, and of each topic, state and service. Default: all.
    #[arg(long, value_name = "N", value_parser = versions)]
    pub(super) keep: Option<NonZeroUsize>,
    /// Interval of the job that runs this command, such as 1d. `status` then reports a backup that fails or is overdue.
    #[arg(long, value_name = "TIME", value_parser = interval)]
    pub(super) every: Option<Duration>,
}

fn versions(text: &str) -> Result<NonZeroUsize, String> {
    text.parse()
        .map_err(|_| "name a number from 1 on, or leave out --keep to keep all backups".to_owned())
}

fn interval(text: &str) -> Result<Duration, String> {
    let interval = duration(text)?;
    match (60..=366 * 86_400).contains(&interval.as_secs()) {
        true => Ok(interval),
        false => Err(format!("`{text}` is not within 1m and 366d")),
    }
}

/// Heading of the arguments in the help.
const HEADING: &str = "With --only keys";

#[derive(Debug, Args)]
pub(super) struct KeysArgs {
    /// Save the asked node's own copy of the data, which needs no quorum. The backup may lack acknowledged writes.
    #[arg(long, help_heading = HEADING)]
    pub(super) stale: bool,
    /// Leave out your program's replicated states, as when one cannot be saved.
    #[arg(long, help_heading = HEADING)]
    pub(super) without_states: bool,
    /// Replace an existing file.
    #[arg(long, help_heading = HEADING)]
    pub(super) force: bool,
    #[command(flatten)]
    pub(super) http: HttpArgs,
}

impl KeysArgs {
    /// Whether the user has given any of these options.
    const fn is_given(&self) -> bool {
        self.stale || self.without_states || self.force || self.http.is_given()
    }
}

impl SaveArgs {
    /// Part to save, or `None` for all data. Fails if an option does not fit it.
    pub(super) fn part(&self) -> Result<Option<Part>, Failure> {
        let wrong =
            |cause: &str, remedy: &str| Err(Failure::new(codes::WRONG_USAGE, cause).with_remedy(remedy));
        let has_topics = !self.topics.is_empty();
        let part = self.only.or_else(|| has_topics.then_some(Part::Records));
        let is_job = self.job.keep.is_some() || self.job.every.is_some();
        match part {
            Some(Part::Keys) if has_topics => wrong(
                "a backup of keys has no records",
                "leave out the topics, or --only keys",
            ),
            Some(Part::Keys) if is_job => wrong(
                "--only keys writes one file, and --keep and --every are for a directory",
                "leave out --only keys, and name a directory",
            ),
            Some(Part::Records) | None if self.keys.is_given() => wrong(
                "--stale, --without-states, --force, --admin and --admin-token are only for a backup of keys",
                "add --only keys, and name a file",
            ),
            Some(Part::Records) if is_standard(&self.path) && self.job.keep.is_some() => {
                wrong("a stream has one backup", "leave out --keep, or name a directory")
            }
            None if is_standard(&self.path) => wrong(
                "a backup of all data is a directory",
                "add --only keys or --only records to write that part to standard output",
            ),
            Some(Part::Keys | Part::Records) | None => Ok(part),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches as _};

    use super::*;

    fn part(words: &str) -> Result<Option<Part>, String> {
        let command = SaveArgs::augment_args(Command::new("save").no_binary_name(true));
        let matches = command.try_get_matches_from(words.split(' ')).unwrap();
        let args = SaveArgs::from_arg_matches(&matches).unwrap();
        args.part().map_err(|failure| failure.code().to_owned())
    }

    #[test]
    fn an_option_that_does_not_fit_the_saved_part_is_refused() {
        assert_eq!(part("dir --keep 7 --every 1d"), Ok(None));
        assert_eq!(part("file --only keys --stale --force"), Ok(Some(Part::Keys)));
        assert_eq!(part("- --only keys --admin 127.0.0.1:1"), Ok(Some(Part::Keys)));
        assert_eq!(part("dir --only records --keep 7"), Ok(Some(Part::Records)));
        assert_eq!(part("- orders --every 1d"), Ok(Some(Part::Records)));
        for words in [
            "-",
            "- orders --keep 7",
            "dir --stale",
            "dir --admin 127.0.0.1:1",
            "dir orders --force",
            "file orders --only keys",
            "file --only keys --keep 7",
            "file --only keys --every 1d",
        ] {
            assert_eq!(part(words), Err("wrong-usage".to_owned()), "{words}");
        }
    }
}
