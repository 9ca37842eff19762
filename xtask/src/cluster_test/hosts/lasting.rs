//! [`Lasting`]: a fault that a shell keeps in place, and ends however this process ends.

use std::{
    ffi::OsStr,
    io::{self, Read as _},
    os::unix::process::CommandExt as _,
    process::{Child, Command, Stdio},
};

use anyhow::Context as _;

use super::namespaces::command;

/// Fault that ends when this is dropped.
///
/// The shell ends it when its standard input is closed. It has a process group of its own, which Ctrl-C does not reach:
/// a process that writes to a frozen file system cannot even be killed.
#[derive(Debug)]
pub(crate) struct Lasting(Child);

impl Lasting {
    /// Runs the command `begin`, and `end` later. With `times`, the fault lasts for the first and pauses for the second,
    /// in seconds, again and again. The commands get `argument` as `$0`.
    pub(super) fn start(
        (begin, end): (&str, &str),
        times: Option<(f32, f32)>,
        argument: impl AsRef<OsStr>,
        spawn: impl FnOnce(&mut Command) -> io::Result<Child>,
    ) -> anyhow::Result<Self> {
        // `read` returns more than 128 if its time is over.
        let repeat = times.map_or_else(
            || "read -r _".to_owned(),
            |(on, off)| {
                format!("while read -rt {on} _; (($? > 128)); do {end}; read -rt {off} _; {begin}; done")
            },
        );
        let mut shell = command("bash -c");
        shell
            .arg(format!("{begin} && {{ echo; {repeat}; {end}; }}"))
            .arg(argument)
            .process_group(0);
        let mut lasting = Self(spawn(
            shell
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(Stdio::null()),
        )?);
        let mut begun = lasting.0.stdout.take().context("the shell has no output")?;
        begun
            .read_exact(&mut [0])
            .with_context(|| format!("`{begin}` has failed"))?;
        Ok(lasting)
    }

    /// Lets a process run for a tenth of the time, as a CPU quota does.
    pub(crate) fn starve(pid: u32) -> anyhow::Result<Self> {
        let commands = ("kill -STOP $0", "kill -CONT $0");
        Self::start(commands, Some((0.18, 0.02)), pid.to_string(), Command::spawn)
    }
}

impl Drop for Lasting {
    fn drop(&mut self) {
        // Waiting closes the standard input.
        let _ = self.0.wait();
    }
}
