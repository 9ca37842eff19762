//! Configurations for quinn, made from those of rustls.

use std::sync::Arc;

use rustls::{CipherSuite, crypto::CryptoProvider, quic::Suite};

use super::{NotForQuic, Provider};
use crate::quic::{Client, ResetKey, Server, TokenKey, VERSION};

impl Provider {
    /// Creates a QUIC client configuration from the TLS configuration `tls`.
    ///
    /// # Errors
    /// [`NotForQuic`].
    pub fn quic_client(&self, tls: rustls::ClientConfig) -> Result<quinn::ClientConfig, NotForQuic> {
        let initial = initial_suite(tls.crypto_provider()).ok_or(NotForQuic)?;
        let tls = Arc::new(tls);
        Ok(quinn::ClientConfig::new(Arc::new(Client { tls, initial })))
    }

    /// Creates a QUIC server configuration from the TLS configuration `tls`.
    ///
    /// `token_secret` protects the tokens of Retry packets (RFC 9000, section 8.1.2). Servers with the same secret
    /// accept each other's tokens; a server that keeps its secret accepts its own tokens after a restart.
    ///
    /// # Errors
    /// [`NotForQuic`].
    pub fn quic_server(
        &self,
        tls: rustls::ServerConfig,
        token_secret: &[u8; 32],
    ) -> Result<quinn::ServerConfig, NotForQuic> {
        let initial = initial_suite(tls.crypto_provider()).ok_or(NotForQuic)?;
        let tls = Arc::new(tls);
        let token_key = TokenKey::new(token_secret);
        Ok(quinn::ServerConfig::new(
            Arc::new(Server { tls, initial }),
            Arc::new(token_key),
        ))
    }

    /// Creates endpoint settings; `reset_secret` is the key of stateless resets (RFC 9000, section 10.3).
    ///
    /// After a restart with the same secret *and* the same connection-id key, an endpoint can tell its old peers at
    /// once that their connections are gone.
    #[must_use]
    pub fn quic_endpoint(&self, reset_secret: &[u8; 32]) -> quinn::EndpointConfig {
        let mut config = quinn::EndpointConfig::new(Arc::new(ResetKey::new(reset_secret)));
        config.supported_versions(vec![VERSION]);
        config
    }
}

/// Cipher suite of Initial packets (RFC 9001, section 5.2).
fn initial_suite(provider: &CryptoProvider) -> Option<Suite> {
    provider
        .cipher_suites
        .iter()
        .filter(|suite| suite.suite() == CipherSuite::TLS13_AES_128_GCM_SHA256)
        .find_map(|suite| suite.tls13()?.quic_suite())
}
