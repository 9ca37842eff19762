//! TLS over TCP for the HTTP API of a node, with the certificate and the trust of its QUIC endpoint.

use std::{io, net::SocketAddr, sync::Arc};

use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_transport_pki::internal::WallClock;
use rivven_transport_rpc::{
    ByteStream, TLS_HANDSHAKE_TIMEOUT, TlsAccepted, TlsClientState, TlsPeer, internal::AcceptTls,
};
use rustls::{
    DistinguishedName, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    server::{
        NoServerSessionStorage,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use rustls_pki_types::{CertificateDer, UnixTime};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::quic::{
    config::HTTP_ALPN,
    guard::{Certified, End, end_of_authorisation},
    hello::Refusal,
    hello_exchange::report_refused,
    shared::Shared,
    trust::{Side, Trust},
};

/// TLS over TCP with the identity of a QUIC endpoint.
pub(in crate::quic) struct EndpointTls(pub(in crate::quic) Arc<Shared>);

impl AcceptTls for EndpointTls {
    fn accept(
        &self,
        stream: Box<dyn ByteStream>,
        remote: SocketAddr,
    ) -> BoxFuture<'_, io::Result<TlsAccepted>> {
        async move {
            let config = server_tls(&self.0.trust).map_err(io::Error::other)?;
            let acceptor = TlsAcceptor::from(Arc::new(config));
            let accepted = timeout(TLS_HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await?;
            let stream = accepted.inspect_err(|error| self.report(remote, error))?;
            let chain = stream.get_ref().1.peer_certificates();
            let chain = chain.map(|chain| chain.iter().cloned().map(CertificateDer::into_owned).collect());
            let client = chain.map_or(TlsClientState::Anonymous, |chain| {
                let client = self.authenticate(chain, remote);
                client.unwrap_or_else(|refusal| {
                    report_refused(&self.0, remote, &refusal);
                    TlsClientState::Refused(refusal.to_string())
                })
            });
            let stream = Box::new(stream);
            Ok(TlsAccepted { stream, client })
        }
        .boxed()
    }
}

impl EndpointTls {
    /// Reports a failed handshake if the certificate of the client was the reason.
    fn report(&self, remote: SocketAddr, error: &io::Error) {
        let cause = error.get_ref().and_then(|inner| inner.downcast_ref());
        if let Some(rustls::Error::InvalidCertificate(_)) = cause {
            self.0.router.report_refusal(None, Some(remote), None, "tls");
        }
    }

    fn authenticate(
        &self,
        chain: Vec<CertificateDer<'static>>,
        remote: SocketAddr,
    ) -> Result<TlsClientState, Refusal> {
        let certified = Certified::of_chain(chain, remote, Side::Dialled, &self.0.trust)?;
        self.0.authorise(&certified, Side::Dialled)?;
        let peer = TlsPeer {
            subject: certified.name.subject.clone(),
            principal: certified.rights.sender().cloned(),
        };
        let trust = Arc::clone(&self.0.trust);
        let lists = self.0.refused();
        let refused = async move {
            match end_of_authorisation(&certified, &trust, lists).await {
                Some(End::Refused(refusal)) => refusal.to_string(),
                Some(End::Renewed) => "this node has renewed its certificate".into(),
                None => "this node is stopping".into(),
            }
        };
        let refused = refused.boxed();
        Ok(TlsClientState::Authenticated { peer, refused })
    }
}

/// Settings of TLS over TCP.
fn server_tls(trust: &Arc<Trust>) -> Result<rustls::ServerConfig, rustls::Error> {
    let provider = Arc::clone(trust.provider().tls());
    let mut config = rustls::ServerConfig::builder_with_details(provider, Arc::new(WallClock))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(Arc::new(Clients(Arc::clone(trust))))
        .with_cert_resolver(Arc::clone(trust) as _);
    config.alpn_protocols = vec![HTTP_ALPN.to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    Ok(config)
}

/// Verifier of optional client certificates. Unlike that of QUIC, it accepts no expired ones, because nothing is
/// renewed over HTTP.
#[derive(Debug)]
struct Clients(Arc<Trust>);

impl ClientCertVerifier for Clients {
    /// Empty, so that clients present their certificate also while the cluster changes its authority.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let chain: Vec<_> = std::iter::once(end_entity)
            .chain(intermediates)
            .cloned()
            .collect();
        if self.0.has_ended(&chain, now) {
            return Err(rustls::CertificateError::Expired.into());
        }
        self.0.verify_client_cert(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &rustls::DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        ClientCertVerifier::verify_tls12_signature(&*self.0, message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &rustls::DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        ClientCertVerifier::verify_tls13_signature(&*self.0, message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ClientCertVerifier::supported_verify_schemes(&*self.0)
    }
}
