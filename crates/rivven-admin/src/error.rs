//! Error answers of the API.

use std::{any::Any, convert::Infallible, fmt::Display};

use http_body_util::{BodyExt as _, Empty, Full, combinators::UnsyncBoxBody};
use hyper::{
    Response, StatusCode,
    body::{Body as _, Bytes},
    header::{ALLOW, CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue, RETRY_AFTER},
};
use rivven_cluster::{ReadError, locks::LockError, raft};
use rivven_types::{Code, ErrorClass, Explain, Explanation, codes};
use serde::{Deserialize, Serialize};

/// Body of an answer: complete, or streamed.
pub(crate) type Body = UnsyncBoxBody<Bytes, Infallible>;

/// Media type of JSON bodies.
pub(crate) const JSON: &str = "application/json";

/// Media type of server-sent events.
pub(crate) const EVENT_STREAM: &str = "text/event-stream";

/// Media type of values and backups.
pub(crate) const BYTES: &str = "application/octet-stream";

/// Media type of health checks.
pub(crate) const TEXT: &str = "text/plain; charset=utf-8";

/// Media type of the page for browsers.
pub(crate) const HTML: &str = "text/html";

/// Media type of pictures.
pub(crate) const SVG: &str = "image/svg+xml";

/// Media type of the Prometheus text format.
pub(crate) const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Result of a request.
pub(crate) type Answer = Result<Response<Body>, ApiError>;

/// JSON body of every error answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorBody {
    /// Stable code in kebab case, listed in `docs/errors.md`.
    pub code: String,
    /// Cause of the error.
    pub message: String,
    /// Remedy.
    pub remedy: String,
}

impl From<Explanation> for ErrorBody {
    fn from(explanation: Explanation) -> Self {
        let remedy = explanation.remedy_or_default();
        Self {
            code: explanation.code,
            message: explanation.cause,
            remedy: remedy.unwrap_or_else(|| "correct the request".to_owned()),
        }
    }
}

impl Explain for ErrorBody {
    fn explain(&self) -> Explanation {
        Explanation::from_message(&self.code, &self.message).with_remedy(&self.remedy)
    }
}

/// Error answer. The class of its code decides the status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ApiError {
    pub(crate) explanation: Explanation,
    /// Headers that the status requires.
    headers: Vec<(HeaderName, HeaderValue)>,
}

impl<E: Explain + 'static> From<E> for ApiError {
    fn from(error: E) -> Self {
        let mut explanation = match failed_read(&error) {
            // The code of the refusal, such as `request-quota`, decides the status, and not `query-refused`.
            Some(ReadError::Raft(raft::ReadError::Refused(refusal))) => refusal.explain(),
            _ => error.explain(),
        };
        // Clients of the API do not see the calls between nodes.
        if explanation.code == codes::MAYBE_EXECUTED {
            explanation.code = codes::UNKNOWN_OUTCOME.into();
        }
        Self {
            explanation,
            headers: Vec::new(),
        }
    }
}

/// Error of a read of keys that `error` is or contains.
fn failed_read(error: &dyn Any) -> Option<&ReadError> {
    #[cfg(feature = "streams")]
    if let Some(rivven_group::GroupError::Read(read)) = error.downcast_ref::<rivven_group::GroupError>() {
        return Some(read);
    }
    match error.downcast_ref::<LockError>() {
        Some(LockError::Read(read)) => Some(read),
        _ => error.downcast_ref(),
    }
}

impl ApiError {
    pub(crate) fn new(code: Code, cause: impl Display, remedy: impl Display) -> Self {
        Explanation::new(code, cause).with_remedy(remedy).into()
    }

    pub(crate) fn unknown_path() -> Self {
        Self::new(
            codes::UNKNOWN_PATH,
            "nothing is served at this path",
            "GET /v1/openapi.json lists the paths",
        )
    }

