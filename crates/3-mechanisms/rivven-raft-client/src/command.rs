//! Commands as the log stores them: a namespace and bytes.

pub(super) mod client;
mod namespace;

use std::fmt;

use bytes::Bytes;
use rivven_types::internal::encoding;
use serde::de::DeserializeOwned;

pub use client::{Client, ClientCommand, encode};
pub use namespace::{
    NAMESPACE_APPLICATION, NAMESPACE_CLIENT, NAMESPACE_SESSION, NAMESPACE_SYSTEM, Namespace,
};

/// Command in the log: its namespace and its encoded bytes.
#[derive(Clone, PartialEq, Eq)]
pub struct LogCommand {
    /// Namespace, which decides how the body is decoded.
    pub namespace: u16,
    /// Encoded command.
    pub body: Bytes,
}

impl fmt::Display for LogCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes for namespace {}", self.body.len(), self.namespace)
    }
}

impl fmt::Debug for LogCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The content of commands must not appear in log files.
        fmt::Display::fmt(self, f)
    }
}

/// Size limit in bytes of an encoded command. Larger commands are refused before they are proposed.
pub const MAX_COMMAND_BYTES: usize = 4 << 20;

/// Decodes a value that must fill `bytes`. postcard ignores what follows a value, such as a field that another release
/// has appended.
///
/// # Errors
/// The bytes are not exactly one value of this type.
pub(crate) fn decode_exact<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    match encoding::take_from_bytes(bytes).map_err(|error| error.to_string())? {
        (value, []) => Ok(value),
        (_, rest) => Err(format!("{} bytes follow its last known field", rest.len())),
    }
}
