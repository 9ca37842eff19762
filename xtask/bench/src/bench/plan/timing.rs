//! Measurement of CPU time, which excludes other processes on the same core.

use std::time::Duration;

use tokio::time::Instant;
use xtask_support::usage;

/// Minimum duration for which CPU time is used. Shorter runs use wall-clock time, because some systems count the CPU
/// time of a running thread in ticks of up to 10 ms.
const TICKS: Duration = Duration::from_millis(200);

/// Shortest duration of `passes` runs of `pass`.
pub(super) fn least(passes: u32, mut pass: impl FnMut()) -> Duration {
    (0..passes).map(|_| once(&mut pass)).min().unwrap_or_default()
}

/// CPU time of one run, or wall-clock time if the run is short or the system does not report CPU time.
pub(super) fn once(pass: impl FnOnce()) -> Duration {
    let wall = Instant::now();
    let cpu = usage::cpu_ns();
    pass();
    let wall = wall.elapsed();
    match (cpu, usage::cpu_ns()) {
        (Some(before), Some(after)) if wall >= TICKS => Duration::from_nanos(after.saturating_sub(before)),
        _ => wall,
    }
}

/// Duration in milliseconds, for a report.
pub(super) fn millis(time: Duration) -> (f64, &'static str) {
    (time.as_secs_f64() * 1e3, "ms")
}
