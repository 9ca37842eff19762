//! Wall-clock time for the crates of a cluster, which a simulation can replace.

use std::{
    sync::OnceLock,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use tokio::time::Instant;

use super::TaskGroup;

/// Wall-clock time at the start of a simulation, since the Unix epoch.
const SIMULATED_START: Duration = Duration::from_secs(1_750_000_000);

/// Start of the simulated time, if this process simulates.
static START: OnceLock<Instant> = OnceLock::new();

/// Lets the time follow tokio's clock from now on, for the rest of the process.
pub fn simulate() {
    START.get_or_init(Instant::now);
}

/// Milliseconds since the Unix epoch, by the clock of this machine or of the simulation.
///
/// It may be wrong by days, so never delete data by it alone.
pub fn unix_ms() -> u64 {
    let elapsed = match START.get().map(Instant::elapsed) {
        Some(elapsed) => SIMULATED_START + elapsed,
        None => {
            #[expect(clippy::disallowed_methods, reason = "the seam itself")]
            let now = SystemTime::now();
            now.duration_since(UNIX_EPOCH).unwrap_or_default()
        }
    };
    u64::try_from(elapsed.as_millis()).map_or(u64::MAX, |ms| {
        ms.saturating_add_signed(TaskGroup::clock_offset_ms())
    })
}

/// Seconds since the Unix epoch.
pub fn now_s() -> u64 {
    unix_ms() / 1_000
}
