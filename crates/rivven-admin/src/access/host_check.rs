//! Check of the `Host` header against DNS rebinding.

use std::net::IpAddr;

use hyper::{Request, Version, header::HOST, http::uri::Authority};
use rivven_types::codes;

use super::check::OverQuic;
use crate::{error::ApiError, server::Connection};

/// Returns `true` if `request` names a host that is not configured, so that a web page may have sent it.
///
/// A page in the operator's browser can point its own name at 127.0.0.1 and read the answers of this server (DNS
/// rebinding), but it cannot choose the `Host` header of its requests. Requests over QUIC need no `Host`. A caller with a
/// client certificate, or with TLS at an address for other machines, has checked the certificate of this node.
///
/// A host in the request target takes precedence over the header (RFC 9112, section 3.2.2).
pub(crate) fn names_unknown_host<B>(request: &Request<B>, allowed: &[String]) -> Result<bool, ApiError> {
    let connection = request.extensions().get::<Connection>();
    let has_certificate = connection.is_some_and(|connection| connection.peer().is_some());
    if has_certificate || request.extensions().get::<OverQuic>().is_some() {
        return Ok(false);
    }
    let target = request.uri().authority();
    let mut hosts = request.headers().get_all(HOST).iter();
    let stated = match (hosts.next(), hosts.next()) {
        (Some(_), Some(_)) => return Err(bad_host("the request has more than one Host header")),
        (Some(host), None) => {
            let host = Authority::try_from(host.as_bytes()).ok();
            let host = host.filter(|host| !host.as_str().contains('@'));
            Some(host.ok_or_else(|| bad_host("the Host header is not a host with an optional port"))?)
        }
        // HTTP/1.1 requires the header, HTTP/1.0 does not have it, and HTTP/2 has the host in the target.
        (None, _)
            if request.version() == Version::HTTP_11
                || (target.is_none() && request.version() > Version::HTTP_11) =>
        {
            return Err(ApiError::new(
                codes::HOST_MISSING,
                "the request has no Host header",
                "send the address of this server as Host",
            ));
        }
        (None, _) => None,
    };
    let is_unknown = target
        .or(stated.as_ref())
        .is_some_and(|host| !is_allowed_host(host, allowed));
    let has_checked_node =
        |connection: &Connection| connection.needs_credential() && connection.is_encrypted();
    Ok(is_unknown && !connection.is_some_and(has_checked_node))
}

pub(crate) fn host_not_allowed() -> ApiError {
    ApiError::new(
        codes::HOST_NOT_ALLOWED,
        "the request has no valid token, and names a host that is not configured for this server",
        "send a valid token, or use an IP address, localhost, or the host name in the node's advertise_address",
    )
}

fn bad_host(message: &str) -> ApiError {
    ApiError::new(
        codes::BAD_HOST,
        message,
        "send the address of this server as Host, once",
    )
}

fn is_allowed_host(host: &Authority, allowed: &[String]) -> bool {
    let name = host.host();
    let bare = name.strip_prefix('[').and_then(|name| name.strip_suffix(']'));
    bare.unwrap_or(name).parse::<IpAddr>().is_ok()
        || name.eq_ignore_ascii_case("localhost")
        || allowed.iter().any(|allowed| allowed.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_names_a_host_of_ours_once() {
        let allowed = ["node1.example".to_owned()];
        let check = |version, target: &str, hosts: &[&str], expected: Result<(), &str>| {
            let mut request = Request::builder().version(version).uri(target);
            for host in hosts {
                request = request.header(HOST, *host);
            }
            let checked = match names_unknown_host(&request.body(()).unwrap(), &allowed) {
                Ok(true) => Err(host_not_allowed()),
                other => other.map(drop),
            };
            let code = checked.map_err(|error| error.body().code);
            assert_eq!(code, expected.map_err(str::to_owned), "{target} {hosts:?}");
        };
        let ours = [
            "127.0.0.1:9640",
            "[::1]:9640",
            "LOCALHOST",
            "localhost:1",
            "Node1.Example:9640",
        ];
        for host in ours {
            check(Version::HTTP_11, "/", &[host], Ok(()));
        }
        let not_ours = Err("host-not-allowed");
        check(Version::HTTP_11, "/", &["evil.example"], not_ours);
        check(Version::HTTP_11, "/", &["127.0.0.1.evil.example:9640"], not_ours);
        for host in ["", "[::1", "localhost/", "me@localhost", "a b"] {
            check(Version::HTTP_11, "/", &[host], Err("bad-host"));
        }
        let twice = ["localhost", "localhost"];
        check(Version::HTTP_11, "/", &twice, Err("bad-host"));
        check(Version::HTTP_11, "/", &[], Err("host-missing"));
        check(Version::HTTP_11, "http://localhost/", &[], Err("host-missing"));
        check(Version::HTTP_10, "/", &[], Ok(()));

        // The target takes precedence over the header.
        check(Version::HTTP_11, "http://localhost/", &["evil.example"], Ok(()));
        check(Version::HTTP_11, "http://evil.example/", &["localhost"], not_ours);
        check(Version::HTTP_2, "https://localhost/", &[], Ok(()));
        check(Version::HTTP_2, "/", &[], Err("host-missing"));
        check(Version::HTTP_2, "https://evil.example/", &[], not_ours);
    }
}
