//! TLS certificate selection and verification, always with the identity currently in use.

use std::{fmt, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use rivven_crypto::Provider;
use rivven_transport_pki::internal::validity;
use rivven_transport_rpc::Router;
use rustls::{
    DistinguishedName, RootCertStore, SignatureScheme,
    client::{
        ResolvesClientCert,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    server::{
        ClientHello, ParsedCertificate, ResolvesServerCert, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::CertifiedKey,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tracing::error;

use crate::identity::{IdentityWatch, NodeIdentity};

/// Application protocol of joining nodes, which have no certificate yet. See `join_server`.
pub(super) const JOIN_ALPN: &[u8] = b"rivven-join/0";

/// Role of the peer in a handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    /// The peer connected to this node.
    Dialled,
    /// This node connected to the peer.
    Answered,
}

/// Certificate resolver and verifier for TLS.
///
/// Accepts a peer if the cluster's authority signed its certificate, whatever the host name. The node id in
/// the certificate is checked after the handshake, when a refusal can be explained to the peer; no data is
/// exchanged before that check.
pub(crate) struct Trust {
    provider: Provider,
    watch: IdentityWatch,
    router: Router,
    /// Time after expiry in which a member may still renew its certificate.
    renewable_for: Duration,
    prepared: ArcSwap<Prepared>,
}

/// Identity in the form that TLS needs.
struct Prepared {
    identity: NodeIdentity,
    own: Arc<CertifiedKey>,
    /// Own certificate chain including the authorities, for joining nodes, which know them only by
    /// fingerprint.
    own_with_authorities: Arc<CertifiedKey>,
    roots: Arc<RootCertStore>,
    clients: Arc<dyn ClientCertVerifier>,
}

impl Prepared {
    fn new(identity: NodeIdentity, provider: &Provider) -> Result<Self, rustls::Error> {
        let mut roots = RootCertStore::empty();
        for anchor in identity.anchors() {
            roots.add(anchor.clone())?;
        }
        let roots = Arc::new(roots);
        let clients =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(provider.tls()))
                .build()
                .map_err(|error| rustls::Error::General(error.to_string()))?;
        let own = CertifiedKey::from_der(identity.chain(), identity.key(), provider.tls())?;
        let chain = [identity.chain(), identity.anchors().to_vec()].concat();
        let own_with_authorities = CertifiedKey::from_der(chain, identity.key(), provider.tls())?;
        Ok(Self {
            identity,
            own: Arc::new(own),
            own_with_authorities: Arc::new(own_with_authorities),
            roots,
            clients,
        })
    }
}

impl fmt::Debug for Trust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trust")
            .field("watch", &self.watch)
            .finish_non_exhaustive()
    }
}

impl Trust {
    /// Creates a verifier for the authorities of `watch`, which may change at any time.
    ///
    /// While `router` has a method for them, it also accepts certificates of peers that connect to this node for
    /// `renewable_for` after their expiry.
    pub(crate) fn new(
        watch: IdentityWatch,
        router: Router,
        renewable_for: Duration,
        provider: &Provider,
    ) -> Result<Arc<Self>, rustls::Error> {
        let prepared = Prepared::new(watch.current(), provider)?;
        Ok(Arc::new(Self {
            provider: provider.clone(),
            watch,
            router,
            renewable_for,
            prepared: ArcSwap::from_pointee(prepared),
        }))
    }

    pub(super) const fn provider(&self) -> &Provider {
        &self.provider
    }

    pub(super) const fn watch(&self) -> &IdentityWatch {
        &self.watch
    }

    fn prepared(&self) -> Arc<Prepared> {
        let prepared = self.prepared.load_full();
        let current = self.watch.current();
        if current.is(&prepared.identity) {
            return prepared;
        }
        match Prepared::new(current, &self.provider) {
            Ok(new) => {
                let new = Arc::new(new);
                self.prepared.store(Arc::clone(&new));
                new
            }
            // The identity was verified when it was loaded, so this is a bug.
            Err(error) => {
                error!(%error, "TLS does not accept the new certificates; the earlier ones stay in use");
                prepared
            }
        }
    }

