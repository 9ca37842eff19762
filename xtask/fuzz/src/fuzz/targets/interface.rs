//! Interface between the fuzzer and its targets.

/// Code that reads untrusted bytes.
pub(crate) trait Target {
    /// Valid inputs, which are mutated.
    fn corpus(&self) -> Vec<Vec<u8>>;

    /// Reads one input. Returns `false` if a property is violated; a panic is always a failure.
    fn feed(&mut self, input: &[u8]) -> bool;
}
