//! Sizes and durations in messages.

use alloc::{format, string::String};

/// Formats a measured size with one decimal, in the largest unit of which it has at least one.
#[must_use]
pub fn size(bytes: u64) -> String {
    let units = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    match units.into_iter().find(|(_, bits)| bytes >> bits > 0) {
        Some((unit, bits)) => format!("{:.1} {unit}", bytes as f64 / (1_u64 << bits) as f64),
        None => format!("{bytes} B"),
    }
}

/// Formats microseconds as milliseconds, such as `0.4 ms` or `120 ms`.
#[must_use]
pub fn millis(micros: u64) -> String {
    match micros {
        ..10_000 => format!("{}.{} ms", micros / 1_000, micros % 1_000 / 100),
        _ => format!("{} ms", micros / 1_000),
    }
}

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
