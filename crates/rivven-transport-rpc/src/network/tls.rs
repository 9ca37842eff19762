//! Server side of TLS over TCP, as programs use it.

use std::{fmt, io, net::SocketAddr, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::identity::{Principal, Subject};

/// Longest duration of a TLS handshake over TCP.
pub const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Bytes in both directions.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// Accepts TLS 1.3 over TCP with the certificate of a node, which may be renewed at any time.
///
/// Clients may present a certificate of the cluster's authority. Cheap to clone.
#[derive(Clone)]
pub struct TlsServer(Arc<dyn AcceptTls>);

impl fmt::Debug for TlsServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsServer").finish_non_exhaustive()
    }
}

/// Implementation of a [`TlsServer`].
pub trait AcceptTls: Send + Sync {
    /// See [`TlsServer::accept`].
    fn accept(
        &self,
        stream: Box<dyn ByteStream>,
        remote: SocketAddr,
    ) -> BoxFuture<'_, io::Result<TlsAccepted>>;

    /// Handle that programs get.
    fn into_server(self) -> TlsServer
    where
        Self: Sized + 'static,
    {
        TlsServer(Arc::new(self))
    }
}

impl TlsServer {
    /// Performs the handshake on `stream`, which comes from `remote`, within [`TLS_HANDSHAKE_TIMEOUT`].
    ///
    /// # Errors
    /// The client is silent, speaks no TLS 1.3, or presents a certificate that has expired or is of another authority.
    pub async fn accept(
        &self,
        stream: impl ByteStream + 'static,
        remote: SocketAddr,
    ) -> io::Result<TlsAccepted> {
        self.0.accept(Box::new(stream), remote).await
    }
}

/// Connection after its TLS handshake.
pub struct TlsAccepted {
    /// Decrypted bytes.
    pub stream: Box<dyn ByteStream>,
    /// Holder of the client's certificate.
    pub client: TlsClientState,
}

impl fmt::Debug for TlsAccepted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsAccepted")
            .field("client", &self.client)
            .finish_non_exhaustive()
    }
}

/// Client of a [`TlsServer`], as its certificate names it.
pub enum TlsClientState {
    /// The client has presented no certificate.
    Anonymous,
    /// The client is the holder of a valid certificate.
    Authenticated {
        /// Holder of the certificate.
        peer: TlsPeer,
        /// Resolves with the reason when the connection must be closed: the certificate expires or is revoked, its
        /// authority is no longer trusted, or its member is removed.
        refused: BoxFuture<'static, String>,
    },
    /// The holder of the certificate may not connect, for this reason: the certificate is revoked, or its member was
    /// removed. Answer with the text, and close the connection.
    Refused(String),
}

impl fmt::Debug for TlsClientState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anonymous => f.write_str("Anonymous"),
            Self::Authenticated { peer, .. } => f.debug_tuple("Authenticated").field(peer).finish(),
            Self::Refused(reason) => f.debug_tuple("Refused").field(reason).finish(),
        }
    }
}

/// Authenticated client of a [`TlsServer`].
#[derive(Clone, Debug)]
pub struct TlsPeer {
    /// Holder of the certificate.
    pub subject: Subject,
    /// The client as sender of its requests. `None` for a member.
    pub principal: Option<Arc<Principal>>,
}
