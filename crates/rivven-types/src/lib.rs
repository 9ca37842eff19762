//! Identities, addresses and the codes of errors.
//!
#![doc = include_str!("../README.md")]
#![no_std]

extern crate alloc;

mod addr;
mod appended;
mod backoff;
#[cfg(feature = "encoding")]
mod encoding;
mod error;
mod id;
#[cfg(feature = "std")]
mod invariant;
mod metric;
#[cfg(feature = "std")]
mod mutex;
mod planted;
mod random;
mod scope;
mod shell;
mod text;

pub use addr::{ParsePeerAddrError, PeerAddr};
pub use error::{
    class::{ErrorClass, Retry},
    code::{Case, Code, Delivery, Subject},
    codes,
    explanation::{Explain, Explanation},
};
pub use id::{BootEpoch, ClusterId, InstanceId, NodeId, ParseIdError};
pub use metric::{Metric, MetricKind};
pub use scope::AddrScope;

/// Parts for the other crates of this workspace. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::{
        addr::with_port,
        appended::appended,
        backoff::Backoff,
        error::code::without_links,
        planted::is_planted,
        random::SplitMix64,
        shell::{ShellCommand, shell_option, shell_quoted},
        text::{millis, rounded_size, size, span},
    };
    #[cfg(feature = "std")]
    pub use crate::{invariant::ensure_invariant, mutex::lock};

    /// The binary encoding of messages and files.
    #[cfg(feature = "encoding")]
    pub mod encoding {
        pub use crate::encoding::{Error, append, from_bytes, take_from_bytes, to_vec};
    }
}

/// Version that a node reports: that of these crates, with the commit if cargo has fetched them from git, as in
/// `0.2.0+5f2c81d`. The variable `RIVVEN_VERSION` replaces it when they are compiled.
pub const VERSION: &str = match option_env!("RIVVEN_VERSION") {
    Some(version) => version,
    None => env!("CARGO_PKG_VERSION"),
};
