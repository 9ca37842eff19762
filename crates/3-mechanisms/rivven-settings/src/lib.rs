//! Replicated settings of a cluster and its topics.
//!
#![doc = include_str!("../README.md")]

mod keys;
mod limits;
mod quotas;
mod settings;
mod units;

pub use keys::{IN_SYNC, Key, MIN_IN_SYNC, Scope};
pub use limits::*;
pub use quotas::Quotas;
pub use settings::{Effective, InSyncRule, Known, MAJORITY_LEVEL, SettingError, Settings, ZoneRule};
