//! Replicated settings of a cluster and its topics.
//!
#![doc = include_str!("../README.md")]

mod keys;
mod limits;
mod quotas;
mod settings;
mod units;

pub use keys::{KEYS, Key, LEVEL_2_KEYS, LEVEL_4_KEYS, Scope};
pub use limits::*;
pub use quotas::Quotas;
pub use settings::{Effective, InSyncRule, SettingError, Settings, ZoneRule};

/// Parts for `rivven-partition`. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::{
        keys::{IN_SYNC, MIN_IN_SYNC},
        settings::Known,
    };
}
