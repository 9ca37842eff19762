//! [`Lasting`]: a fault that a shell keeps in place, and ends however this process ends.

use std::{
    ffi::OsStr,
    io::{self, Read as _},
    os::unix::process::CommandExt as _,
    process::{Child, Command, Stdio},
};

use anyhow::Context as _;

use super::namespaces::command;

/// Moves process `$0` to a control group of version 1 or 2 with 5 ms of CPU time in 100 ms, as the Kubernetes limit `50m`.
const BEGIN_QUOTA: &str = "root=/sys/fs/cgroup; own=$(sed -n 's/^0:://p' /proc/$0/cgroup)
    [ -d $root/cpu ] && root=$root/cpu && own=$(grep -E '[:,]cpu[:,]' /proc/$0/cgroup | cut -d: -f3)
    group=$root/rivven-quota-$0; mkdir $group &&
    { { echo 5000 >$group/cpu.cfs_quota_us || echo 5000 >$group/cpu.max; } && echo $0 >$group/cgroup.procs || ! rmdir $group; }";
const END_QUOTA: &str = "echo $0 >$root$own/cgroup.procs; rmdir $group";

/// Fault that ends when this is dropped.
///
/// The shell ends it when its standard input is closed. It has a process group of its own, which Ctrl-C does not reach:
/// a process that writes to a frozen file system cannot even be killed.
#[derive(Debug)]
pub struct Lasting(Child);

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

    /// Lets a process run for a twentieth of the time, by a CPU quota. Without control groups, signals suspend it.
    pub fn starve(pid: u32) -> anyhow::Result<Self> {
        let start = |commands, times| Self::start(commands, times, pid.to_string(), Command::spawn);
        start((BEGIN_QUOTA, END_QUOTA), None).or_else(|_| {
            println!("no CPU quota can be set here, so signals suspend the process");
            start(("kill -STOP $0", "kill -CONT $0"), Some((0.18, 0.02)))
        })
    }
}

impl Drop for Lasting {
    fn drop(&mut self) {
        // Waiting closes the standard input.
        let _ = self.0.wait();
    }
}
