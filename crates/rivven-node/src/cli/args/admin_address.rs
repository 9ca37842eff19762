//! Admin address of a node, as commands accept it.

use std::{
    net::{SocketAddr, TcpStream, ToSocketAddrs as _},
    str::FromStr,
    time::Duration,
};

use hyper::http::uri::PathAndQuery;
use rivven_cluster::PeerAddr;
use rivven_types::codes;

use crate::{cli::failure::Failure, client::Mount};

/// Number of addresses of a name that are tried.
const MAX_ADDRESSES: usize = 8;

/// Time after which the next address of a name is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Address with the scheme `http://`, the default, or `https://`, and optionally a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AdminAddress {
    pub(crate) is_tls: bool,
    /// Whether the address has `http://` or a path, and so may be that of a proxy without TLS.
    pub(crate) is_plain: bool,
    host: PeerAddr,
    pub(crate) mount: Option<Mount>,
}

impl From<SocketAddr> for AdminAddress {
    fn from(address: SocketAddr) -> Self {
        Self {
            is_tls: false,
            is_plain: false,
            host: address.into(),
            mount: None,
        }
    }
}

impl FromStr for AdminAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (is_tls, host) = match text.split_once("://") {
            None => (false, text),
            Some(("http", host)) => (false, host),
            Some(("https", host)) => (true, host),
            Some(_) => return Err("write http:// or https://".to_owned()),
        };
        let (host, path) = host.split_at(host.find('/').unwrap_or(host.len()));
        let mount = mount(host, path.trim_end_matches('/'))?;
        let host = host
            .parse()
            .map_err(|error| format!("{error}; write HOST:PORT or https://HOST:PORT"))?;
        let is_plain = !is_tls && (text.starts_with("http://") || mount.is_some());
        Ok(Self {
            is_tls,
            is_plain,
            host,
            mount,
        })
    }
}

fn mount(host: &str, path: &str) -> Result<Option<Mount>, String> {
    if path.is_empty() {
        return Ok(None);
    }
    if !path
        .parse::<PathAndQuery>()
        .is_ok_and(|parsed| parsed.path() == path)
    {
        return Err("write a percent-encoded path without `?` and `#`".to_owned());
    }
    if path.starts_with("/v1/") || path == "/v1" {
        return Err("write only the part of the address before /v1".to_owned());
    }
    let host = host.to_owned();
    let path = path.to_owned();
    Ok(Some(Mount { host, path }))
}

impl AdminAddress {
    /// Resolves a host name. A node is addressed by IP address, because it accepts only some names.
    pub(crate) fn resolve(&self) -> Result<SocketAddr, Failure> {
        if let Some(address) = self.host.as_socket_addr() {
            return Ok(address);
        }
        let resolved = (self.host.host(), self.host.port()).to_socket_addrs();
        let found = resolved.map(|addresses| first_listening(&Vec::from_iter(addresses)));
        let cause = match found {
            Ok(Some(address)) => return Ok(address),
            Ok(None) => "it has no address".to_owned(),
            Err(error) => error.to_string(),
        };
        let cause = format!("cannot resolve {}: {cause}", self.host.host());
        let remedy = "name the IP address of the node";
        Err(Failure::new(codes::BAD_SERVER, cause).with_remedy(remedy))
    }
}

/// First address that accepts a connection. If none does, the first one, so that the request reports the cause.
fn first_listening(addresses: &[SocketAddr]) -> Option<SocketAddr> {
    if let [only] = addresses {
        return Some(*only);
    }
    let mut tried = addresses.iter().take(MAX_ADDRESSES);
    let listening = tried.find(|address| TcpStream::connect_timeout(address, CONNECT_TIMEOUT).is_ok());
    listening.or(addresses.first()).copied()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn an_address_that_refuses_connections_is_skipped() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let open = listener.local_addr().unwrap();
        // The port of a connection is taken, and nothing listens on it.
        let connection = TcpStream::connect(open).unwrap();
        let closed = connection.local_addr().unwrap();
        assert_eq!(first_listening(&[closed, open]), Some(open));
        assert_eq!(first_listening(&[closed, closed]), Some(closed));
        assert_eq!(first_listening(&[]), None);
    }

    #[test]
    fn an_address_may_have_a_path() {
        let path = |text: &str| {
            text.parse::<AdminAddress>()
                .map(|address| address.mount.map(|mount| mount.path))
        };
        assert_eq!(path("a:1/"), Ok(None));
        for text in ["a:1/b/c", "http://[::1]:1/b/c/"] {
            assert_eq!(path(text), Ok(Some("/b/c".to_owned())), "{text}");
        }
        for text in ["a:1/b?c", "a:1/b#c", "a:1/b c", "a:1/v1/", "/b"] {
            assert!(path(text).is_err(), "{text}");
        }
    }

    #[test]
    fn an_address_may_have_a_scheme() {
        let parse = |text: &str| {
            let address: AdminAddress = text.parse().ok()?;
            Some((address.is_tls, address.host.to_string()))
        };
        for (text, is_tls, host) in [
            ("127.0.0.1:9640", false, "127.0.0.1:9640"),
            ("http://[::1]:9640/", false, "[::1]:9640"),
            ("https://node1.example.org:9640", true, "node1.example.org:9640"),
        ] {
            assert_eq!(parse(text), Some((is_tls, host.to_owned())), "{text}");
        }
        for text in ["ftp://a:1", "https://a", "a", "https://a:1/v1/status"] {
            assert_eq!(parse(text), None, "{text}");
        }
        let local: AdminAddress = "localhost:1".parse().unwrap();
        assert!(local.resolve().unwrap().ip().is_loopback());
    }
}
