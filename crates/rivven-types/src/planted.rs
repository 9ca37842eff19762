//! Defects that a test plants, to check that the simulation finds them.

/// Whether the defect of this name is planted: the variable `RIVVEN_DEFECT` names it. Only in a build with
/// `--cfg rivven_planted_defects`, which no feature and no profile sets.
#[must_use]
#[cfg(rivven_planted_defects)]
pub fn is_planted(defect: &str) -> bool {
    extern crate std;
    static PLANTED: std::sync::OnceLock<Option<std::string::String>> = std::sync::OnceLock::new();
    PLANTED
        .get_or_init(|| std::env::var("RIVVEN_DEFECT").ok())
        .as_deref()
        == Some(defect)
}

/// Whether the defect of this name is planted: never, without `--cfg rivven_planted_defects`.
#[must_use]
#[inline(always)]
#[cfg(not(rivven_planted_defects))]
pub const fn is_planted(_defect: &str) -> bool {
    false
}
