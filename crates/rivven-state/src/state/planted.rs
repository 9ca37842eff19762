//! Defects that a test plants, to check that the model of the replicas finds them.

#[cfg(test)]
thread_local! {
    /// Defect of the current search.
    pub(crate) static PLANTED: std::cell::Cell<&'static str> = const { std::cell::Cell::new("") };
}

#[cfg(test)]
pub(crate) fn is_planted(defect: &str) -> bool {
    PLANTED.get() == defect
}

/// Whether the defect of this name is planted: never, outside the unit tests.
#[cfg(not(test))]
pub(crate) const fn is_planted(_defect: &str) -> bool {
    false
}
