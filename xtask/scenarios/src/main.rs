//! Program of the commands of `cargo xtask` that run nodes.

use std::process::ExitCode;

fn main() -> ExitCode {
    let result = cfg_select! {
        unix => xtask_scenarios::run(xtask_support::root()),
        _ => Err(xtask_support::needs_unix()),
    };
    xtask_support::exit_code(result)
}
