//! TLS over TCP to the HTTP API of a node.

use std::{fmt, io, sync::Arc, time::Duration};

use rivven_crypto::Provider;
use rivven_transport_pki::internal::record_of;
use rivven_transport_rpc::{ByteStream, Router};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::TlsConnector;

use crate::{
    identity::{KeyHash, NodeIdentity, Subject},
    quic::{
        config::{HTTP_ALPN, SERVER_NAME, client_tls},
        trust::{Trust, tls13_signatures},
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

/// Performs a handshake without a client certificate, and returns the hash of the key that the server has proven to own.
///
/// No authority is checked: the caller must authenticate that key before it sends anything secret.
///
/// # Errors
/// The server speaks no TLS 1.3.
pub async fn connect_to_any_key(
    stream: impl ByteStream + 'static,
) -> io::Result<(Box<dyn ByteStream>, KeyHash)> {
    let provider = Provider::default();
    let verifier = Arc::new(AnyKey {
        provider: provider.clone(),
    });
    let config = client_tls(verifier, None, &provider, HTTP_ALPN).map_err(io::Error::other)?;
    let name = ServerName::try_from(SERVER_NAME).map_err(io::Error::other)?;
    let connector = TlsConnector::from(Arc::new(config));
    let stream = connector.connect(name, stream).await.map_err(explain)?;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    // The holder is unknown, and has no part in the hash.
    let key = chain
        .first()
        .and_then(|leaf| Some(record_of(&Subject::Node(0), leaf)?.key));
    let key = key.ok_or_else(|| io::Error::other("the certificate of the server is malformed"))?;
    Ok((Box::new(stream), key))
}

/// Verifier that checks only that the server has the private key of its certificate.
#[derive(Debug)]
struct AnyKey {
    provider: Provider,
}

impl ServerCertVerifier for AnyKey {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    tls13_signatures!();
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
