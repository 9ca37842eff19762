//! [`Sentinel`]: a shell that kills the command if the keeper dies, even together with `lock`.
//!
//! It is another program, so a kill of all processes of this one spares it. A parent-death signal would reach only the
//! command itself, and not its workers.

use std::{
    io::{self, Write as _},
    os::unix::process::CommandExt as _,
    process::{ChildStdin, Command, Stdio},
};

use nix::unistd::Pid;

/// Reads the id of the command. If its input then ends without a further line, kills the command, the descendants that
/// Linux lists, and the process group that the command leads. A process is stopped first, so that it starts no other.
const SCRIPT: &str = r#"
trap '' HUP INT QUIT TERM
end() {
    kill -s STOP "$1"
    for file in /proc/"$1"/task/*/children; do
        children=
        read -r children <"$file"
        for child in $children; do end "$child"; done
    done
    kill -s KILL "$1"
}
read -r command || exit
read -r dismissed && exit
end "$command"
kill -s KILL -- "-$command"
"#;

/// Input of the shell. Only the keeper has it open.
pub(super) struct Sentinel(ChildStdin);

impl Sentinel {
    /// Starts the shell, which fails on a system without one.
    pub(super) fn start() -> io::Result<Self> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", SCRIPT]).process_group(0);
        shell
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        // The keeper reaps it, like all its children.
        let input = shell.spawn()?.stdin.take();
        input.map(Self).ok_or_else(|| io::ErrorKind::BrokenPipe.into())
    }

    pub(super) fn guard(&mut self, command: Pid) {
        // One write, so that the shell never reads a part of the id. An error means that the shell was killed.
        let _ = self.0.write_all(format!("{command}\n").as_bytes());
    }

    /// Ends the shell. Call it once the command has ended, because its id may then be used again.
    pub(super) fn dismiss(mut self) {
        let _ = self.0.write_all(b"\n");
    }
}
