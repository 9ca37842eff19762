//! [`Entity`] and [`Handle`]: the traits that a program implements for a type of entity.

use std::time::Duration;

use serde::{Serialize, de::DeserializeOwned};

use crate::{
    calls::{Call, Context},
    error::program::Result,
};

/// Stored value with an id, which changes only through its [handlers](Handle), one call at a time.
///
/// An entity begins as `Self::default()`. Its state is the JSON in the key `rivven/entities/NAME/ID`, of at most 1 MiB. A
/// field that the stored JSON lacks gets its value from `Self::default()`, and fields that this release does not know are
/// kept.
///
/// ```text
/// #[derive(Default, Serialize, Deserialize)]
/// struct Room { lines: Vec<String> }
///
/// impl Entity for Room {
///     const NAME: &str = "rooms";
/// }
/// ```
pub trait Entity: Default + Serialize + DeserializeOwned + Send + 'static {
    /// Name of the type in every release, and of its set of shards: letters, digits, `.`, `-` and `_`.
    const NAME: &'static str;
    /// Number of shards over which the entities are spread. It never changes: choose about ten times the largest number of
    /// nodes. Default: 32; at most 4,096.
    const SHARDS: u32 = 32;
    /// Time without a call after which the owner drops an entity from its memory. Default: 30 s.
    const IDLE: Duration = Duration::from_secs(30);
}

/// Handler of the call `C` for a type of entity.
#[diagnostic::on_unimplemented(
    message = "the entity `{Self}` has no handler for the call `{C}`",
    note = "write `impl Handle<{C}> for {Self}`"
)]
pub trait Handle<C: Call>: Entity {
    /// Changes the entity, and returns the answer. The caller gets it once both are stored.
    ///
    /// A handler whose change could not be stored runs again. So its effects outside the cluster's entities may repeat.
    ///
    /// # Errors
    /// The caller gets the error, and the entity is as it was before the call. The same holds after a panic.
    fn handle(&mut self, call: C, cx: Context) -> impl Future<Output = Result<C::Answer>> + Send;
}
