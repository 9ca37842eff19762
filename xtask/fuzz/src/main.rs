//! Program of `cargo xtask fuzz`.

#![expect(clippy::print_stdout, reason = "a command-line tool talks to its user")]

mod fuzz;

use std::process::ExitCode;

use clap::Parser;

/// Fuzz this workspace.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask", max_term_width = 100)]
enum Command {
    /// Fuzz the code that reads untrusted data, with coverage guidance. Needs a C++ compiler.
    Fuzz(fuzz::Args),
}

fn main() -> ExitCode {
    let Command::Fuzz(args) = Command::parse();
    xtask_support::exit_code(fuzz::main(xtask_support::root(), &args))
}
