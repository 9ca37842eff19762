//! Tests of a program that is built on `rivven_node::main`, as real processes.
//!
//! This executable is also that program, if its file has the program's name. So it has no harness of tests, and runs
//! its checks one after the other.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests fail by panicking")]

#[cfg(target_os = "linux")]
mod checks;
mod shop;

use std::{env, process::ExitCode};

fn main() -> ExitCode {
    let executable = env::current_exe().unwrap();
    if executable.ends_with("shop") || executable.ends_with("rivven-node") {
        return rivven_node::main(shop::setup);
    }
    #[cfg(target_os = "linux")]
    checks::run_all();
    ExitCode::SUCCESS
}
