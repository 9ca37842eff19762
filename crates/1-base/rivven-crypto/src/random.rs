//! Random bytes from the operating system.

/// The operating system returned no random bytes.
///
/// Nothing was created. This happens if a sandbox forbids the `getrandom` system call; allow it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the operating system gave no randomness; allow the getrandom system call")]
pub struct EntropyError;

impl EntropyError {
    /// Stable code in kebab case.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        "no-entropy"
    }
}

/// Returns `N` random bytes from the operating system.
///
/// # Errors
/// [`EntropyError`] if the operating system returns none.
pub fn random_bytes<const N: usize>() -> Result<[u8; N], EntropyError> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|_| EntropyError)?;
    Ok(bytes)
}
