//! Wall-clock time, which certificates need for their calendar dates.

use rustls::time_provider::TimeProvider;
use rustls_pki_types::UnixTime;

/// The operating system's clock.
#[derive(Clone, Copy, Debug)]
pub struct WallClock;

impl WallClock {
    /// Time since 1 January 1970, UTC.
    pub fn now() -> UnixTime {
        UnixTime::now()
    }
}

impl TimeProvider for WallClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(Self::now())
    }
}
