//! [`Provider`]: cryptography for TLS and QUIC, as a value.

mod quic;

use std::{fmt, sync::Arc};

use rivven_types::explain;
use rustls::crypto::CryptoProvider;

use crate::tls;

/// Cipher suites, key exchange and signatures for TLS 1.3, and the additional keys that QUIC needs.
///
/// Each endpoint gets its provider as an argument. There is no process-wide default, so cargo features of other crates
/// cannot change the cryptography. Endpoints with different providers can communicate. `docs/cryptography.md` lists
/// which implementations are audited and which certificates each provider accepts.
#[derive(Clone)]
pub struct Provider {
    name: &'static str,
    tls: Arc<CryptoProvider>,
}

impl fmt::Debug for Provider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Provider").field("name", &self.name).finish()
    }
}

/// The TLS configuration does not support QUIC: TLS 1.3 or its mandatory cipher suite is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the TLS configuration lacks TLS 1.3 or TLS13_AES_128_GCM_SHA256, which QUIC requires")]
pub struct NotForQuic;

/// The requested provider is not available. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProviderError {
    /// No provider has this name. Choose one of [`Provider::NAMES`].
    Unknown {
        /// Requested name.
        name: String,
    },
    /// The program was built without this provider. Build it with the feature, or choose `rust-crypto`.
    NotBuilt {
        /// Requested name.
        name: &'static str,
        /// Cargo feature; it has the same name in every crate that forwards it.
        feature: &'static str,
    },
}

explain! {
    impl ProviderError -> &'static str {
        Self::Unknown { name } => UNKNOWN_PROVIDER("no cryptography provider is named `{name}`")
            remedy("it is one of rust-crypto, ring, aws-lc-rs"),
        Self::NotBuilt { name, feature } =>
            PROVIDER_NOT_BUILT("the cryptography provider `{name}` is not part of this build")
            remedy("build with `--features {feature}`, which needs a C compiler, or choose rust-crypto"),
    }
}

impl Default for Provider {
    /// Returns [`Provider::rust_crypto`].
    fn default() -> Self {
        Self::rust_crypto()
    }
}

impl Provider {
    /// Names accepted by [`Self::by_name`], the default first.
    pub const NAMES: [&str; 3] = ["rust-crypto", "ring", "aws-lc-rs"];

    /// Returns the provider with this [`name`](Self::name), for configuration files.
    ///
    /// # Errors
    /// [`ProviderError`]: no provider has the name, or this build lacks it.
    pub fn by_name(name: &str) -> Result<Self, ProviderError> {
        match name {
            "rust-crypto" => Ok(Self::rust_crypto()),
            "ring" => cfg_select! {
                feature = "crypto-ring" => Ok(Self::ring()),
                _ => Err(ProviderError::NotBuilt {
                    name: "ring",
                    feature: "crypto-ring",
                }),
            },
            "aws-lc-rs" => cfg_select! {
                feature = "crypto-aws-lc-rs" => Ok(Self::aws_lc_rs()),
                _ => Err(ProviderError::NotBuilt {
                    name: "aws-lc-rs",
                    feature: "crypto-aws-lc-rs",
                }),
            },
            other => Err(ProviderError::Unknown {
                name: other.to_owned(),
            }),
        }
    }

    /// Creates the provider built on RustCrypto and dalek: pure Rust, for every target.
    ///
    /// AES-128-GCM, AES-256-GCM, ChaCha20-Poly1305; X25519MLKEM768 and X25519; signs with Ed25519 and
    /// ECDSA P-256. Also verifies RSA signatures with keys of 2,048 to 8,192 bits.
    #[must_use]
    pub fn rust_crypto() -> Self {
        Self::new("rust-crypto", tls::provider())
    }

    /// Creates the provider built on ring: AES-128-GCM, AES-256-GCM, ChaCha20-Poly1305; X25519, P-256.
    ///
    /// Building it needs a C compiler.
    #[cfg(feature = "crypto-ring")]
    #[must_use]
    pub fn ring() -> Self {
        use rustls::crypto::ring;
        let provider = CryptoProvider {
            // Without P-384: servers of rustls prefer it to X25519, but clients send a key share for the first group,
            // so every handshake would take another round trip.
            kx_groups: vec![ring::kx_group::X25519, ring::kx_group::SECP256R1],
            ..ring::default_provider()
        };
        Self::new("ring", only_tls13(provider))
    }

