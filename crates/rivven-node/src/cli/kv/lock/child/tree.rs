//! [`Tree`]: the processes that a command has started.
//!
//! On Linux this process adopts the orphans among them, so it finds those that have left their process group or
//! session too. Other systems lose a process whose parent has ended, unless it is in the group of the command.
//!
//! `/proc` may hide processes (`hidepid`). Each has an ancestor that is a child of this process, or becomes one itself,
//! and the kernel always tells whether there are children.

use std::{collections::BTreeSet, fs, process, time::Duration};

use nix::unistd::{Pid, getpid};
use rustix::process::{WaitId, WaitIdOptions, WaitOptions, wait, waitid};

/// Interval at which the process table is read while processes end.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Time from SIGTERM to SIGKILL for processes that outlive the command.
pub(super) const LEFTOVER_GRACE: Duration = Duration::from_secs(5);

/// Entry of the process table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Process {
    pid: Pid,
    parent: Pid,
    group: Pid,
}

/// Descendants of this process, from the start of the command on.
pub(super) struct Tree {
    /// Children from before: a shell that executes this program leaves it its own.
    foreign: BTreeSet<Pid>,
    /// Whether there were such children, also hidden ones.
    had_children: bool,
    /// Child of this process that has started the command, and is no member itself.
    pub(super) keeper: Option<Pid>,
}

impl Tree {
    /// Call it before the command starts.
    pub(super) fn watch() -> Self {
        // Without it, as under an emulator, the tree is that of other systems.
        #[cfg(target_os = "linux")]
        let _ = nix::sys::prctl::set_child_subreaper(true);
        let own = getpid();
        let had_children = has_children();
        let table = if had_children { processes() } else { Vec::new() };
        let children = table.into_iter().filter(|process| process.parent == own);
        Self {
            foreign: children.map(|process| process.pid).collect(),
            had_children,
            keeper: None,
        }
    }

    /// Processes of `command` now. Those that have ended count until they are reaped: they may have started another one
    /// while the table was read.
    pub(super) fn members(&self, command: Pid) -> BTreeSet<Pid> {
        let mut table = processes();
        table.extend(self.keeper.into_iter().flat_map(children_of));
        let mut members = self.members_in(&table, getpid(), command);
        members.retain(|member| Some(*member) != self.keeper);
        members
    }

    /// Whether a child that belongs to the command is left, although [`Self::members`] may not show it.
    pub(super) fn has_child(&self) -> bool {
        !self.had_children && has_children()
    }

    /// Collects the children that have ended. If `command` is among them, returns its exit code as a shell reports it.
    pub(super) fn reap(&mut self, command: Pid) -> Option<u8> {
        let mut exit_code = None;
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            let pid = Pid::from_raw(pid.as_raw_nonzero().get());
            // Its id may be used again.
            self.foreign.remove(&pid);
            self.keeper.take_if(|keeper| *keeper == pid);
            if pid == command {
                let code = status
                    .exit_status()
                    .or_else(|| Some(128 + status.terminating_signal()?));
                exit_code = Some(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX));
            }
        }
        exit_code
    }

    fn members_in(&self, table: &[Process], own: Pid, command: Pid) -> BTreeSet<Pid> {
        let mut members = BTreeSet::new();
        loop {
            let before = members.len();
            for Process { pid, parent, group } in table {
                let is_child = *parent == own && !self.foreign.contains(pid);
                if is_child || *group == command || members.contains(parent) {
                    members.insert(*pid);
                }
            }
            if members.len() == before {
                return members;
            }
        }
    }
}

/// Process table; empty if it cannot be read.
fn processes() -> Vec<Process> {
    if !cfg!(target_os = "linux") {
        return listed_by_ps().unwrap_or_default();
    }
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let read = |entry: fs::DirEntry| {
        let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
        let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
        parse_stat(&String::from_utf8_lossy(&stat))
    };
    entries.filter_map(read).chain(children_of(getpid())).collect()
}

/// Children of `parent`, also those whose own entries are hidden. Empty if the kernel does not list them.
fn children_of(parent: Pid) -> Vec<Process> {
    let threads = fs::read_dir(format!("/proc/{parent}/task"))
        .into_iter()
        .flatten()
        .flatten();
    let lists = threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok());
    let list = lists.collect::<Vec<_>>().join(" ");
    let pids = list.split_whitespace().filter_map(|pid| pid.parse().ok());
    // The group is unknown, and decides nothing for a child.
    let child = |pid| Process {
        pid: Pid::from_raw(pid),
        parent,
        group: parent,
    };
    pids.map(child).collect()
}

fn has_children() -> bool {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    waitid(WaitId::All, options).is_ok()
}

fn listed_by_ps() -> Option<Vec<Process>> {
    let mut ps = process::Command::new("/bin/ps");
    ps.args(["-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid="]);
    let ps = ps.stdout(process::Stdio::piped()).spawn().ok()?;
    let itself = Pid::from_raw(ps.id().cast_signed());
    let text = String::from_utf8(ps.wait_with_output().ok()?.stdout).ok()?;
    let table = text.lines().filter_map(|line| parse(line.split_whitespace()));
    Some(table.filter(|process| process.pid != itself).collect())
}

/// Parses `PID (NAME) STATE PARENT GROUP …`, in which the name may contain any character.
fn parse_stat(stat: &str) -> Option<Process> {
    let (pid, _) = stat.split_once(' ')?;
    let (_, rest) = stat.rsplit_once(") ")?;
    parse([pid].into_iter().chain(rest.split(' ').skip(1)))
}

fn parse<'a>(mut numbers: impl Iterator<Item = &'a str>) -> Option<Process> {
    let mut next = || Some(Pid::from_raw(numbers.next()?.parse().ok()?));
    Some(Process {
        pid: next()?,
        parent: next()?,
        group: next()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descendants_belong_to_the_tree_and_earlier_children_do_not() {
        let table = [
            "3 (grandchild, with a lower id) S 11 3",
            "10 (rivven-node) S 1 10",
            "11 (a) S 1 1 (b) S 10 11",
            "12 (adopted) S 10 12",
            "13 (orphan in the group) S 1 11",
            "14 (earlier child) S 10 10",
            "15 (its child) S 14 10",
        ];
        let table = table.map(|stat| parse_stat(stat).unwrap());
        let tree = Tree {
            foreign: [Pid::from_raw(14)].into(),
            had_children: true,
            keeper: None,
        };
        let members = tree.members_in(&table, Pid::from_raw(10), Pid::from_raw(11));
        assert_eq!(members, [3, 11, 12, 13].map(Pid::from_raw).into());
    }
}
