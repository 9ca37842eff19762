//! Feature levels of a node that asks to join. The group refuses it if it lacks a finalised level.

use rivven_kv::Refusal;
use rivven_raft_client::{
    RIVVEN_FEATURE, RIVVEN_LEVEL,
    system::{Features, Levels},
};
use rivven_types::codes;
use serde::{Deserialize, Serialize};

/// Size limit in bytes of feature names in a request. With more, the application's features are left out.
const MAX_NAMES_BYTES: usize = 2 << 10;

/// Feature levels of a node that asks to join. Appended to its request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Joiner {
    levels: Levels,
    /// True if `levels` is complete, so that a missing feature is not supported. Otherwise the support for
    /// application features is unknown.
    whole: bool,
}

impl Joiner {
    /// Levels of this release, without those of the application.
    pub(crate) fn of_release() -> Self {
        Self {
            levels: Levels::from([(RIVVEN_FEATURE.to_owned(), RIVVEN_LEVEL)]),
            whole: false,
        }
    }

    /// Levels of a node that supports these.
    pub(crate) fn of_node(supported: &Levels) -> Self {
        let levels = supported.clone();
        if levels.keys().map(String::len).sum::<usize>() > MAX_NAMES_BYTES {
            return Self::of_release();
        }
        Self { levels, whole: true }
    }

    /// Refuses a node that lacks a finalised level and would therefore stop after joining.
    ///
    /// # Errors
    /// The node lacks a finalised feature level.
    pub(crate) fn check(&self, features: &Features) -> Result<(), Refusal> {
        for (feature, level) in features.finalized() {
            let supported = self.levels.get(feature).copied();
            let Some(supported) = supported.or(self.whole.then_some(0)).filter(|own| own < level) else {
                continue;
            };
            let release = match feature.as_str() {
                RIVVEN_FEATURE => concat!("rivven ", env!("CARGO_PKG_VERSION"), " or later"),
                _ => "the release of your program that the members run",
            };
            let message = format!(
                "the cluster uses level {level} of feature `{feature}`, and this node supports {supported}; start it \
                 with {release}"
            );
            return Err(Refusal::new(codes::RELEASE_TOO_OLD, message));
        }
        Ok(())
    }
}
