//! Admin address of a node, as commands accept it.

use std::{
    net::{SocketAddr, ToSocketAddrs as _},
    str::FromStr,
};

use rivven_cluster::PeerAddr;

use crate::cli::failure::Failure;

/// Address with the scheme `http://`, the default, or `https://`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AdminAddress {
    pub(crate) is_tls: bool,
    host: PeerAddr,
}

impl From<SocketAddr> for AdminAddress {
    fn from(address: SocketAddr) -> Self {
        Self {
            is_tls: false,
            host: address.into(),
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
        let host = host.strip_suffix('/').unwrap_or(host);
        let host = host
            .parse()
            .map_err(|error| format!("{error}; write HOST:PORT or https://HOST:PORT"))?;
        Ok(Self { is_tls, host })
    }
}

impl AdminAddress {
    /// Resolves a host name. A node is addressed by IP address, because it accepts only some names.
    pub(crate) fn resolve(&self) -> Result<SocketAddr, Failure> {
        if let Some(address) = self.host.as_socket_addr() {
            return Ok(address);
        }
        let resolved = (self.host.host(), self.host.port()).to_socket_addrs();
        let found = resolved.map(|mut addresses| addresses.next());
        let cause = match found {
            Ok(Some(address)) => return Ok(address),
            Ok(None) => "it has no address".to_owned(),
            Err(error) => error.to_string(),
        };
        let message = format!(
            "cannot resolve {}: {cause}; name the IP address of the node",
            self.host.host()
        );
        Err(Failure::usage("bad-server", message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
