//! Feature levels: a new log format is used only after every member supports it and an operator has finalised
//! its level.

use std::collections::BTreeMap;

use rivven_kv::Refusal;
use rivven_types::codes;

/// Feature that covers the formats of this library.
pub const RIVVEN_FEATURE: &str = "rivven";

/// Highest level of [`RIVVEN_FEATURE`] that this release supports.
pub const RIVVEN_LEVEL: u32 = 10;

/// Level of [`RIVVEN_FEATURE`] that every member supports, because the transport refuses the releases that do not.
/// A group that is below it finalises it by itself.
pub const BASE_LEVEL: u32 = 9;

/// Maximum number of features with a finalised level.
pub const MAX_FEATURES: usize = 64;

/// Longest name of a feature, in bytes.
const MAX_NAME_BYTES: usize = 64;

/// Feature levels by feature name.
pub type Levels = BTreeMap<String, u32>;

/// Feature levels that this node supports and that the group has finalised.
#[derive(Clone, Debug)]
pub struct Features {
    /// Levels of this node's release. Not replicated.
    supported: Levels,
    /// Replicated levels.
    finalized: Levels,
    /// See [`StateMachine::HAS_FEATURES`](crate::StateMachine::HAS_FEATURES).
    of_application: bool,
    /// Accept finalised levels that this node does not support.
    accept_unsupported: bool,
}

impl Default for Features {
    fn default() -> Self {
        Self {
            supported: Levels::from([(RIVVEN_FEATURE.to_owned(), RIVVEN_LEVEL)]),
            finalized: Levels::new(),
            of_application: true,
            accept_unsupported: false,
        }
    }
}

impl Features {
    /// Creates the levels of this library plus those of the application.
    pub fn supporting(levels: Levels) -> Self {
        let mut features = Self::default();
        features.supported.extend(levels);
        features
    }

    /// Sets whether the application has, or ever had, features of its own.
    pub const fn of_application(mut self, any: bool) -> Self {
        self.of_application = any;
        self
    }

    /// Accepts every finalised level, to inspect a snapshot without its application.
    pub fn accepting_any() -> Self {
        Self {
            accept_unsupported: true,
            ..Self::default()
        }
    }

    /// Highest level of each feature that this node supports.
    pub const fn supported(&self) -> &Levels {
        &self.supported
    }

    /// Finalised level of each feature.
    pub const fn finalized(&self) -> &Levels {
        &self.finalized
    }

    /// Finalised level of [`RIVVEN_FEATURE`].
    pub fn rivven_level(&self) -> u32 {
        self.finalized.get(RIVVEN_FEATURE).copied().unwrap_or(0)
    }

    /// Finalises a level. Levels never decrease.
    ///
    /// A leader of the first release does not check whether the members support a level before it writes it
    /// to the log. Members of that release without support stop at such an entry permanently. If no member
    /// can have continued past it, the level has never taken effect, and the command is refused so that the
    /// log can still be applied.
    ///
    /// # Errors
    /// Outer error: other members use the level and this node does not support it. Inner error: nothing was
    /// changed.
    pub(super) fn finalize(
        &mut self,
        feature: &str,
        level: u32,
        checked: bool,
    ) -> Result<Result<u32, Refusal>, String> {
        if !self.finalized.contains_key(feature) && self.finalized.len() >= MAX_FEATURES {
            let message = format!("{MAX_FEATURES} features are finalised, a fixed limit; use one of them");
            return Ok(Err(Refusal::new(codes::TOO_MANY_FEATURES, message)));
        }
        if !checked && !self.survived_first_release(feature, level) {
            let message =
                format!("no member supports level {level} of feature `{feature}`; upgrade every member");
            return Ok(Err(Refusal::new(codes::FEATURE_NOT_SUPPORTED, message)));
        }
        let finalized = self.finalized.entry(feature.to_owned()).or_insert(level);
        *finalized = level.max(*finalized);
        let finalized = *finalized;
        self.check_supported()?;
        Ok(Ok(finalized))
    }

    /// Whether a member of the first release can have continued past this level.
    fn survived_first_release(&self, feature: &str, level: u32) -> bool {
        match feature {
            RIVVEN_FEATURE => level <= 1,
            _ => level == 0 || self.of_application,
        }
    }

    /// Replaces the finalised levels with those of a snapshot.
    ///
    /// # Errors
    /// This node does not support one of the levels.
    pub(super) fn restore(&mut self, finalized: Levels) -> Result<(), String> {
        self.finalized = finalized;
        self.check_supported()
    }

    /// Refuses a command that needs a level which is not finalised.
    ///
    /// # Errors
    /// The level is not finalised.
    pub fn check(&self, required: Option<(&str, u32)>) -> Result<(), Refusal> {
        let Some((feature, needed)) = required else {
            return Ok(());
        };
        let finalized = self.finalized.get(feature).copied().unwrap_or(0);
        if finalized >= needed {
            return Ok(());
        }
        let message = format!(
            "this needs level {needed} of feature `{feature}`, and {finalized} is finalised; upgrade every \
             member, then finalise the level"
        );
        Err(Refusal::new(codes::FEATURE_NOT_FINALIZED, message))
    }

    fn check_supported(&self) -> Result<(), String> {
        for (feature, level) in &self.finalized {
            let supported = self.supported.get(feature).copied().unwrap_or(0);
            if *level > supported && !self.accept_unsupported {
                return Err(format!(
                    "level {level} of feature `{feature}` is finalised, and this release supports {supported}; \
                     upgrade this node"
                ));
            }
        }
        Ok(())
    }
}

/// Refuses invalid feature names and level 0.
pub(super) fn check_level(feature: &str, level: u32) -> Result<(), Refusal> {
    if feature.is_empty() || feature.len() > MAX_NAME_BYTES {
        let message = format!("a feature's name has 1 to {MAX_NAME_BYTES} bytes");
        return Err(Refusal::new(codes::INVALID_FEATURE, message));
    }
    if level == 0 {
        let message = format!("every release supports level 0 of feature `{feature}`; finalise 1 or more");
        return Err(Refusal::new(codes::INVALID_FEATURE, message));
    }
    Ok(())
}
