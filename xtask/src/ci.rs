//! `cargo xtask ci`: all checks that a change must pass. None of them modifies files.

use std::{
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};

/// Check with its name and its command.
struct Step {
    name: &'static str,
    command: &'static [&'static str],
    /// Additional environment variables.
    env: &'static [(&'static str, &'static str)],
}

const fn cargo(name: &'static str, command: &'static [&'static str]) -> Step {
    Step {
        name,
        command,
        env: &[],
    }
}

/// Command for the checker in `xtask/porcupine`, which is a workspace of its own.
macro_rules! porcupine {
    ($command:literal $(, $argument:literal)*) => {
        cargo(
            concat!("porcupine: ", $command),
            &[$command, "--manifest-path", "xtask/porcupine/Cargo.toml", $($argument),*],
        )
    };
}

/// Run of the nemesis on hosts.
macro_rules! nemesis {
    ($name:literal $(, $argument:literal)*) => {
        cargo($name, &["xtask", "cluster-test", "--require-hosts", "nemesis", $($argument),*])
    };
}

/// Checks of every change. They take half an hour to an hour on two cores with nothing built. The checks that find
/// most faults per minute come first. All commands of the README are included word for word.
const STEPS: &[Step] = &[
    cargo("format", &["fmt", "--all", "--check"]),
    cargo("tidy", &["xtask", "tidy"]),
    cargo("test", &["test", "--workspace"]),
    cargo("demo", &["run", "--", "demo"]),
    cargo("example: embed", &["run", "--example", "embed"]),
    cargo("example: embed, again", &["run", "--example", "embed"]),
    cargo("example: counter", &["run", "--example", "counter"]),
    cargo("example: broker", &["run", "--example", "broker"]),
    cargo("example: python", &["xtask", "python-example"]),
    cargo("python", &["xtask", "python", "--require"]),
    cargo("cluster-test", &["xtask", "cluster-test", "--require-hosts"]),
    porcupine!("fmt", "--check"),
    porcupine!("test", "--target-dir", "target/porcupine"),
    porcupine!(
        "clippy",
        "--target-dir",
        "target/porcupine",
        "--",
        "--deny",
        "warnings"
    ),
    nemesis!("nemesis", "--nodes", "5", "--seed", "1"),
    cargo(
        "simulation",
        &["xtask", "sim", "--seeds", "0..4", "--seconds", "20"],
    ),
    cargo(
        "simulation: sick nodes",
        &[
            "xtask",
            "sim",
            "--seeds",
            "0..4",
            "--seconds",
            "20",
            "--scenario",
            "sick",
        ],
    ),
    cargo(
        "simulation: consensus",
        &[
            "xtask",
            "sim",
            "--seeds",
            "0..4",
            "--seconds",
            "20",
            "--scenario",
            "raft",
        ],
    ),
    cargo(
        "clippy",
        &[
            "clippy",
            "--workspace",
            "--all-targets",
            "--features=kafka",
            "--",
            "--deny",
            "warnings",
        ],
    ),
    Step {
        name: "docs",
        command: &["doc", "--workspace", "--no-deps"],
        env: &[("RUSTDOCFLAGS", "--deny warnings")],
    },
    cargo(
        "no_std: swim",
        &["check", "-p", "rivven-swim", "--no-default-features"],
    ),
    cargo(
        "no_std: hashring",
        &["check", "-p", "rivven-hashring", "--no-default-features"],
    ),
    cargo(
        "raft without signatures",
        &["check", "-p", "rivven-raft", "--no-default-features"],
    ),
    cargo("swim without TLS", &["check", "-p", "rivven-swim"]),
    cargo("cross", &["xtask", "cross"]),
    cargo("manifests", &["xtask", "manifests", "--require"]),
    cargo("kubernetes", &["xtask", "kubernetes", "--require"]),
    cargo("systemd", &["xtask", "systemd", "--require"]),
    cargo(
        "package",
        &[
            "package",
            "--workspace",
            "--no-verify",
            "--allow-dirty",
            "--quiet",
        ],
    ),
];

/// Environment of the steps that share the optimised build with assertions, the profile `sweep`.
const SWEEPS: &[(&str, &str)] = &[("RIVVEN_SWEEPS", "1")];

/// Short run of a benchmark, which shows that it works.
macro_rules! bench {
    ($name:literal) => {
        Step {
            name: concat!("bench: ", $name),
            command: &[
                "run",
                "--quiet",
                "--profile",
                "sweep",
                "--bin",
                "xtask",
                "--",
                "bench",
                $name,
                "--quick",
            ],
            env: SWEEPS,
        }
    };
}

/// Additional checks of `--long`: sweeps over many seeds, upgrades, benchmarks, and other builds.
const LONG: &[Step] = &[
    Step {
        name: "sweeps",
        command: &[
            "test",
            "--workspace",
            "--profile",
            "sweep",
            "--",
            "--include-ignored",
        ],
        env: SWEEPS,
    },
    cargo(
        "simulation: 300",
        &["xtask", "sim", "--release", "--seeds", "0..300"],
    ),
    cargo(
        "simulation: kills",
        &[
            "xtask",
            "sim",
            "--release",
            "--seeds",
            "0..200",
            "--scenario",
            "kills",
        ],
    ),
    cargo(
        "simulation: stuck replicas",
        &[
            "xtask",
            "sim",
            "--release",
            "--seeds",
            "0..30",
            "--scenario",
            "stuck-replicas",
        ],
    ),
    cargo(
        "simulation: mistakes of an operator",
        &[
            "xtask",
            "sim",
            "--release",
            "--seeds",
            "0..34",
            "--seconds",
            "30",
            "--scenario",
            "operator",
        ],
    ),
    cargo(
        "simulation: sick nodes, 200",
        &[
            "xtask",
            "sim",
            "--release",
            "--seeds",
            "0..200",
            "--scenario",
            "sick",
        ],
    ),
    cargo(
        "simulation: sick nodes of five",
        &[
            "xtask",
            "sim",
            "--release",
            "--seeds",
            "0..50",
            "--nodes",
            "5",
            "--scenario",
            "sick",
        ],
    ),
    cargo(
        "simulation: sick at once",
        &[
            "xtask",
            "sim",
            "--release",
            "--seeds",
            "0..100",
            "--scenario",
            "sick-at-once",
        ],
    ),
    cargo(
        "simulation: consensus, 300",
        &[
            "xtask",
            "sim",
            "--release",
            "--seeds",
            "0..300",
            "--scenario",
            "raft",
        ],
    ),
    cargo("simulation: defects", &["xtask", "sim", "--defects"]),
    cargo(
        "simulation: scripts",
        &[
            "xtask",
            "sim",
            "--release",
            "--seeds",
            "0..4",
            "--scenario",
            "all",
        ],
    ),
    cargo(
        "upgrades",
        &[
            "xtask",
            "cluster-test",
            "--require-hosts",
            "upgrade",
            "upgrade-from-wire1",
            "upgrade-from-wire0",
        ],
    ),
    nemesis!(
        "nemesis: three nodes",
        "--nodes",
        "3",
        "--duration",
        "900",
        "--release"
    ),
    nemesis!(
        "nemesis: five nodes",
        "--nodes",
        "5",
        "--duration",
        "900",
        "--release"
    ),
    cargo(
        "beside etcd",
        &["xtask", "cluster-test", "--require-hosts", "beside-etcd"],
    ),
    cargo(
        "kafka clients",
        &["xtask", "cluster-test", "--require-hosts", "kafka-clients"],
    ),
    bench!("rpc"),
    bench!("raft"),
    bench!("ring"),
    bench!("plan"),
    bench!("group"),
    bench!("store"),
    bench!("log"),
    bench!("swim"),
    bench!("scale"),
    cargo("openapi", &["xtask", "openapi", "--require"]),
    cargo("fuzz", &["xtask", "fuzz", "--seconds", "10"]),
    cargo("providers", &["xtask", "providers", "--require"]),
    cargo("install", &["xtask", "install"]),
    cargo("arm", &["xtask", "arm"]),
];

/// Commands of `cargo xtask fix`.
const REWRITES: &[Step] = &[
    cargo(
        "clippy",
        &[
            "clippy",
            "--workspace",
            "--all-targets",
            "--features=kafka",
            "--fix",
            "--allow-dirty",
            "--allow-staged",
        ],
    ),
    cargo("format", &["fmt", "--all"]),
];

/// Extent of the checks.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    /// Also run long checks: sweeps over many seeds, upgrades, benchmarks, other builds. Takes more than an hour.
    #[arg(long)]
    long: bool,
    /// Start with this step, and skip earlier ones.
    #[arg(long, value_name = "STEP")]
    from: Option<String>,
}

