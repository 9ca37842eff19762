//! `cargo xtask tutorial`: runs the programs and commands of `docs/tutorial.md`, with three hosts.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, bail, ensure};
use cargo_metadata::Message;
use xtask_support::program;

use super::{
    machine::Machine,
    steps::{
        self,
        Step::{self, Page, PageTwice, Script},
    },
    systemd::{BOOTED, HOSTS, SYSTEMD},
};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Provides the clone and `cargo.sh`. Arguments: workspace, cargo, and the compiled libraries.
const PREPARE: &str = r#"
ln -s "$1" rivven-cluster
cp "$1/xtask/scenarios/src/drills/tutorial/cargo.sh" bin/cargo
chmod +x bin/cargo
ln -s "$(dirname "$2")" bin/real
shift 2
printf '%s\n' "$@" >bin/libraries
touch shell"#;
/// Carries directory and exported variables from step to step, since the reader uses a single shell.
const PRELUDE: &str = r#"
shell=$PWD/shell
. "$shell"
cd "$PWD"
trap 'export -p >"$shell"' EXIT"#;
/// Checks that two hosts have counted, no tick twice, and with a higher token at each change of the host.
const COUNTED_ONCE: &str = r#"
for id in 1 2 3; do ssh node$id cat ticker/log; done | grep '^tick ' | sort -n -k 2 | awk '
    { print }
    $2 == tick || $7 < token || ($4 != host && $7 == token) { wrong = 1 }
    { runs += $4 != host; tick = $2; host = $4; token = $7 }
    END { exit wrong || runs < 2 }'"#;
const STEPS: &[Step] = &[
    Script("boot", BOOTED),
    Page("create the project", &[]),
    Page("write the first program", &[]),
    Page("a key", &["node 3 reads Some(2)"]),
    Page("write the job", &[]),
    Page("write the second program", &[]),
    Page("the job moves", &["tick 1 by", "is dead", "another node counts"]),
    Page("write the service", &[]),
    Page("build", &[VERSION]),
    Page("set up three hosts", &["node 2 is set up", "node 3 is set up"]),
    PageTwice("a certificate for the operator"),
    Script(
        "a repetition keeps the authority",
        r#"said=$(ssh node1 "$TICKER init --host node1" 2>&1) || true
        echo "$said" | grep already-set-up
        ssh node1 cat ticker/ca/ca.pem | cmp - operator-me/ca.pem"#,
    ),
    Page("start three hosts", &["survives 1 more", VERSION, "\"count\":"]),
    Script("a command over TCP", "ticker kv get ticks --carrier tcp"),
    Page("kill a node", &["\"count\":", "DEGRADED", "exit code 1"]),
    Page("bring it back", &["survives 1 more"]),
    Page("stop", &["node stopped"]),
    Script("each tick is counted once", COUNTED_ONCE),
    Page("make room for an example", &[]),
    Page("write the bank", &[]),
    Page("each deposit counts", &["ann has 30", "ann has 60", "ann has 90"]),
];
/// State of the hosts, for failure reports.
const REPORT: &str = "tail logs/*; for id in 1 2 3; do ssh node$id tail ticker/log || true; done";

/// Runs the test. It needs root.
pub(crate) fn main(root: &Path) -> Result<()> {
    ensure!(
        Path::new(SYSTEMD).exists(),
        "{SYSTEMD} is missing; install systemd"
    );
    let page = fs::read_to_string(root.join("docs/tutorial.md"))?;
    let scripts = scripts(&page)?;
    let program = program::build(root, "rivven-node", None)?;
    let cargo = program::in_path("cargo").context("cargo is not in PATH")?;
    let libraries = libraries(root)?;
    let mut arguments = vec![root, &cargo];
    arguments.extend(libraries.iter().map(PathBuf::as_path));

    let machine = Machine::start(HOSTS, Path::new("/usr"), &program)?;
    machine.run(PREPARE, &arguments)?;
    let blocks = scripts.iter().map(String::as_str);
    let result = steps::run(&machine, (&page, blocks), PRELUDE, STEPS);
    if result.is_err() {
        let report = machine.run(REPORT, &[]);
        println!("{}", report.unwrap_or_else(|error| format!("{error:#}")));
    }
    result
}

/// One script for each block of `page` that is not output. A block of Rust writes the file that its first line names.
fn scripts(page: &str) -> Result<Vec<String>> {
    let mut scripts = Vec::new();
    for block in page.split("```").skip(1).step_by(2) {
        match block.split_once('\n') {
            Some(("text", _)) => {}
            Some(("sh", commands)) => scripts.push(commands.to_owned()),
            Some(("rust", source)) => {
                let file = source.lines().next().and_then(|line| line.strip_prefix("// "));
                let file = file.with_context(|| format!("this block names no file:\n{source}"))?;
                scripts.push(format!("cat >{file} <<'END'\n{source}END\n"));
            }
            _ => bail!("cannot run this block:\n{block}"),
        }
    }
    Ok(scripts)
}

/// Files of the libraries and macros that `rivven-node` is built with.
fn libraries(root: &Path) -> Result<Vec<PathBuf>> {
    let mut cargo = Command::new("cargo");
    cargo.args(["build", "--bin", "rivven-node", "--message-format=json"]);
    let output = cargo.current_dir(root).output()?;
    ensure!(output.status.success(), "{cargo:?} failed");
    let mut files = Vec::new();
    for message in Message::parse_stream(output.stdout.as_slice()) {
        if let Message::CompilerArtifact(artifact) = message? {
            files.extend(artifact.filenames);
        }
    }
    files.retain(|file| matches!(file.extension(), Some("rlib" | "so")));
    Ok(files.into_iter().map(PathBuf::from).collect())
}
