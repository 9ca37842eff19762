//! Program of the commands of `cargo xtask` that check and package this workspace.

#![expect(clippy::print_stdout, reason = "a command-line tool talks to its user")]
#![cfg_attr(
    not(unix),
    allow(dead_code, reason = "some helpers serve only the commands that need Unix")
)]

mod ci;
mod cross;
mod dist;
mod files;
mod install;
mod licences;
mod manifests;
mod providers;
mod publishing;
mod site;
mod tidy;
#[cfg(unix)]
mod unix;
#[cfg(unix)]
mod workflows;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use xtask_support::python;

/// Check and package this workspace.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask", max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run all checks that a change must pass. Modifies no files.
    Ci(ci::Args),
    /// Apply all automatic fixes: lints, formatting and `fix-packages`.
    Fix,
    /// Copy the licence text into each package, and point the links of its README at the repository.
    FixPackages,
    /// Check the conventions of this repository: layers, file lengths, links, packages.
    Tidy,
    /// Build the manual as a site with search, into target/site/html, and check its links. Needs micromamba.
    Site,
    /// Check that no dependency needs a C compiler on any supported target, and compile for those that the toolchain
    /// has.
    Cross,
    /// Check the licences and the sources of all dependencies with cargo-deny. Needs micromamba.
    Licences,
    /// Build static programs for Linux, with checksums and a software bill of materials.
    Dist(dist::Args),
    /// Install rivven-node from packages and from git without a C compiler, and build a program that uses the
    /// library.
    Install,
    /// Check the Kubernetes manifests against the schemas of Kubernetes. Skipped without Python.
    Manifests(python::Args),
    /// Check the Python files with ruff and mypy. Skipped without Python.
    Python(python::Args),
    /// Test the cryptography providers that need a C compiler against the default one. Skipped without a compiler.
    Providers(providers::Args),
    #[cfg(unix)]
    #[command(flatten)]
    Unix(unix::Command),
    #[cfg(not(unix))]
    #[command(external_subcommand)]
    Unix(Vec<String>),
}

fn main() -> ExitCode {
    let root = xtask_support::root();
    let result = match Cli::parse().command {
        Command::Ci(args) => ci::check(root, &args).map(|()| true),
        Command::Fix => ci::fix(root).map(|()| true),
        Command::FixPackages => publishing::fix(root).map(|()| true),
        Command::Tidy => tidy::report(root),
        Command::Site => site::main(root).map(|()| true),
        Command::Cross => cross::main(root).map(|()| true),
        Command::Licences => licences::main(root).map(|()| true),
        Command::Dist(args) => dist::main(root, &args).map(|()| true),
        Command::Install => install::main(root).map(|()| true),
        Command::Manifests(args) => manifests::main(root, args).map(|()| true),
        Command::Python(args) => python::check(root, args).map(|()| true),
        Command::Providers(args) => providers::main(root, args).map(|()| true),
        #[cfg(unix)]
        Command::Unix(command) => unix::main(root, command).map(|()| true),
        #[cfg(not(unix))]
        Command::Unix(_) => Err(xtask_support::needs_unix()),
    };
    xtask_support::exit_code(result)
}
