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
    let result = cfg_select! {
        unix => command::run(xtask_support::root()),
        _ => Err(xtask_support::needs_unix()),
    };
    xtask_support::exit_code(result)
}
