//! Defects that a test plants, to check that a simulation finds them.

#[cfg(not(test))]
pub(crate) use rivven_types::internal::is_planted;

#[cfg(test)]
thread_local! {
    /// Defect of the current test. The model of this crate needs no special build for it.
    pub(crate) static PLANTED: std::cell::Cell<&'static str> = const { std::cell::Cell::new("") };
}

#[cfg(test)]
pub(crate) fn is_planted(defect: &str) -> bool {
    PLANTED.get() == defect
}
