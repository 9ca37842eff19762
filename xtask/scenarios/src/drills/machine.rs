//! Machine for the commands of a page, in namespaces that end with this process.

use std::{
    env,
    io::{BufRead as _, BufReader},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;

/// Starts the machine in a control group of its own, which it removes afterwards. Arguments: script, directory.
const START: &str = r#"
group=rivven-drills-$$
parents=/sys/fs/cgroup
[ -e $parents/cgroup.controllers ] || parents=$(echo /sys/fs/cgroup/*/)
for parent in $parents; do
    if [ -e "$parent/cgroup.procs" ]; then mkdir "$parent/$group"; fi
done
unshare --mount --propagation private --pid --fork --kill-child --uts --ipc --net sh -euc "$1" machine "$2" "$group"
find /sys/fs/cgroup -depth -type d -path "*/$group*" -exec rmdir {} +
"#;

/// Time limit of a script, in seconds. Some commands of the guide wait for as long as a user does.
const TIME_LIMIT: &str = "180";

/// Running machine. It stops on drop, and if this process ends.
#[derive(Debug)]
pub(super) struct Machine {
    process: Child,
    /// Process in whose namespaces the machine runs.
    init: String,
    tools: PathBuf,
    program: PathBuf,
    /// Mount point of the machine's files.
    dir: TempDir,
}

impl Machine {
    /// Starts the machine that `script` sets up. Scripts on it can run `program` and the programs in `tools` by name.
    pub(super) fn start(script: &str, tools: &Path, program: &Path) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("rivven-drills-").tempdir()?;
        let mut start = Command::new("sh");
        start.args(["-euc", START, "sh", script]);
        start.arg(dir.path()).stdin(Stdio::piped()).stdout(Stdio::piped());
        set_environment(&mut start, tools, program, dir.path())?;
        let mut process = start.spawn()?;
        let mut init = String::new();
        if let Some(output) = process.stdout.take() {
            BufReader::new(output).read_line(&mut init)?;
        }
        let init = init.trim().to_owned();
        let tools = tools.to_owned();
        let program = program.to_owned();
        let machine = Self {
            process,
            init,
            tools,
            program,
            dir,
        };
        ensure!(
            !machine.init.is_empty(),
            "the machine does not start; this needs root on Linux"
        );
        Ok(machine)
    }

    /// Runs a shell script in the machine's directory, and returns its output.
    pub(super) fn run(&self, script: &str, arguments: &[&Path]) -> Result<String> {
        let mut enter = Command::new("timeout");
        enter.args([
            TIME_LIMIT, "nsenter", "--target", &self.init, "--mount", "--net", "--pid", "--uts", "--ipc",
        ]);
        enter.args([
            "sh",
            "-euc",
            "cd \"$1\"; shift; script=$1; shift; eval \"$script\"",
            "sh",
        ]);
        enter.arg(self.dir.path()).arg(script).args(arguments);
        set_environment(&mut enter, &self.tools, &self.program, self.dir.path())?;
        let output = enter.output().context("cannot run timeout; is it in PATH?")?;
        let [said, wrong] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
        ensure!(
            output.status.success(),
            "this failed:\n{}\n{said}{wrong}",
            script.trim()
        );
        Ok(said.into_owned())
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        drop(self.process.stdin.take());
        let _ = self.process.wait();
    }
}

fn set_environment(command: &mut Command, tools: &Path, program: &Path, dir: &Path) -> Result<()> {
    let system = env::var_os("PATH").unwrap_or_default();
    let own = [dir.join("bin"), tools.join("bin"), tools.join("debian/usr/bin")];
    let folders = program.parent().into_iter().map(Path::to_owned).chain(own);
    let path = env::join_paths(folders.chain(env::split_paths(&system)))?;
    command
        .env("PATH", path)
        .env("RIVVEN_CONTEXTS", "/dev/null")
        .env("TOOLS", tools)
        .env("KUBECONFIG", dir.join("kubeconfig"));
    Ok(())
}
