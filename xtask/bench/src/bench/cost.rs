//! [`Cost`]: the traffic and CPU time of some work.

use anyhow::Result;
use tokio::time::Instant;
use xtask_support::usage;

/// Resources that some work has used. A counter that cannot be read is NaN.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cost {
    pub(super) packets: f64,
    pub(super) bytes: f64,
    /// CPU time of the servers, in microseconds.
    pub(super) cpu_us: f64,
    /// CPU time of this process, in microseconds.
    pub(super) client_cpu_us: f64,
    /// Context switches of the servers.
    pub(super) switches: f64,
    /// Bytes that the servers have written to their disks.
    pub(super) written: f64,
    pub(super) seconds: f64,
}

impl Cost {
    /// Runs `work`. Returns its result, and what the processes `pids` used meanwhile. Loopback is counted only if the
    /// benchmark `is_isolated` in a network namespace.
    pub(super) async fn of<T>(
        pids: &[u32],
        is_isolated: bool,
        work: impl Future<Output = Result<T>>,
    ) -> Result<(T, Self)> {
        let read = || {
            let traffic = usage::received("lo").filter(|_| is_isolated);
            let cpu_ns: Option<u64> = pids.iter().map(|id| usage::cpu_ns_of(*id)).sum();
            let switches = pids.iter().map(|id| usage::switches_of(*id)).sum();
            let written = pids.iter().map(|id| usage::disk_bytes_of(*id)).sum();
            let (packets, bytes) = traffic.unzip();
            [packets, bytes, cpu_ns, usage::cpu_ns(), switches, written]
                .map(|counter| counter.map_or(f64::NAN, |count| count as f64))
        };
        let before = read();
        let began = Instant::now();
        let result = work.await?;
        let after = read();
        let cost = Self {
            packets: after[0] - before[0],
            bytes: after[1] - before[1],
            cpu_us: (after[2] - before[2]) / 1e3,
            client_cpu_us: (after[3] - before[3]) / 1e3,
            switches: after[4] - before[4],
            written: after[5] - before[5],
            seconds: began.elapsed().as_secs_f64(),
        };
        Ok((result, cost))
    }
}
