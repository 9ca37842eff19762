//! Backups of a running cluster on a schedule.

mod names;
pub(crate) mod schedule;

pub use self::schedule::run;
