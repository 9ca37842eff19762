//! Header `Rivven-Founding`, with which a caller can check that it still talks to the same cluster.
//!
//! A *founding* is the creation of a cluster, and has a unique id. In a response, the header holds the founding id of
//! the answering node. In a request, the header holds the founding id that the caller expects.

use data_encoding::HEXLOWER;
use hyper::{HeaderMap, Response, header::HeaderValue};
use rivven_cluster::Cluster;
use rivven_types::{ErrorClass, InstanceId, codes};

use crate::error::{ApiError, Body};

/// Name of the header, as the OpenAPI document writes it.
pub(crate) const NAME: &str = "Rivven-Founding";

const HEADER: &str = "rivven-founding";

/// Adds the header `Rivven-Founding` to `response`, unless the node belongs to no cluster yet.
pub(crate) fn named(cluster: &Cluster, mut response: Response<Body>) -> Response<Body> {
    let own = cluster.foundings().into_iter().next();
    if let Some(own) = own.and_then(|id| HeaderValue::try_from(text_of(id)).ok()) {
        response.headers_mut().insert(HEADER, own);
    }
    response
}

/// Same as `id.to_string()`, which formats each byte separately.
fn text_of(id: InstanceId) -> String {
    let mut text = String::with_capacity(36);
    HEXLOWER.encode_append(&id.to_bytes(), &mut text);
    for at in [8, 13, 18, 23] {
        text.insert(at, '-');
    }
    text
}

/// Checks that this node belongs to the cluster that the caller expects.
///
/// The request header `Rivven-Founding` holds the id that the expected cluster got when it was created. The check
/// accepts the node's current id, and the ids that the cluster had before a recovery. It refuses all other ids.
pub(crate) fn check(cluster: &Cluster, headers: &HeaderMap) -> Result<(), ApiError> {
    for value in headers.get_all(HEADER) {
        let Some(expected) = value.to_str().ok().and_then(|text| text.parse().ok()) else {
            let message = format!("the header {NAME} is no UUID");
            let remedy = "send the value of an earlier answer";
            return Err(ApiError::new(codes::BAD_PARAMETER, message, remedy));
        };
        let foundings = cluster.foundings();
        let refusal = |code, own: &str| {
            let message = format!("the request expects founding {expected}, and this node {own}");
            let remedy = "ask another node; to use a new cluster, forget the revisions, leases and tokens of the earlier one";
            ApiError::new(code, message, remedy)
        };
        return Err(match foundings.first() {
            _ if foundings.contains(&expected) => continue,
            Some(own) => {
                let own = format!("belongs to another cluster, with founding {own}");
                // The node is well, so the conflict is the caller's.
                refusal(codes::OTHER_FOUNDING, &own).of_class(ErrorClass::Conflict)
            }
            None => refusal(codes::NOT_READY, "belongs to no cluster yet"),
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_shows_an_id_as_everything_else_does() {
        let id = InstanceId::from_bytes(*b"\x00\x01\xab\xff456789abcdef");
        assert_eq!(text_of(id), id.to_string());
    }
}
