//! Commands that need Unix, for its signals, process groups or shell. Windows compiles none of their modules.

use std::path::Path;

use anyhow::Result;
use clap::Subcommand;

use crate::{cross, workflows};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Build for 64-bit Arm, and run the tests of the cryptography and a cluster with x86-64 nodes under QEMU. Needs
    /// Debian and micromamba.
    Arm,
    /// Check that both commands of the README compile for macOS and Windows, without linking. Needs micromamba.
    MacosWindows,
    /// Link rivven-node and the example `hello` for Windows, and start rivven-node under Wine. Needs Debian and
    /// micromamba.
    Wine {
        /// Also run `hello` twice on the same data. May fail on a busy machine.
        #[arg(long)]
        hello: bool,
    },
    /// Check the workflows for GitHub Actions with actionlint. Needs micromamba.
    Workflows,
}

/// Runs `command`.
pub(crate) fn main(root: &Path, command: Command) -> Result<()> {
    match command {
        Command::Arm => cross::arm::main(root),
        Command::MacosWindows => cross::macos_windows::main(root),
        Command::Wine { hello } => cross::macos_windows::wine::main(root, hello),
        Command::Workflows => workflows::main(root),
    }
}
