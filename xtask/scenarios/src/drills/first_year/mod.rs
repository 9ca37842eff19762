//! `cargo xtask first-year`: follows the operator's guide from the installation to a restore, while a client holds a lock.
//!
//! The stages are the functions of `stages.sh`, which take their commands from the pages.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use xtask_support::program::{self, packages};

use super::{
    machine::Machine,
    steps::timed,
    systemd::{HOSTS, SYSTEMD},
};

/// Script with the stages, relative to the workspace.
const STAGES: &str = "xtask/scenarios/src/drills/first_year/stages.sh";

/// Settings of the test.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    /// Path of the `rivven-node` program. Default: build it.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

/// Runs the test. It needs root.
pub(crate) fn main(root: &Path, args: &Args) -> Result<()> {
    ensure!(
        Path::new(SYSTEMD).exists(),
        "{SYSTEMD} is missing; install systemd"
    );
    let program = match &args.binary {
        Some(program) => std::path::absolute(program)?,
        None => program::build(root, "rivven-node", None)?,
    };
    let tools = program::target_directory(root)?.join("first-year");
    packages::unpack(&tools, &["rclone"], &packages::HAPROXY)?;

    let machine = Machine::start(HOSTS, &tools, &program)?;
    machine.run("ln -s \"$1\" workspace", &[root])?;
    let run = |command: &str| machine.run(&format!(". workspace/{STAGES}\n{command}"), &[]);
    for stage in run("echo $STAGES")?.split_whitespace() {
        if let Err(error) = timed(&stage.replace('_', " "), || run(stage)) {
            println!("{}", run("report").unwrap_or_else(|error| format!("{error:#}")));
            return Err(error);
        }
    }
    print!("{}", run("summary")?);
    Ok(())
}
