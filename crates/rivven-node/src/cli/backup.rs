//! `rivven-node backup`: saves, lists, verifies and restores all data of a cluster, in one directory.
//!
//! The directory has the files of scheduled backups: those of `snapshot save`, and a directory of `records save`.

mod choice;
pub(crate) mod directory;
mod estimate;
mod history;
mod inspect;
pub(crate) mod keys;
pub(crate) mod proof;
mod restore;
mod save;

use std::path::PathBuf;

use clap::Subcommand;

use super::{args::origin::OriginArgs, failure::Failure, output::Output};

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    Save(save::SaveArgs),
    /// Show the versions that a directory has of the keys and of each topic, and their age. Needs no node.
    List {
        /// Directory of `backup save` or of `backup.dir`.
        dir: PathBuf,
    },
    /// Read all backups in a directory, and verify their checksums. Needs no node.
    Verify {
        /// Directory of `backup save` or of `backup.dir`.
        dir: PathBuf,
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
        BackupCommand::List { dir } => inspect::list(&dir, out),
        BackupCommand::Verify { dir, cluster, origin } => {
            inspect::verify(&dir, cluster.as_deref(), &origin, out)
        }
        BackupCommand::Restore(args) => restore::run(*args, out),
    }
}
