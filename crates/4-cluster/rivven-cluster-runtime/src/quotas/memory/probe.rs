//! Reads the memory limit of this process: on Linux from `/proc` and the cgroup file systems. On macOS and Windows the
//! limit is the memory of the machine.

use std::{
    fs,
    path::{Path, PathBuf},
};

use rivven_cluster_metadata::memory::MemoryLimit;

/// Memory of a node besides its state: program, log cache and queue, history, kept responses and connections. An eighth
/// of the limit is added for fragmentation.
const RESERVED_BYTES: u64 = 128 << 20;

/// Part of [`RESERVED_BYTES`] that is not for the calls of clients.
const CORE_BYTES: u64 = 96 << 20;

/// Log cache of a node that has at least the usable memory below. It holds the log of a small state with a full history
/// of keys, so that entries need no second copy on disk. The eighth for fragmentation has room for it.
const LARGE_LOG_CACHE_BYTES: usize = 48 << 20;
const MIN_BYTES_FOR_LARGE_LOG_CACHE: u64 = 2 << 30;

/// Origin of a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Cgroup,
    Data,
    AddressSpace,
    Machine,
    Setting,
}

/// Limit of the process and its use, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Memory {
    bytes: u64,
    source: Source,
    pub(super) used: u64,
}

impl Source {
    /// Name in messages, and the line of `/proc/self/status` that counts against the limit.
    const fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Cgroup => ("limit of its cgroup", "RssAnon:"),
            Self::Data => ("RLIMIT_DATA", "VmData:"),
            Self::AddressSpace => ("RLIMIT_AS", "VmSize:"),
            Self::Machine => ("all of its machine", "RssAnon:"),
            Self::Setting => ("its setting `memory_limit_mib`", "RssAnon:"),
        }
    }
}

impl Memory {
    pub(super) const fn new(bytes: u64, source: Source) -> Self {
        Self {
            bytes,
            source,
            used: 0,
        }
    }

    /// The same limit with the current use, according to the files below `root`.
    pub(super) fn measured(self, root: &Path) -> Self {
        let status = fs::read_to_string(root.join("proc/self/status")).unwrap_or_default();
        let used = kib(&status, self.source.names().1).unwrap_or(0);
        Self { used, ..self }
    }

    /// Whether the process uses at least this share of the limit.
    pub(super) const fn uses(self, percent: u64) -> bool {
        self.used >= self.bytes / 100 * percent
    }

    pub(super) fn limit(self) -> MemoryLimit {
        MemoryLimit {
            bytes: self.bytes,
            source: self.source.names().0.to_owned(),
            capacity: self.capacity(),
        }
    }

    /// Memory for requests and answers, beside a state of `state` bytes.
    ///
    /// The state comes first, and counts twice as in [`Self::capacity`]. Only half of the rest is given out. The other
    /// half is for the journal of records and the queues of states, and for freed buffers that the allocator keeps.
    pub(super) fn budget(self, state: u64) -> u64 {
        let usable = self.usable();
        let of_core = usable / 8 + CORE_BYTES + state.saturating_mul(2);
        // Calls must go on beside the largest state, or nobody could read or delete it.
        (usable.saturating_sub(of_core) / 2).max(usable / 16)
    }

    /// Size of the log cache, if there is memory for more than the default.
    pub(super) fn log_cache_bytes(self) -> Option<usize> {
        (self.usable() >= MIN_BYTES_FOR_LARGE_LOG_CACHE).then_some(LARGE_LOG_CACHE_BYTES)
    }

    pub(super) const fn usable(self) -> u64 {
        match self.source {
            // These count addresses, also those that threads reserve and those whose pages the allocator has returned.
            Source::AddressSpace | Source::Data => self.bytes / 2,
            Source::Cgroup | Source::Machine | Source::Setting => self.bytes,
        }
    }

    /// Largest state that fits twice, since a received snapshot is decoded beside the current state.
    fn capacity(self) -> u64 {
        let usable = self.usable();
        // A small state needs little of the reserve, so a small node can hold some.
        ((usable - usable / 8).saturating_sub(RESERVED_BYTES) / 2).max(usable / 16)
    }
}

