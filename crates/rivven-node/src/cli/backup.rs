//! `rivven-node backup`: saves, lists, verifies and restores the data of a cluster.
//!
//! A directory has the same files as one of scheduled backups. A file or a pipe has one backup, of keys or of records.

mod choice;
pub(crate) mod directory;
mod history;
pub(crate) mod input;
mod inspect;
pub(crate) mod keys;
mod partial;
pub(crate) mod proof;
pub(crate) mod records;
mod report;
mod restore;
mod save;
mod target;

use std::path::PathBuf;

use clap::{Subcommand, error::ContextKind};
use rivven_types::codes;

use super::{args::origin::OriginArgs, failure::Failure, output::Output};

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    Save(Box<save::args::SaveArgs>),
    /// Show the versions that a directory has of the keys and of each topic, or the contents of one file. Needs no node.
    List {
        /// Directory of backups, file with one backup, or - for standard input.
        path: PathBuf,
    },
    /// Read all backups in a directory, or one file, and verify their checksums. Needs no node.
    Verify {
        /// Directory of backups, file with one backup, or - for standard input.
        path: PathBuf,
        /// Id of the cluster whose backups are verified, or its beginning. Default: all.
        #[arg(long, value_name = "ID")]
        cluster: Option<String>,
        #[command(flatten)]
        origin: OriginArgs,
    },
    Restore(Box<restore::RestoreArgs>),
}

pub(crate) fn run(command: BackupCommand, out: &mut Output) -> Result<(), Failure> {
    match command {
        BackupCommand::Save(args) => save::run(&args, out),
        BackupCommand::List { path } => inspect::list(&path, out),
        BackupCommand::Verify {
            path,
            cluster,
            origin,
        } => inspect::verify(&path, cluster.as_deref(), &origin, out),
        BackupCommand::Restore(args) => restore::run(*args, out),
    }
}

/// Failure that points to `backup`, if the unknown command is one that people try for backups. The parser would suggest
/// `recover` for `records`.
pub(crate) fn hint_for(error: &clap::Error) -> Option<Failure> {
    let word = error.get(ContextKind::InvalidSubcommand)?.to_string();
    let save = match word.as_str() {
        "snapshot" => "FILE --only keys",
        "records" => "DIR --only records",
        _ => return None,
    };
    let remedy = format!(
        "use `rivven-node backup save {save}`, and `backup list`, `verify` or `restore` for its files"
    );
    Some(Failure::new(codes::WRONG_USAGE, format!("there is no command `{word}`")).with_remedy(remedy))
}
