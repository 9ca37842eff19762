//! QUIC cryptography that quinn leaves to its user: RFC 9001, and the keys of an endpoint.

mod endpoint;
pub(crate) mod packet;
mod retry;
mod session;
#[cfg(test)]
mod tests;

pub(crate) use endpoint::{ResetKey, TokenKey};
pub use session::Negotiated;
pub(crate) use session::{Client, Server};

/// Supported version of QUIC (RFC 9000).
pub(crate) const VERSION: u32 = 1;
