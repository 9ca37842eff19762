//! Program of the commands of `cargo xtask` that run nodes.

use std::process::ExitCode;

fn main() -> ExitCode {
    #[cfg(unix)]
    if let Some(release) = xtask_scenarios::cluster_test::entity_program::Release::of_process() {
        return release.main();
    }
    let result = cfg_select! {
        unix => xtask_scenarios::run(xtask_support::root()),
        _ => Err(xtask_support::needs_unix()),
    };
    xtask_support::exit_code(result)
}
