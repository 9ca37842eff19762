//! Anonymous namespaces, which the kernel removes with their last user.

use std::{
    fs::{self, File},
    io,
    os::{fd::AsRawFd as _, unix::fs::MetadataExt as _},
    process::{Command, Output},
    thread,
};

use anyhow::{Context as _, bail};

use super::system::{enter, own_mounts, own_mounts_and_network};

/// Moves this process to a new mount namespace, whose mounts are not visible outside. The process must not have other
/// threads.
pub(super) fn enter_own_mounts() -> anyhow::Result<()> {
    let process = fs::metadata("/proc/self").context("only Linux has namespaces")?;
    let user = process.uid();
    let group = process.gid();
    own_mounts(user != 0).context("cannot make a namespace")?;
    if user != 0 {
        // In the new user namespace this user is root, with privileges only for resources of that namespace.
        fs::write("/proc/self/setgroups", "deny")?;
        fs::write("/proc/self/uid_map", format!("0 {user} 1"))?;
        fs::write("/proc/self/gid_map", format!("0 {group} 1"))?;
    }
    // Later mounts are visible to the hosts, but not outside.
    run(&mut command("mount --make-rprivate /"))?;
    run(&mut command("mount --make-rshared /"))?;
    Ok(())
}

/// Network and mount namespace of a host.
///
/// Each use runs in a new thread that enters them. Processes and sockets that it creates stay in the namespaces.
#[derive(Debug)]
pub(super) struct Namespaces {
    mounts: File,
    network: File,
}

impl Namespaces {
    /// Creates namespaces with a network that has only loopback, and with the mounts of this process.
    pub(super) fn new() -> io::Result<Self> {
        in_thread(|| {
            own_mounts_and_network()?;
            Ok(Self {
                mounts: File::open("/proc/thread-self/ns/mnt")?,
                network: File::open("/proc/thread-self/ns/net")?,
            })
        })
    }

    /// Network namespace, as an argument of `ip link`.
    pub(super) fn network_path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.network.as_raw_fd())
    }

    /// Runs `work` in the namespaces, on a new thread.
    pub(super) fn inside<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        in_thread(|| {
            enter(&self.mounts, &self.network)?;
            work()
        })
    }

    /// Runs `command` in the namespaces, and returns its output.
    pub(super) fn run(&self, command: &mut Command) -> anyhow::Result<String> {
        let output = self.inside(|| command.output());
        finished(command, output)
    }
}

fn in_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let ended = thread::scope(|scope| scope.spawn(work).join());
    ended.unwrap_or_else(|_| Err(io::Error::other("the thread panicked")))
}

/// Creates a command from words that are separated by spaces.
pub(super) fn command(line: &str) -> Command {
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().unwrap_or_default());
    command.args(words);
    command
}

/// Runs `command` in this process's namespaces, and returns its output.
pub(super) fn run(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output();
    finished(command, output)
}

fn finished(command: &Command, output: io::Result<Output>) -> anyhow::Result<String> {
    let program = command.get_program().to_string_lossy();
    let output = output.with_context(|| format!("cannot run {program}"))?;
    if !output.status.success() {
        let words: Vec<_> = command.get_args().map(|word| word.to_string_lossy()).collect();
        let said = String::from_utf8_lossy(&output.stderr);
        bail!("`{program} {}` failed: {}", words.join(" "), said.trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