/// Runs every check in the workspace at `root`, and stops at the first failure.
pub(crate) fn check(root: &Path, args: &Args) -> Result<()> {
    let long = if args.long { LONG } else { &[] };
    let steps: Vec<&Step> = STEPS.iter().chain(long).collect();
    let first = match &args.from {
        None => 0,
        Some(from) => {
            let names: Vec<&str> = steps.iter().map(|step| step.name).collect();
            let first = names.iter().position(|name| name == from);
            first.with_context(|| format!("no step `{from}`; they are: {}", names.join(", ")))?
        }
    };
    run(root, steps.into_iter().skip(first))
}

/// Runs all automatic rewrites.
pub(crate) fn fix(root: &Path) -> Result<()> {
    run(root, REWRITES)
}

#[expect(
    clippy::disallowed_methods,
    reason = "how long a build takes is wall-clock time"
)]
fn run<'a>(root: &Path, steps: impl IntoIterator<Item = &'a Step>) -> Result<()> {
    let mut times: Vec<(&str, Duration)> = Vec::new();
    for step in steps {
        println!("==> {}: cargo {}", step.name, step.command.join(" "));
        let start = Instant::now();
        let status = Command::new("cargo")
            .args(step.command)
            .envs(step.env.iter().copied())
            .current_dir(root)
            .status()?;
        times.push((step.name, start.elapsed()));
        if !status.success() {
            bail!(
                "{} failed; run `cargo {}` to see it alone, and begin here again with `--from '{}'`",
                step.name,
                step.command.join(" "),
                step.name
            );
        }
    }
    println!("==> all checks passed");
    for (name, time) in times {
        println!("    {name:<18}{:>7.1} s", time.as_secs_f64());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_of_the_readme_is_a_step() {
        let readme = include_str!("../../README.md");
        let blocks = readme
            .split("```sh\n")
            .skip(1)
            .filter_map(|rest| rest.split_once("```"));
        let commands: Vec<_> = blocks.flat_map(|(block, _)| block.lines()).collect();
        assert!(!commands.is_empty());
        for command in commands {
            let known = STEPS
                .iter()
                .any(|step| format!("cargo {}", step.command.join(" ")) == command);
            assert!(
                known,
                "`{command}` is shown to users and not run by `cargo xtask ci`"
            );
        }
    }
}