    /// Whether a peer's certificate chain is valid at `now`.
    pub(super) fn verify(
        &self,
        side: Side,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let (leaf, intermediates) = chain
            .split_first()
            .ok_or(rustls::Error::NoCertificatesPresented)?;
        let prepared = self.prepared();
        match side {
            Side::Dialled => self.verify_client(leaf, intermediates, now).map(|_| ()),
            Side::Answered => verify_server_cert_signed_by_trust_anchor(
                &ParsedCertificate::try_from(leaf)?,
                &prepared.roots,
                intermediates,
                now,
                self.provider.tls().signature_verification_algorithms.all,
            ),
        }
    }

    /// Whether a connecting peer's certificate chain has expired, so that the peer may only renew it. Ignores
    /// unnecessary certificates after the chain.
    pub(super) fn has_ended(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> bool {
        let Some((leaf, intermediates)) = chain.split_first() else {
            return false;
        };
        let verified = self
            .prepared()
            .clients
            .verify_client_cert(leaf, intermediates, now);
        verified.is_err_and(|error| is_expired(&error))
    }

    fn verify_client(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let prepared = self.prepared();
        let verify = |at| prepared.clients.verify_client_cert(leaf, intermediates, at);
        match verify(now) {
            Err(error) if is_expired(&error) && self.router.answers_expired() => {
                let chain = std::iter::once(leaf).chain(intermediates);
                match end_of(chain).and_then(|end| end.checked_sub(1)) {
                    Some(last) if now.as_secs().saturating_sub(last) <= self.renewable_for.as_secs() => {
                        verify(UnixTime::since_unix_epoch(Duration::from_secs(last)))
                    }
                    Some(_) | None => Err(error),
                }
            }
            other => other,
        }
    }
}

const fn is_expired(error: &rustls::Error) -> bool {
    use rustls::CertificateError::{Expired, ExpiredContext};
    matches!(
        error,
        rustls::Error::InvalidCertificate(Expired | ExpiredContext { .. })
    )
}

/// First second since 1970 at which a certificate of the chain is no longer valid. The last second named in a
/// certificate is still valid (RFC 5280, section 4.1.2.5).
pub(super) fn end_of<'a>(chain: impl Iterator<Item = &'a CertificateDer<'a>>) -> Option<u64> {
    let mut first = u64::MAX;
    for certificate in chain {
        let last = validity(certificate)?.not_after;
        first = first.min(last.as_secs().saturating_add(1));
    }
    Some(first)
}

/// Methods of a rustls verifier that check the signatures of a handshake with `self.provider`, in TLS 1.3 only.
macro_rules! tls13_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _certificate: &CertificateDer<'_>,
            _signature: &rustls::DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            Err(rustls::Error::General("TLS 1.2 is not supported".into()))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            let algorithms = &self.provider.tls().signature_verification_algorithms;
            rustls::crypto::verify_tls13_signature(message, certificate, signature, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            let algorithms = &self.provider.tls().signature_verification_algorithms;
            algorithms.supported_schemes()
        }
    };
}
pub(crate) use tls13_signatures;

impl ResolvesServerCert for Trust {
    fn resolve(&self, client_hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let prepared = self.prepared();
        let joins = client_hello
            .alpn()
            .is_some_and(|mut protocols| protocols.any(|protocol| protocol == JOIN_ALPN));
        Some(Arc::clone(if joins {
            &prepared.own_with_authorities
        } else {
            &prepared.own
        }))
    }
}

impl ResolvesClientCert for Trust {
    fn resolve(
        &self,
        _root_hint_subjects: &[&[u8]],
        _sigschemes: &[SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.prepared().own))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let chain: Vec<_> = std::iter::once(end_entity)
            .chain(intermediates)
            .cloned()
            .collect();
        self.verify(Side::Answered, &chain, now)?;
        Ok(ServerCertVerified::assertion())
    }

    tls13_signatures!();
}

impl ClientCertVerifier for Trust {
    /// Empty, because nodes have a single certificate and always present it.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    /// Optional while nodes may join. A connection without a certificate can reach the join server only: all
    /// others are authenticated before any data is read.
    fn client_auth_mandatory(&self) -> bool {
        !self.router.answers_uncertified()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.verify_client(end_entity, intermediates, now)
    }

    tls13_signatures!();
}
