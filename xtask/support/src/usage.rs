//! Resource usage of processes, as far as the system reports it (Linux).

use std::{path::Path, time::Duration};

use nix::time::ClockId;

/// CPU time of this process, in nanoseconds.
pub fn cpu_ns() -> Option<u64> {
    time_ns(ClockId::CLOCK_PROCESS_CPUTIME_ID)
}

cfg_select! {
    target_os = "linux" => {
        /// CPU time of process `id`, in nanoseconds.
        pub fn cpu_ns_of(id: u32) -> Option<u64> {
            let id = nix::unistd::Pid::from_raw(i32::try_from(id).ok()?);
            time_ns(ClockId::pid_cpu_clock_id(id).ok()?)
        }
    }
    _ => {
        pub const fn cpu_ns_of(_: u32) -> Option<u64> {
            None
        }
    }
}

fn time_ns(clock: ClockId) -> Option<u64> {
    u64::try_from(Duration::from(clock.now().ok()?).as_nanos()).ok()
}

/// Number of times that a live thread of this process went to sleep, each of which needed a wake-up.
pub fn sleeps() -> Option<u64> {
    sum_of_threads("self", "voluntary_ctxt_switches:")
}

/// Number of context switches of the live threads of process `id`.
pub fn switches_of(id: u32) -> Option<u64> {
    let kinds = ["voluntary_ctxt_switches:", "nonvoluntary_ctxt_switches:"];
    kinds
        .iter()
        .map(|name| sum_of_threads(&id.to_string(), name))
        .sum()
}

fn sum_of_threads(id: &str, name: &str) -> Option<u64> {
    let threads = std::fs::read_dir(Path::new("/proc").join(id).join("task")).ok()?;
    let counts = threads.filter_map(|thread| field(&thread.ok()?.path().join("status"), name));
    Some(counts.sum())
}

/// Resident memory of this process, in bytes.
pub fn resident_bytes() -> Option<u64> {
    Some(status_of("self", "VmRSS:")? * 1024)
}

/// Bytes that this process has written so far, to files or elsewhere.
pub fn written_bytes() -> Option<u64> {
    field(Path::new("/proc/self/io"), "wchar:")
}

/// Bytes that process `id` has caused to be written to disks.
pub fn disk_bytes_of(id: u32) -> Option<u64> {
    field(Path::new(&format!("/proc/{id}/io")), "write_bytes:")
}

/// Number in the line `name` of the status of process `id`; memory is in KiB.
pub fn status_of(id: &str, name: &str) -> Option<u64> {
    field(&Path::new("/proc").join(id).join("status"), name)
}

/// Packets and bytes that `interface` has received, in the network namespace of the calling thread.
pub fn received(interface: &str) -> Option<(u64, u64)> {
    let table = std::fs::read_to_string("/proc/thread-self/net/dev").ok()?;
    let mut lines = table.lines().filter_map(|line| line.split_once(':'));
    let (_, counters) = lines.find(|(name, _)| name.trim() == interface)?;
    let mut counters = counters.split_whitespace().map(|number| number.parse().ok());
    let bytes = counters.next()??;
    Some((counters.next()??, bytes))
}

fn field(status: &Path, name: &str) -> Option<u64> {
    let status = std::fs::read_to_string(status).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

/// Description of the machine: cores, processor, kernel and load.
pub fn conditions() -> String {
    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let cpu = read("/proc/cpuinfo");
    let cpu = cpu
        .lines()
        .find_map(|line| line.strip_prefix("model name")?.split_once(": "))
        .map_or("unknown processor", |(_, name)| name);
    let kernel = read("/proc/sys/kernel/osrelease");
    let load = read("/proc/loadavg");
    let load = load.split_whitespace().next().unwrap_or("unknown");
    format!(
        "{cores} cores, {cpu}, kernel {}, load average {load}",
        kernel.trim()
    )
}
