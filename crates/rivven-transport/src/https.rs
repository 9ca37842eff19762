//! TLS over TCP to the HTTP API of a node.

use std::{fmt, io, sync::Arc, time::Duration};

use rivven_transport_rpc::{ByteStream, Router};
use rustls_pki_types::ServerName;
use tokio_rustls::TlsConnector;

use crate::{
    identity::NodeIdentity,
    quic::{
        config::{HTTP_ALPN, SERVER_NAME, client_tls},
        trust::Trust,
    },
};

/// Opens TLS 1.3 connections to the HTTP API of nodes, with a client certificate.
///
/// Accepts every member of the certificate's own cluster, at any address. Cheap to clone.
#[derive(Clone)]
pub struct TlsClient {
    identity: NodeIdentity,
    config: Arc<rustls::ClientConfig>,
}

impl fmt::Debug for TlsClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsClient")
            .field("identity", &self.identity)
            .finish_non_exhaustive()
    }
}

impl TlsClient {
    /// Creates a client with the certificate, key and authorities of `identity`.
    ///
    /// # Errors
    /// TLS does not accept the certificate or key.
    pub fn new(identity: NodeIdentity) -> io::Result<Self> {
        let provider = identity.provider().clone();
        let trust = Trust::new(identity.clone().into(), Router::new(), Duration::ZERO, &provider);
        let trust = trust.map_err(io::Error::other)?;
        let config = client_tls(Arc::clone(&trust) as _, Some(trust), &provider, HTTP_ALPN)
            .map_err(io::Error::other)?;
        Ok(Self {
            identity,
            config: Arc::new(config),
        })
    }

    /// Performs the handshake on `stream`.
    ///
    /// # Errors
    /// The server speaks no TLS 1.3, or is not a member of the cluster.
    pub async fn connect(&self, stream: impl ByteStream + 'static) -> io::Result<Box<dyn ByteStream>> {
        let connector = TlsConnector::from(Arc::clone(&self.config));
        let name = ServerName::try_from(SERVER_NAME).map_err(io::Error::other)?;
        let stream = connector.connect(name, stream).await.map_err(explain)?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let name = chain
            .first()
            .and_then(|leaf| self.identity.template().name_of(leaf).ok());
        let ours = self.identity.cluster();
        if !name.is_some_and(|name| name.cluster == ours && name.subject.is_member()) {
            let text = "the server is not a member of this cluster";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
        }
        Ok(Box::new(stream))
    }
}

/// Explains the error of a server without TLS, which answers a TLS handshake with text.
fn explain(error: io::Error) -> io::Error {
    let cause = error.get_ref().and_then(|inner| inner.downcast_ref());
    match cause {
        Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)) => io::Error::new(
            error.kind(),
            "the server speaks no TLS at this address; use http://",
        ),
        _ => error,
    }
}
