//! Check of requests that a browser sends with a client certificate.

use hyper::{
    HeaderMap,
    header::{AUTHORIZATION, HOST, HeaderName, ORIGIN},
};
use rivven_types::codes;

use crate::{error::ApiError, server::Connection};

/// Relation of the page that made a browser send a request to this server (Fetch Metadata, section 2.3).
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Refuses a request that a page of another site made the browser send with the certificate of its user. A page cannot
/// send a token that it does not know.
pub(crate) fn check_site(connection: &Connection, headers: &HeaderMap) -> Result<(), ApiError> {
    let by_certificate = connection.peer().is_some() && !headers.contains_key(AUTHORIZATION);
    if by_certificate && is_cross_site(headers) {
        return Err(ApiError::new(
            codes::CROSS_SITE_REQUEST,
            "a page of another site made the browser send this request",
            "open the page of this node, or use a program other than a browser",
        ));
    }
    Ok(())
}

/// Whether a page of another site made a browser send the request. A browser adds the certificate to such requests too,
/// so the page would act for the operator.
fn is_cross_site(headers: &HeaderMap) -> bool {
    if let Some(site) = headers.get(SEC_FETCH_SITE) {
        return site != "same-origin" && site != "none";
    }
    // Browsers without that header send the origin with every request that may change something.
    let Some(origin) = headers.get(ORIGIN).map(|origin| origin.as_bytes()) else {
        return false;
    };
    let own = headers.get(HOST).map(|host| host.as_bytes());
    origin.strip_prefix(b"https://") != own
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_of_another_site_cannot_use_the_certificate_of_a_browser() {
        for (headers, expected) in [
            ("", false),
            ("sec-fetch-site=same-origin", false),
            ("sec-fetch-site=none", false),
            ("sec-fetch-site=cross-site", true),
            ("sec-fetch-site=same-site", true),
            ("sec-fetch-site=cross-site origin=https://n:1 host=n:1", true),
            ("origin=https://n:1 host=n:1", false),
            ("origin=http://n:1 host=n:1", true),
            ("origin=https://evil.example host=n:1", true),
            ("origin=null host=n:1", true),
            ("origin=https://n:1", true),
        ] {
            let pairs = headers.split_whitespace().filter_map(|pair| pair.split_once('='));
            let headers: HeaderMap = pairs
                .map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse().unwrap()))
                .collect();
            assert_eq!(is_cross_site(&headers), expected, "{headers:?}");
        }
    }
}
