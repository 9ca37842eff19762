//! Program of the commands of `cargo xtask` that run nodes.

use std::process::ExitCode;

fn main() -> ExitCode {
    #[cfg(unix)]
    let result = xtask_scenarios::run(xtask_support::root());
    #[cfg(not(unix))]
    let result = Err(xtask_support::needs_unix());
    xtask_support::exit_code(result)
}
