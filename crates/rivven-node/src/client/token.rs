//! Token of the asked node, which the node names by its file.

use std::{
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use hyper::{Method, StatusCode};
use rivven_admin::{
    AdminToken,
    internal::{Operation as _, TOKEN_FILE_HEADER, ops},
};

use super::{
    AdminClient, ClientError, Server,
    exchange::Answer,
    sent_token::{FileToken, Token},
};

/// Returns `true` if the server at `address` may name its token file. Only a loopback server may, because the path is
/// one of its own machine.
pub(crate) fn may_name_token(address: SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

impl AdminClient {
    /// Path of the node's admin token on its machine; `None` if the node does not name one, and for a client that needs
    /// no token.
    pub async fn token_file(&self) -> Result<Option<PathBuf>, ClientError> {
        let mut anonymous = self.renew(self.timeout);
        let Server::Http(server) = &mut anonymous.server else {
            return Ok(None);
        };
        server.set_token(None);
        // The server refuses this request for its missing token, and names the token file in the answer. HEAD asks for
        // no data, so the audit log records no attempt to read a backup.
        let target = ops::Snapshot::default().encode().target;
        let mut refusal = anonymous
            .exchange_once(Method::HEAD, &target, Bytes::new())
            .await?;
        if refusal.status != StatusCode::UNAUTHORIZED {
            // An answer to HEAD has no body, so another request fetches the cause, such as a start that has not ended.
            let status = ops::Status.encode().target;
            let answer = anonymous
                .exchange_once(Method::GET, &status, Bytes::new())
                .await?;
            if !answer.status.is_success() && answer.status != StatusCode::UNAUTHORIZED {
                return Err(self.refused(&answer));
            }
            // The cause has passed.
            refusal = anonymous
                .exchange_once(Method::HEAD, &target, Bytes::new())
                .await?;
        }
        if refusal.status != StatusCode::UNAUTHORIZED {
            return Err(self.not_understood(format_args!("it has the status {}", refusal.status)));
        }
        Ok(file_named_in(&refusal))
    }

    /// Sends the token in the file `path` with every request, once the server has proved that it knows this token.
    ///
    /// # Errors
    /// As [`AdminToken::load_any`].
    pub fn with_token_from(mut self, path: &Path) -> io::Result<Self> {
        let token = AdminToken::load_any(path)?;
        if let Server::Http(server) = &mut self.server {
            let path = path.to_owned();
            server.set_token(Some(Token::File(FileToken { token, path })));
        }
        Ok(self)
    }

    /// Uses the token in the file that the node names if it wants one, and if this user may read it.
    #[must_use]
    pub(crate) const fn with_named_token(mut self) -> Self {
        self.uses_named_token = true;
        self
    }

    /// Adopts the token that `refusal` names. Returns `true` if the request can be repeated with it.
    pub(super) fn adopt_token(&mut self, refusal: &Answer) -> bool {
        let Server::Http(server) = &mut self.server else {
            return false;
        };
        let wants_token = refusal.status == StatusCode::UNAUTHORIZED && !server.has_token();
        if !wants_token || !self.uses_named_token || !may_name_token(server.address) {
            return false;
        }
        let load = |path: PathBuf| {
            Some(FileToken {
                token: AdminToken::load(&path).ok()?,
                path,
            })
        };
        server.set_token(file_named_in(refusal).and_then(load).map(Token::File));
        server.has_token()
    }
}

fn file_named_in(refusal: &Answer) -> Option<PathBuf> {
    let named = refusal.headers.get(TOKEN_FILE_HEADER);
    let path = named.and_then(|path| path_of(path.as_bytes()));
    // Only a file of this name is accepted, so that an impostor of the node cannot obtain the contents of another file.
    path.filter(|path| path.ends_with("admin.token"))
}

/// Path in a header. Unix paths are any bytes.
fn path_of(bytes: &[u8]) -> Option<PathBuf> {
    cfg_select! {
        unix => {
            let path: &std::ffi::OsStr = std::os::unix::ffi::OsStrExt::from_bytes(bytes);
            Some(path.into())
        }
        _ => std::str::from_utf8(bytes).ok().map(PathBuf::from),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_server_on_this_machine_may_name_the_token() {
        for (addr, may) in [
            ("127.0.0.1", true),
            ("127.1.2.3", true),
            ("::1", true),
            ("::ffff:127.0.0.1", true),
            ("::ffff:192.0.2.1", false),
            ("192.0.2.1", false),
            ("2001:db8::1", false),
            ("0.0.0.0", false),
        ] {
            assert_eq!(
                may_name_token((addr.parse::<std::net::IpAddr>().unwrap(), 1).into()),
                may,
                "{addr}"
            );
        }
    }
}
