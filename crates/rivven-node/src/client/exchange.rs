//! Request and answer, whatever carries them.

use bytes::Bytes;
use hyper::{HeaderMap, Method, StatusCode, header::HeaderName};

/// Maximum size of an answer: 512 MiB, for the assignments of a million partitions.
pub(super) const MAX_ANSWER: usize = 512 << 20;

/// Request.
pub(super) struct Ask<'a> {
    pub(super) method: Method,
    /// Path with query.
    pub(super) path: &'a str,
    pub(super) header: Option<(HeaderName, &'static str)>,
    pub(super) body: Bytes,
}

impl<'a> Ask<'a> {
    pub(super) const fn get(path: &'a str) -> Self {
        Self {
            method: Method::GET,
            path,
            header: None,
            body: Bytes::new(),
        }
    }
}

pub(super) struct Answer {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}