    /// Creates the provider built on AWS-LC: AES-128-GCM, AES-256-GCM, ChaCha20-Poly1305; X25519MLKEM768, X25519,
    /// P-256.
    ///
    /// Building it needs a C compiler, on some targets also CMake.
    #[cfg(feature = "crypto-aws-lc-rs")]
    #[must_use]
    pub fn aws_lc_rs() -> Self {
        use rustls::crypto::aws_lc_rs as aws;
        let provider = CryptoProvider {
            kx_groups: vec![
                aws::kx_group::X25519MLKEM768,
                aws::kx_group::X25519,
                aws::kx_group::SECP256R1,
            ],
            ..aws::default_provider()
        };
        Self::new("aws-lc-rs", only_tls13(provider))
    }

    fn new(name: &'static str, tls: CryptoProvider) -> Self {
        Self {
            name,
            tls: Arc::new(tls),
        }
    }

    /// Name in kebab case: `rust-crypto`, `ring` or `aws-lc-rs`.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.name
    }

    /// Cryptography provider for rustls configurations.
    #[must_use]
    pub const fn tls(&self) -> &Arc<CryptoProvider> {
        &self.tls
    }
}

/// Removes the cipher suites of TLS 1.2, which features of other crates may have added.
#[cfg(any(feature = "crypto-ring", feature = "crypto-aws-lc-rs"))]
fn only_tls13(mut provider: CryptoProvider) -> CryptoProvider {
    provider.cipher_suites.retain(|suite| suite.tls13().is_some());
    // Prefer AES-128: AES-256 is slower, and 128 bits are sufficient.
    provider
        .cipher_suites
        .sort_by_key(|suite| suite.suite() != rustls::CipherSuite::TLS13_AES_128_GCM_SHA256);
    provider
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Holds with every set of features: `cargo xtask ci` runs this test with and without them.
    #[test]
    fn no_feature_changes_the_default() {
        use rustls::{NamedGroup, SignatureScheme};
        let provider = Provider::default();
        assert_eq!(provider.name(), Provider::NAMES[0]);
        let tls = provider.tls();
        let mut suites: Vec<_> = tls
            .cipher_suites
            .iter()
            .map(|suite| u16::from(suite.suite()))
            .collect();
        suites.sort_unstable();
        // TLS_AES_128_GCM_SHA256, TLS_AES_256_GCM_SHA384, TLS_CHACHA20_POLY1305_SHA256.
        assert_eq!(suites, [0x1301, 0x1302, 0x1303]);
        let groups: Vec<_> = tls.kx_groups.iter().map(|group| group.name()).collect();
        assert_eq!(groups, [NamedGroup::X25519MLKEM768, NamedGroup::X25519]);
        let schemes = tls.signature_verification_algorithms.supported_schemes();
        assert_eq!(schemes.first(), Some(&SignatureScheme::ED25519));
        assert_eq!(schemes.len(), 8);
        // The process-wide default of rustls, which features of other crates choose, is never used.
        assert!(CryptoProvider::get_default().is_none());
    }

    #[test]
    fn a_provider_is_found_by_name_or_its_absence_explained() {
        for name in Provider::NAMES {
            match Provider::by_name(name) {
                Ok(provider) => assert_eq!(provider.name(), name),
                Err(error) => {
                    assert_eq!(error.code(), "provider-not-built");
                    assert!(error.to_string().contains(&format!("--features crypto-{name}")));
                }
            }
        }
        assert_eq!(
            Provider::by_name("openssl").unwrap_err().code(),
            "unknown-provider"
        );
    }

    #[test]
    fn only_tls_1_3_is_offered_and_quic_accepts_it() {
        let provider = Provider::default();
        assert!(
            provider
                .tls()
                .cipher_suites
                .iter()
                .all(|suite| suite.tls13().is_some())
        );
        let tls = rustls::ClientConfig::builder_with_provider(Arc::clone(provider.tls()))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_root_certificates(rustls::RootCertStore::empty())
            .with_no_client_auth();
        assert!(provider.quic_client(tls).is_ok());
    }
}
