//! Fields that were appended to a message or a record after its first release.

use serde::{Deserialize, Deserializer};

/// Reads a last field that the bytes may end before, for `#[serde(deserialize_with)]`. A missing field has its default.
///
/// # Errors
/// None: postcard does not tell a missing field from an invalid one.
pub fn appended<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(deserializer).unwrap_or_default())
}