/// Limit and use of this process.
pub(super) fn read_process() -> Option<Memory> {
    read_machine().or_else(|| read(Path::new("/")))
}

cfg_select! {
    any(target_os = "macos", windows) => {
        /// Memory of the machine, and the resident part of this process.
        fn read_machine() -> Option<Memory> {
            use sysinfo::{MemoryRefreshKind, Process, ProcessRefreshKind, ProcessesToUpdate, System};

            let pid = sysinfo::get_current_pid().ok()?;
            let mut system = System::new().ok()?;
            system.refresh_memory_specifics(MemoryRefreshKind::nothing().with_ram());
            let only_memory = ProcessRefreshKind::nothing().with_memory();
            system.refresh_processes_specifics(ProcessesToUpdate::Some(&[pid]), false, only_memory);
            let memory = Memory {
                bytes: system.total_memory(),
                source: Source::Machine,
                used: system.process(pid).map_or(0, Process::memory),
            };
            (memory.bytes > 0).then_some(memory)
        }
    }
    _ => {
        const fn read_machine() -> Option<Memory> {
            None
        }
    }
}

/// Tightest limit of this process, according to the files below `root`.
pub(super) fn read(root: &Path) -> Option<Memory> {
    let text = |file: &str| fs::read_to_string(root.join("proc").join(file)).unwrap_or_default();
    let rlimits = text("self/limits");
    let limits = [
        (kib(&text("meminfo"), "MemTotal:"), Source::Machine),
        (
            cgroup_limit(root, &text("self/cgroup"), &text("self/mountinfo")),
            Source::Cgroup,
        ),
        (number_after(&rlimits, "Max data size"), Source::Data),
        (number_after(&rlimits, "Max address space"), Source::AddressSpace),
    ];
    let known = limits
        .into_iter()
        .filter_map(|(bytes, source)| Some(Memory::new(bytes?, source)));
    Some(known.min_by_key(|memory| memory.capacity())?.measured(root))
}

/// Bytes of the line with `label`, which counts KiB.
fn kib(text: &str, label: &str) -> Option<u64> {
    number_after(text, label).map(|kib| kib.saturating_mul(1024))
}

/// First word after `label` on the line that begins with it; `None` for `unlimited`.
fn number_after(text: &str, label: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(label))?;
    rest.split_whitespace().next()?.parse().ok()
}

/// Lowest limit of the cgroup of this process and of its parents, in version 1 or 2.
fn cgroup_limit(root: &Path, cgroups: &str, mounts: &str) -> Option<u64> {
    let mut limits = Vec::new();
    for (mount, own) in mounts.lines().filter_map(|mount| own_cgroup(cgroups, mount)) {
        let mount = root.join(mount);
        let text = |dir: &Path, file| fs::read_to_string(mount.join(dir).join(file)).unwrap_or_default();
        // Version 1 also tells the limit of parents that a container does not see.
        limits.extend(number_after(
            &text(&own, "memory.stat"),
            "hierarchical_memory_limit",
        ));
        // Above `memory.high` the kernel stalls a process without swap.
        for file in ["memory.max", "memory.high", "memory.limit_in_bytes"] {
            limits.extend(
                own.ancestors()
                    .filter_map(|dir| number_after(&text(dir, file), "")),
            );
        }
    }
    limits.into_iter().min()
}

