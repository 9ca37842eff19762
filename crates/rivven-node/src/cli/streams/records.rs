//! `rivven-node records`: saves, lists, verifies and restores backups of topics.

pub(crate) mod common;
mod inspect;
mod lacks;
mod obstacles;
pub(crate) mod restore;
pub(crate) mod save;
mod target;

use std::path::PathBuf;

use clap::Subcommand;

use crate::cli::{args::origin::OriginArgs, failure::Failure, output::Output};

#[derive(Debug, Subcommand)]
pub(crate) enum RecordsCommand {
    Save(save::SaveArgs),
    /// List the backups in a directory, with their topics. Needs no node.
    List {
        /// Directory or file that `records save` has written, or - for standard input.
        path: PathBuf,
    },
    /// Read all backups in a directory or a stream, and verify their checksums. Needs no node.
    Verify {
        /// Directory or file that `records save` has written, or - for standard input.
        path: PathBuf,
        #[command(flatten)]
        origin: OriginArgs,
    },
    Restore(restore::RestoreArgs),
}

pub(crate) fn run(command: RecordsCommand, out: &mut Output) -> Result<(), Failure> {
    match command {
        RecordsCommand::Save(args) => save::run(&args, out),
        RecordsCommand::List { path } => inspect::list(&path, out),
        RecordsCommand::Verify { path, origin } => inspect::verify(&path, &origin, out),
        RecordsCommand::Restore(args) => restore::run(&args, restore::Caller::Records, out),
    }
}
