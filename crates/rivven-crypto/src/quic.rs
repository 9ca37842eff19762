//! QUIC cryptography that quinn leaves to its user: RFC 9001, and the keys of an endpoint.

#[cfg(feature = "quic")]
mod endpoint;
pub(crate) mod packet;
#[cfg(feature = "quic")]
mod retry;
#[cfg(feature = "quic")]
mod session;
#[cfg(test)]
mod tests;

#[cfg(feature = "quic")]
pub(crate) use endpoint::{ResetKey, TokenKey};
#[cfg(feature = "quic")]
pub use session::Negotiated;
#[cfg(feature = "quic")]
pub(crate) use session::{Client, Server};

/// Supported version of QUIC (RFC 9000).
#[cfg(feature = "quic")]
pub(crate) const VERSION: u32 = 1;
