//! Settings of the connections of a server.

use std::time::Duration;

/// Longest wait for the headers of a request to the admin API, including the idle time of a persistent connection.
///
/// Load balancers usually reuse a connection for 60 s, and fail a request if the server has closed it before.
pub(crate) const HEADER_TIMEOUT: Duration = Duration::from_secs(75);
/// Longest wait for the headers of a request to the health endpoints, including idle time.
pub(crate) const HEALTH_HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of the request line and the headers, in bytes.
pub const MAX_HEADER_BYTES: usize = 64 * 1024;
/// Maximum number of headers in a request.
pub(crate) const MAX_HEADERS: usize = 64;

/// Encryption of the connections of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encryption {
    /// Plain HTTP only.
    None,
    /// Plain HTTP, or TLS if the client begins with it.
    Optional,
    /// TLS only, except over loopback. Requests need a certificate or a token, except for the health endpoints.
    Required,
}

/// Settings of a server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectionPolicy {
    /// Longest wait for the headers of a request.
    pub(crate) headers: Duration,
    pub(crate) encryption: Encryption,
}

impl ConnectionPolicy {
    pub(crate) const ADMIN: Self = Self {
        headers: HEADER_TIMEOUT,
        encryption: Encryption::Optional,
    };
    pub(crate) const ADMIN_TLS: Self = Self {
        encryption: Encryption::Required,
        ..Self::ADMIN
    };
    pub(crate) const HEALTH: Self = Self {
        headers: HEALTH_HEADER_TIMEOUT,
        encryption: Encryption::None,
    };
}
