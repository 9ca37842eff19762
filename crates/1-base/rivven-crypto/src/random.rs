//! Random bytes from the operating system.

use rivven_types::explain;

/// The operating system returned no random bytes.
///
/// Nothing was created. This happens if a sandbox forbids the `getrandom` system call; allow it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub struct EntropyError;

explain! {
    impl EntropyError -> &'static str {
        Self => NO_ENTROPY("the operating system gave no randomness")
            remedy("allow the getrandom system call"),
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
