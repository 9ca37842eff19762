//! Defects that tests inject on purpose, to prove that the model check of the replicas finds them.

#[cfg(test)]
thread_local! {
    /// Name of the defect that is injected for the current model check.
    pub(crate) static PLANTED: std::cell::Cell<&'static str> = const { std::cell::Cell::new("") };
}

#[cfg(test)]
pub(crate) fn is_planted(defect: &str) -> bool {
    PLANTED.get() == defect
}

/// Whether a test has injected the named defect. Always `false` outside the unit tests.
#[cfg(not(test))]
pub(crate) const fn is_planted(_defect: &str) -> bool {
    false
}