/// For a line of `mountinfo` about cgroups that limit memory: the mount point without its leading slash, and the cgroup
/// of this process below it.
fn own_cgroup<'a>(cgroups: &str, mount: &'a str) -> Option<(&'a str, PathBuf)> {
    let has_memory = |list: &str| list.split(',').any(|name| name == "memory");
    let (place, system) = mount.split_once(" - ")?;
    let is_version_2 = match system.split(' ').collect::<Vec<_>>()[..] {
        ["cgroup2", ..] => true,
        ["cgroup", _, options] if has_memory(options) => false,
        _ => return None,
    };
    let own = cgroups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let is_mounted = if is_version_2 {
            controllers.is_empty()
        } else {
            has_memory(controllers)
        };
        is_mounted.then_some(path)
    })?;
    let mut place = place.split(' ').skip(3);
    let top = place.next()?;
    let point = place.next()?;
    let own = Path::new(own).strip_prefix(top).ok()?;
    Some((point.trim_start_matches('/'), own.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The table of `docs/operating/quotas.md`.
    #[test]
    fn the_budget_shrinks_as_the_state_grows() {
        for (mebibytes, expected) in [
            (256, [64, 16]),
            (512, [176, 32]),
            (1_024, [400, 64]),
            (4_096, [1_744, 256]),
        ] {
            let memory = Memory::new(mebibytes << 20, Source::Cgroup);
            assert_eq!(
                [0, memory.capacity()].map(|state| memory.budget(state) >> 20),
                expected
            );
        }
    }

    const V1: &str = "40 36 0:36 /docker/a /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n";
    const V2: &str = "30 25 0:26 / /sys/fs/cgroup rw shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";

    /// Checks the limit of a process with these files, on a machine with 8 GiB.
    fn check(files: &[(&str, &str)], mib: u64, source: Source) {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in [("proc/meminfo", "MemTotal:   8388608 kB\n")].iter().chain(files) {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        assert_eq!(
            read(root.path()),
            Some(Memory::new(mib << 20, source)),
            "{files:?}"
        );
    }

    #[test]
    fn the_limit_of_a_cgroup_or_its_parent_is_found() {
        for (cgroup, mounts, file, text, mib) in [
            ("0::/", V2, "memory.max", "1073741824\n", 1024),
            ("0::/a/b", V2, "a/b/memory.high", "1073741824\n", 1024),
            ("0::/a/b", V2, "a/memory.max", "536870912\n", 512),
            ("0::/a/b", V2, "a/b/memory.max", "max\n", 8192),
            ("0::/a/b", V2, "other/memory.max", "536870912\n", 8192),
            (
                "5:cpu:/\n4:memory:/docker/a",
                V1,
                "memory/memory.limit_in_bytes",
                "536870912\n",
                512,
            ),
            (
                "4:memory:/docker/a",
                V1,
                "memory/memory.limit_in_bytes",
                "9223372036854771712\n",
                8192,
            ),
            (
                "4:memory:/docker/a",
                V1,
                "memory/memory.stat",
                "rss 1\nhierarchical_memory_limit 536870912\n",
                512,
            ),
            ("nonsense", "no - mounts", "memory.max", "1\n", 8192),
        ] {
            let file = format!("sys/fs/cgroup/{file}");
            let files = [
                ("proc/self/cgroup", cgroup),
                ("proc/self/mountinfo", mounts),
                (&file, text),
            ];
            check(
                &files,
                mib,
                if mib == 8192 {
                    Source::Machine
                } else {
                    Source::Cgroup
                },
            );
        }
    }

    #[test]
    fn the_soft_resource_limit_that_holds_the_least_counts() {
        let data = "Max data size   2147483648   unlimited   bytes\n";
        let no_space = format!("{data}Max address space   unlimited   unlimited   bytes\n");
        let space = format!("{data}Max address space   1073741824   unlimited   bytes\n");
        check(&[("proc/self/limits", &no_space)], 2048, Source::Data);
        check(&[("proc/self/limits", &space)], 1024, Source::AddressSpace);
        assert_eq!(Memory::new(1 << 30, Source::Data).capacity() >> 20, 160);
    }

    #[test]
    fn this_process_has_a_limit_and_uses_memory() {
        let memory = read_process().unwrap();
        assert!(memory.used > 0 && memory.used < memory.bytes, "{memory:?}");
    }

    #[test]
    fn a_system_without_proc_has_no_limit() {
        assert_eq!(read(tempfile::tempdir().unwrap().path()), None);
    }

    /// The manual has these figures.
    #[test]
    fn the_state_fits_twice_beside_the_reserve() {
        for (mib, capacity) in [
            (0, 0),
            (128, 8),
            (256, 48),
            (512, 160),
            (1024, 384),
            (4096, 1728),
            (10_240, 4416),
        ] {
            assert_eq!(Memory::new(mib << 20, Source::Cgroup).capacity() >> 20, capacity);
        }
    }
}
