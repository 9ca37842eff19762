//! Calls of operators, and their messages. `docs/formats/cluster.md` describes them.

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Method, Request, header::HeaderMap};
use rivven_cluster::{
    identity::Rights,
    transport::{
        admission::{Cost, Declaration},
        identity::{Role, Roles},
        methods,
    },
};
use serde::{Deserialize, Serialize};

use crate::{access::check::OverQuic, server::MAX_HEADER_BYTES, service::MAX_BODY_BYTES};

/// Maximum size of one part of an answer: 1 MiB.
pub(crate) const MAX_PART_BYTES: usize = 1 << 20;

/// Maximum size of a request. A body that is slightly too long still reaches the check that explains the limit.
const MAX_REQUEST: usize = 2 * MAX_BODY_BYTES + MAX_HEADER_BYTES;

/// Maximum size of a part with its header, or of the first part with the headers of the answer.
const MAX_ANSWER: usize = MAX_PART_BYTES + MAX_HEADER_BYTES;

/// Roles of those outside the cluster. The permission of each request is checked when it is routed.
const OUTSIDERS: Roles = Roles::of(&[Role::Operator, Role::Client]);

methods! {
    /// Request of the admin API by the holder of a certificate of an operator or client.
    pub AdminRequest = 0x0401, "admin.request", Client, MAX_REQUEST => MAX_ANSWER, RemoteRequest => RemoteAnswer, OUTSIDERS, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::checks_each_item(Cost::CORE_WRITE);
    };
    /// Requests the next part of an answer, by the number in [`AnswerPart::next`]. An unknown number is rejected with
    /// `unknown-answer`.
    pub ContinueAnswer = 0x0402, "admin.continue", Client, 16 => MAX_ANSWER, u64 => AnswerPart, OUTSIDERS, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::open(Cost::CORE_WRITE);
    };
}

/// HTTP request of the admin API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteRequest {
    /// Method, such as `GET`.
    pub method: String,
    /// Path with query, such as `/v1/status`.
    pub target: String,
    /// Names and values of headers. `Host` and `Authorization` are not needed.
    pub headers: Vec<(String, Bytes)>,
    /// Body; empty if the request has none.
    pub body: Bytes,
}

/// HTTP answer of the admin API, with the first part of its body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteAnswer {
    /// Status code.
    pub status: u16,
    /// Names and values of headers.
    pub headers: Vec<(String, Bytes)>,
    /// First part of the body.
    pub part: AnswerPart,
}

/// Part of the body of an answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnswerPart {
    /// Next bytes of the body, at most 1 MiB. Empty if there were none for some seconds.
    pub bytes: Bytes,
    /// Number with which to request the next part; `None` at the end of the body.
    pub next: Option<u64>,
}

impl RemoteRequest {
    /// HTTP request of the caller with `rights`.
    pub(super) fn into_http(self, rights: &Rights) -> Result<Request<Full<Bytes>>, hyper::http::Error> {
        let mut request = Request::builder()
            .method(Method::from_bytes(self.method.as_bytes())?)
            .uri(self.target)
            .extension(OverQuic(rights.sender().cloned()));
        for (name, value) in self.headers {
            request = request.header(name, value.as_ref());
        }
        request.body(Full::new(self.body))
    }
}

/// Names and values of `headers`.
pub(super) fn header_list(headers: &HeaderMap) -> Vec<(String, Bytes)> {
    let pair = |(name, value): (&hyper::header::HeaderName, &hyper::header::HeaderValue)| {
        (name.as_str().to_owned(), Bytes::copy_from_slice(value.as_bytes()))
    };
    headers.iter().map(pair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(method: &str, target: &str, header: (&str, &str)) -> RemoteRequest {
        RemoteRequest {
            method: method.to_owned(),
            target: target.to_owned(),
            headers: vec![(header.0.to_owned(), Bytes::copy_from_slice(header.1.as_bytes()))],
            body: Bytes::new(),
        }
    }

    #[test]
    fn only_valid_http_becomes_a_request_over_quic() {
        let valid = request("GET", "/v1/kv/a?limit=1", ("accept", "text/event-stream"));
        let made = valid.into_http(&Rights::MEMBER).unwrap();
        assert_eq!(made.uri().query(), Some("limit=1"));
        assert_eq!(made.headers()["accept"], "text/event-stream");
        assert!(made.extensions().get::<OverQuic>().is_some());
        for (method, target, header) in [
            ("G T", "/", ("a", "b")),
            ("GET", "/ /", ("a", "b")),
            ("GET", "/", ("a b", "c")),
            ("GET", "/", ("a", "b\r\nc: d")),
        ] {
            let bad = request(method, target, header);
            assert!(bad.clone().into_http(&Rights::MEMBER).is_err(), "{bad:?}");
        }
    }

    /// The bytes are part of the wire format, see `docs/formats/cluster.md`.
    #[test]
    fn the_bytes_of_a_request_and_its_answer_stay() {
        let asked = request("GET", "/v1/status", ("accept", "*"));
        let bytes = postcard::to_vec(&asked).unwrap();
        assert_eq!(bytes, b"\x03GET\x0a/v1/status\x01\x06accept\x01*\x00");
        let part = AnswerPart {
            bytes: Bytes::from_static(b"{}"),
            next: Some(300),
        };
        let answer = RemoteAnswer {
            status: 200,
            headers: Vec::new(),
            part,
        };
        let bytes = postcard::to_vec(&answer).unwrap();
        assert_eq!(bytes, b"\xc8\x01\x00\x02{}\x01\xac\x02");
    }
}
