//! Sizes and durations in messages.

use alloc::{format, string::String};

/// Formats a size, rounded down. Uses GiB from 10 GiB on, MiB from 10 MiB on, and KiB below that.
#[must_use]
pub fn rounded_size(bytes: u64) -> String {
    let mut units = [("GiB", 30), ("MiB", 20)].into_iter();
    let (unit, bits) = units.find(|(_, bits)| bytes >> bits >= 10).unwrap_or(("KiB", 10));
    format!("{} {unit}", bytes >> bits)
}

/// Formats a duration, rounded down, in the largest unit of which it has at least two.
#[must_use]
pub fn span(seconds: u64) -> String {
    match seconds {
        ..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        172_800.. => format!("{} days", seconds / 86_400),
    }
}
