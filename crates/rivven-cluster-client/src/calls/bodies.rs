//! Encodes and decodes the request and the answer of a [`Call`], and gives each failure its code and its outcome.

use std::fmt::Display;

use bytes::Bytes;
use rivven_transport::Rejection;
use rivven_types::{Code, Explanation, codes};

use super::{
    codec,
    declaration::{Call, CallSpec},
};
use crate::error::program::Error;

/// Encodes `request`.
///
/// # Errors
/// It cannot be encoded, or exceeds its limit. Not done.
pub fn encode_request<C: Call>(request: &C) -> Result<Vec<u8>, Error> {
    let spec = CallSpec::of::<C>();
    let body = codec::encode(request);
    let body = body.map_err(|error| {
        failure(
            codes::MALFORMED_REQUEST,
            spec,
            "request cannot be encoded",
            &error,
        )
    })?;
    check_size(codes::REQUEST_TOO_LARGE, spec, "request", &body)?;
    Ok(body)
}

/// Decodes a request.
///
/// # Errors
/// It has another type, or exceeds its limit. Not done.
pub fn decode_request<C: Call>(body: &[u8]) -> Result<C, Rejection> {
    let spec = CallSpec::of::<C>();
    check_size(codes::REQUEST_TOO_LARGE, spec, "request", body)?;
    let what = "request does not fit the type of its handler";
    codec::decode(body).map_err(|error| failure(codes::MALFORMED_REQUEST, spec, what, &error).into())
}

/// Encodes the answer of a handler.
///
/// # Errors
/// It cannot be encoded, or exceeds its limit. The outcome is unknown.
pub fn encode_answer<C: Call>(answer: &C::Answer) -> Result<Bytes, Rejection> {
    let spec = CallSpec::of::<C>();
    let body = codec::encode(answer);
    let body = body.map_err(|error| {
        failure(
            codes::MALFORMED_RESPONSE,
            spec,
            "answer cannot be encoded",
            &error,
        )
    })?;
    check_size(codes::RESPONSE_TOO_LARGE, spec, "answer", &body)?;
    Ok(body.into())
}

/// Decodes an answer.
///
/// # Errors
/// It has another type. The outcome is unknown, because the handler has run.
pub fn decode_answer<C: Call>(body: &[u8]) -> Result<C::Answer, Error> {
    let spec = CallSpec::of::<C>();
    let what = "handler has run, but its answer does not fit the type of the caller";
    codec::decode(body).map_err(|error| failure(codes::MALFORMED_RESPONSE, spec, what, &error).into())
}

fn failure(code: Code, spec: CallSpec, what: &str, cause: &dyn Display) -> Explanation {
    Explanation::new(code, format_args!("{}: the {what}: {cause}", spec.name))
}

fn check_size(code: Code, spec: CallSpec, what: &str, body: &[u8]) -> Result<(), Explanation> {
    let CallSpec { name, max_bytes, .. } = spec;
    if body.len() <= max_bytes {
        return Ok(());
    }
    let cause = format!(
        "{name}: the {what} has {} bytes, and the limit is {max_bytes}",
        body.len()
    );
    Err(Explanation::new(code, cause).with_remedy("send less, or raise `MAX_BYTES` of the call"))
}
