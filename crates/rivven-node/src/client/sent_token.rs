//! Tokens that a client sends.

#[cfg(target_os = "linux")]
mod owner;

use std::{net::SocketAddr, path::PathBuf};

use rivven_admin::AdminToken;

/// Token that a client sends.
#[derive(Clone)]
pub(super) enum Token {
    /// Sent without a proof, to a node that the harness has started.
    Text(String),
    /// Sent only to a server that has proved that it knows the token.
    File(FileToken),
}

/// Token, and the file that it was read from.
#[derive(Clone)]
pub(super) struct FileToken {
    pub(super) token: AdminToken,
    #[cfg_attr(
        not(target_os = "linux"),
        expect(dead_code, reason = "only Linux names the owner of a socket")
    )]
    pub(super) path: PathBuf,
}

impl Token {
    pub(super) fn reveal(&self) -> &str {
        match self {
            Self::Text(text) => text,
            Self::File(file) => file.token.reveal(),
        }
    }
}

impl FileToken {
    /// Whether this is the token of a node, and the server that has accepted the connection from `client_port` runs as
    /// the owner of its file. That server can read the token anyway. Nodes up to release 0.1.5 have no other proof.
    #[cfg(target_os = "linux")]
    pub(super) fn belongs_to_server(&self, server: SocketAddr, client_port: u16) -> bool {
        let is_named = rivven_transport::identity::ApiSecret::parse(self.token.reveal()).is_some();
        let owner = owner::of_file(&self.path, self.token.reveal());
        !is_named
            && server.ip().to_canonical().is_loopback()
            && owner.is_some_and(|owner| owner::has_accepted(owner, server.port(), client_port))
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) const fn belongs_to_server(&self, _: SocketAddr, _: u16) -> bool {
        false
    }
}
