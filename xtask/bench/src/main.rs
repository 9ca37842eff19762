//! Program of `cargo xtask bench`.

#![cfg_attr(
    unix,
    expect(clippy::print_stdout, reason = "a command-line tool talks to its user")
)]

#[cfg(unix)]
mod bench;
#[cfg(unix)]
mod command;

use std::process::ExitCode;

fn main() -> ExitCode {
    #[cfg(unix)]
    let result = command::run(xtask_support::root());
    #[cfg(not(unix))]
    let result = Err(xtask_support::needs_unix());
    xtask_support::exit_code(result)
}
