//! Endpoint as a client sees it.

use std::{borrow::Cow, fmt::Display, marker::PhantomData};

use hyper::Method;

use super::route::split;

/// Endpoint that answers with the body `A` to a request with the body `Q`.
#[derive(Debug)]
pub struct Endpoint<A, Q = ()> {
    /// Method of the request.
    pub method: Method,
    /// Path, with the query.
    pub target: Cow<'static, str>,
    bodies: PhantomData<fn(Q) -> A>,
}

impl<A, Q> Endpoint<A, Q> {
    pub(super) const fn new(method: Method, path: &'static str) -> Self {
        Self {
            method,
            target: Cow::Borrowed(path),
            bodies: PhantomData,
        }
    }

    /// Fills in the parameter of the path. The caller percent-encodes it.
    #[must_use]
    pub fn at(mut self, argument: impl Display) -> Self {
        if let Some((before, _, after)) = split(&self.target) {
            self.target = format!("{before}{argument}{after}").into();
        }
        self
    }

    /// Same request, whose answer is read as a `B`, such as a page of an `A`.
    #[must_use]
    pub fn answering<B>(self) -> Endpoint<B, Q> {
        Endpoint {
            method: self.method,
            target: self.target,
            bodies: PhantomData,
        }
    }

    /// Appends parameters such as `a=1&b=2` to the query. The caller percent-encodes them.
    #[must_use]
    pub fn query(mut self, parameters: impl Display) -> Self {
        let separator = if self.target.contains('?') { '&' } else { '?' };
        self.target = format!("{}{separator}{parameters}", self.target).into();
        self
    }
}
