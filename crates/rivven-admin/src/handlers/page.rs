//! Page at `/` of the admin address: the health of the cluster, and its keys, locks and leases, for a browser.
//!
//! One file without external parts. It asks for a token if the node wants one, reads what that token may read through
//! the API, and changes nothing. `cargo xtask browser` tests it in Chromium.

use hyper::{
    Response, StatusCode,
    header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderValue, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS},
};

use super::{Call, operation::operation};
use crate::{
    api::schema::Raw,
    error::{Answer, Body, plain},
};

const PAGE: &str = include_str!("page/page.html");

/// Allows only the script and the style of [`PAGE`], by their SHA-256. A test prints the hashes after a change.
const POLICY: &str = "default-src 'none'; \
    script-src 'sha256-73ZRx5pZerO134FXVMsQmHTsG7nmUhhbjiyaM70O7A4='; \
    style-src 'sha256-lrFgH9nX9hayxC/VrdM+cotfY/zDcCaDFeDee9+dYCc='; \
    connect-src 'self'; img-src blob: data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

operation! {
    /// Show the state of the cluster as a web page.
    Page
    GET "/" -> Raw as HTML;
    tag: Monitoring, needs: Open, cost: CORE_READ;
    respond: show
}

async fn show(_: Page, _: Call) -> Answer {
    Ok(response())
}

fn response() -> Response<Body> {
    let mut response = plain(StatusCode::OK, "text/html; charset=utf-8", PAGE);
    let headers = response.headers_mut();
    for (name, value) in [
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
        (CACHE_CONTROL, "no-cache"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use data_encoding::BASE64;
    use rivven_cluster::{ClusterHealth, monitoring::NodeHealth};
    use sha2::{Digest as _, Sha256};

    use super::*;

    /// Content of the only element `tag`.
    fn element(tag: &str) -> &'static str {
        let open = format!("<{tag}>");
        let close = format!("</{tag}>");
        let mut parts = PAGE.split(&*open).skip(1);
        let content = parts.next().unwrap().split_once(&*close).unwrap().0;
        assert!(parts.next().is_none(), "a second {tag}");
        content
    }

    #[test]
    fn the_policy_allows_the_script_and_the_style_of_the_page_alone() {
        for tag in ["script", "style"] {
            let hash = BASE64.encode(&Sha256::digest(element(tag)));
            let source = format!("{tag}-src 'sha256-{hash}'");
            assert!(POLICY.contains(&source), "page.rs needs: {source}");
        }
    }

    #[test]
    fn the_page_needs_nothing_from_elsewhere_and_never_parses_text_as_markup() {
        for forbidden in [
            "http:",
            "https:",
            "//cdn",
            "innerHTML",
            "outerHTML",
            "insertAdjacentHTML",
            "document.write",
            "eval(",
            "onclick",
            "style=\"",
            "@import",
            "url(",
        ] {
            assert!(!PAGE.contains(forbidden), "the page contains {forbidden}");
        }
    }

    #[test]
    fn the_script_finds_the_elements_that_it_fills() {
        let script = element("script");
        let ids = script.split("$(\"").chain(script.split("text(\"")).skip(1);
        let ids: Vec<_> = ids.filter_map(|rest| rest.split_once('"')).collect();
        assert!(ids.len() > 10);
        for (id, _) in ids
            .iter()
            .filter(|(id, _)| id.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-'))
        {
            assert!(PAGE.contains(&format!("id=\"{id}\"")), "no element {id}");
        }
    }

    #[test]
    fn the_script_reads_fields_that_the_health_has() {
        let mut health = ClusterHealth::default();
        health.nodes.push(NodeHealth::default());
        let health = serde_json::to_value(health).unwrap();
        // The zone is read from `/v1/nodes`.
        for (object, value, other) in [("health.", &health, ""), ("node.", &health["nodes"][0], "zone")] {
            let fields = element("script").split(object).skip(1);
            let fields: BTreeSet<&str> = fields
                .filter_map(|rest| {
                    rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
                        .next()
                })
                .filter(|field| !field.is_empty())
                .collect();
            assert!(fields.len() > 5, "{fields:?}");
            for field in fields {
                assert!(field == other || value.get(field).is_some(), "{object}{field}");
            }
        }
    }
}