    /// Error for a method that the path does not accept; `allow` lists those that it does (RFC 9110, section 15.5.6).
    pub(crate) fn method_not_allowed(allow: &str) -> Self {
        let error = Self::new(
            codes::METHOD_NOT_ALLOWED,
            "this path does not accept that method",
            format!("use one of: {allow}"),
        );
        // Names of methods are valid in every header.
        match HeaderValue::from_str(allow) {
            Ok(allow) => error.with(ALLOW, allow),
            Err(_) => error,
        }
    }

    pub(crate) fn too_large(limit: usize) -> Self {
        Self::new(
            codes::BODY_TOO_LARGE,
            format!("the request body is longer than {limit} bytes, a fixed limit"),
            "send less, or split the value over several keys",
        )
    }

    pub(crate) fn with_remedy(mut self, remedy: impl Display) -> Self {
        self.explanation = self.explanation.with_remedy(remedy);
        self
    }

    /// For a request in which the code has another meaning than elsewhere.
    pub(crate) fn of_class(mut self, class: ErrorClass) -> Self {
        self.explanation.class = class;
        self
    }

    pub(crate) fn with(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.push((name, value));
        self
    }

    pub(crate) fn status(&self) -> StatusCode {
        StatusCode::from_u16(self.explanation.class.http_status())
            .unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    pub(crate) fn body(&self) -> ErrorBody {
        self.explanation.clone().into()
    }

    pub(crate) fn into_response(self) -> Response<Body> {
        let mut response = json(self.status(), &self.body());
        response.headers_mut().extend(self.headers);
        // A quota that tells no time is a rate per second.
        if self.explanation.class == ErrorClass::Throttled {
            response
                .headers_mut()
                .entry(RETRY_AFTER)
                .or_insert(HeaderValue::from(1));
        }
        response
    }
}

pub(crate) fn ok<T: Serialize>(value: &T) -> Answer {
    Ok(json(StatusCode::OK, value))
}

/// Response with a JSON body. It ends in a newline, for terminals.
pub(crate) fn json<T: Serialize>(status: StatusCode, value: &T) -> Response<Body> {
    match serde_json::to_vec(value) {
        Ok(mut bytes) => {
            bytes.push(b'\n');
            plain(status, JSON, bytes)
        }
        // Serialization fails only for maps whose keys are not text, and no body has one.
        Err(_) => plain(
            StatusCode::INTERNAL_SERVER_ERROR,
            JSON,
            &br#"{"code":"internal","message":"the answer could not be encoded","remedy":"report this"}"#[..],
        ),
    }
}

pub(crate) fn plain(
    status: StatusCode,
    content_type: &'static str,
    body: impl Into<Bytes>,
) -> Response<Body> {
    let mut response = Response::new(Full::new(body.into()).boxed_unsync());
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

pub(crate) fn has_type(response: &Response<Body>, media_type: &str) -> bool {
    let declared = response.headers().get(CONTENT_TYPE);
    declared.is_some_and(|declared| declared == media_type)
}

/// Response to HEAD: that to GET without its body, but with its length (RFC 9110, section 9.3.2).
pub(crate) fn without_body(response: Response<Body>) -> Response<Body> {
    let (mut head, body) = response.into_parts();
    if let Some(length) = body.size_hint().exact() {
        head.headers.entry(CONTENT_LENGTH).or_insert(length.into());
    }
    Response::from_parts(head, Empty::new().boxed_unsync())
}

#[cfg(test)]
mod tests {
    use rivven_cluster::keys::Refusal;

    use super::*;

    #[test]
    fn a_refused_read_has_the_code_and_the_status_of_its_refusal() {
        for (code, status) in [(codes::REQUEST_QUOTA, 429), (codes::LEASE_NOT_OWNED, 403)] {
            let read = ReadError::Raft(raft::ReadError::Refused(Refusal::new(code, "cause")));
            let mut errors = vec![ApiError::from(read.clone())];
            #[cfg(feature = "streams")]
            errors.push(rivven_group::GroupError::Read(read.clone()).into());
            errors.push(LockError::Read(read).into());
            for error in errors {
                assert_eq!(error.explanation.code, code.as_str());
                assert_eq!(error.status().as_u16(), status);
            }
        }
    }
}
