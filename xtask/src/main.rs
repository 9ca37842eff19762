//! `cargo xtask`: builds the one package that has the command, and runs it.
//!
//! This program has no dependencies, so a command waits only for the code that it needs.

use std::{
    env,
    process::{Command, ExitCode},
};

/// Program of all commands that [`PROGRAMS`] lacks. It also reports an unknown command.
const CHECKS: &str = "xtask-checks";

/// The other programs, with their commands.
const PROGRAMS: [(&str, &str); 3] = [
    (
        "xtask-scenarios",
        "cluster-test census sim backups kubernetes systemd tutorial first-year python-example openapi browser generated-clients tooz",
    ),
    ("xtask-bench", "bench"),
    ("xtask-fuzz", "fuzz"),
];

fn main() -> ExitCode {
    let arguments = Vec::from_iter(env::args_os().skip(1));
    let mut words = arguments.iter().filter_map(|argument| argument.to_str());
    let name = words.find(|word| *word != "help" && !word.starts_with('-'));
    let mut cargo = Command::new("cargo");
    // No package is selected, so the features are those of the whole workspace, and the builds of the tests are reused.
    cargo.args(["run", "--quiet", "--bin", name.map_or(CHECKS, program_of)]);
    cargo.args(own_profile().iter().flat_map(|profile| ["--profile", profile]));
    cargo.arg("--").args(&arguments);
    if name.is_none() {
        let commands = PROGRAMS.map(|(_, commands)| commands).join(" ");
        eprintln!("Commands that run nodes, measure or fuzz, each with --help:\n  {commands}\n");
    }
    run(cargo)
}

fn program_of(name: &str) -> &'static str {
    let found = PROGRAMS
        .iter()
        .find(|(_, commands)| commands.split(' ').any(|command| command == name));
    found.map_or(CHECKS, |(program, _)| program)
}

/// Profile in which this program was built, unless it is the default.
fn own_profile() -> Option<String> {
    let program = env::current_exe().ok()?;
    let folder = program.parent()?.file_name()?.to_str()?;
    (folder != "debug").then(|| folder.to_owned())
}

/// Replaces this process where that is possible, so that signals reach the command.
fn run(mut cargo: Command) -> ExitCode {
    #[cfg(unix)]
    let error = std::os::unix::process::CommandExt::exec(&mut cargo);
    #[cfg(not(unix))]
    let error = match cargo.status() {
        Ok(status) => return ExitCode::from(u8::from(!status.success())),
        Err(error) => error,
    };
    eprintln!("error: cannot run cargo: {error}; is it in PATH?");
    ExitCode::FAILURE
}
