//! [`MemberSignature`]: signature of a cluster member, with the certificates that prove who made it.

use std::{path::Path, time::Duration};

use rivven_crypto::Provider;
use rivven_types::ClusterId;
use rustls::SignatureScheme;
use rustls_pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime};
use serde::{Deserialize, Serialize};
use webpki::{EndEntityCert, KeyUsage};

use super::{
    IdentityError, NodeIdentity, Role,
    check::{self, MAX_CERTIFICATES},
    files::{Files, read_text},
    rotation::OLD_CA_FILE,
};
use crate::clock::WallClock;

/// Start of every signed message, which separates it from the messages that a handshake signs.
const CONTEXT: &[u8] = b"rivven signature\0";

/// Signature of a digest by a member of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberSignature {
    /// Time of the signature in seconds since 1 January 1970, by the signer's clock.
    at_s: u64,
    /// Signature scheme (RFC 8446, section 4.2.3).
    scheme: u16,
    /// Certificate of the signer, then intermediate authorities; DER.
    chain: Vec<Vec<u8>>,
    signature: Vec<u8>,
}

/// Reason why a signature proves nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SignatureError {
    /// The signed data was changed, or the signature was.
    #[error("its signature does not match its content, so it was changed after it was signed")]
    Altered,
    /// The provider does not support the signer's kind of key. Choose the provider of the cluster.
    #[error(
        "the cryptography in use cannot check the signature of {signer}; set `cluster.tls_provider` as its nodes do"
    )]
    Unsupported {
        /// URI in the signer's certificate.
        signer: String,
    },
    /// The signer's certificate was issued by another authority.
    #[error(
        "it was signed by {signer}, whose certificate is neither from the given authority nor from an earlier one in \
         ca-old.pem beside it"
    )]
    OtherAuthority {
        /// URI in the signer's certificate.
        signer: String,
    },
    /// The signer is not a member of the cluster that the data belongs to.
    #[error("it was signed by {signer}, which is not a node of its cluster")]
    OtherSigner {
        /// URI in the signer's certificate.
        signer: String,
    },
    /// The signer's certificate was not valid at the time of the signature.
    #[error("the certificate of {signer} was not valid when it signed")]
    NotValidThen {
        /// URI in the signer's certificate.
        signer: String,
    },
}

/// Authority that has certified a signer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignerAuthority {
    /// The authority of the cluster.
    Present,
    /// An authority that was replaced since. If its key was stolen, the signature proves nothing.
    Earlier,
}

/// Certificate authorities that signatures are checked with.
#[derive(Clone, Debug)]
pub struct Authorities {
    anchors: Vec<CertificateDer<'static>>,
    /// Authorities that the present one has replaced.
    earlier: Vec<CertificateDer<'static>>,
    provider: Provider,
}

impl Authorities {
    /// Cryptography provider that signatures are checked with.
    #[must_use]
    pub const fn provider(&self) -> &Provider {
        &self.provider
    }

    /// Reads `ca.pem` in the directory `path`, or the file `path`; and the earlier authorities in `ca-old.pem`
    /// beside it, if that exists.
    ///
    /// # Errors
    /// [`IdentityError`]: the file is missing, unreadable or holds no certificate.
    pub fn read(path: &Path, provider: &Provider) -> Result<Self, IdentityError> {
        let file = if path.is_dir() {
            Files::in_dir(path).ca
        } else {
            path.to_path_buf()
        };
        let read = |file: &Path| check::certificates(&read_text(file)?, file);
        let old = file.with_file_name(OLD_CA_FILE);
        let (anchors, earlier) = if file == old {
            (Vec::new(), read(&old)?)
        } else if old.exists() {
            (read(&file)?, read(&old)?)
        } else {
            (read(&file)?, Vec::new())
        };
        Ok(Self {
            anchors,
            earlier,
            provider: provider.clone(),
        })
    }
}

impl NodeIdentity {
    /// Authorities that this identity trusts, with those that they have replaced if it has `ca-old.pem` in its directory.
    #[must_use]
    pub fn authorities(&self) -> Authorities {
        let stored = self
            .0
            .dir
            .as_ref()
            .and_then(|dir| Authorities::read(dir, self.provider()).ok());
        Authorities {
            anchors: self.0.anchors.clone(),
            earlier: stored.map(|stored| stored.earlier).unwrap_or_default(),
            provider: self.provider().clone(),
        }
    }

    /// Signs `digest`, the SHA-256 of data of the kind `purpose`. `None` if the provider cannot use the key for
    /// signatures.
    #[must_use]
    #[doc(hidden)]
    pub fn sign(&self, purpose: &str, digest: &[u8; 32]) -> Option<MemberSignature> {
        let tls = self.provider().tls();
        let key = tls.key_provider.load_private_key(self.key()).ok()?;
        let signer = key.choose_scheme(&tls.signature_verification_algorithms.supported_schemes())?;
        let at_s = WallClock::now().as_secs();
        Some(MemberSignature {
            at_s,
            scheme: signer.scheme().into(),
            chain: self.chain().iter().map(|der| der.to_vec()).collect(),
            signature: signer.sign(&message(purpose, at_s, digest)).ok()?,
        })
    }
}

impl MemberSignature {
    /// Time of the signature in seconds since 1 January 1970, by the signer's clock.
    #[must_use]
    pub const fn at_s(&self) -> u64 {
        self.at_s
    }

    /// URI in the signer's certificate, such as `rivven://<cluster>/node/1`. Proves nothing by itself.
    #[must_use]
    pub fn signer(&self) -> String {
        let leaf = self.chain.first().map(|der| CertificateDer::from(der.as_slice()));
        let leaf = leaf.as_ref().and_then(|leaf| EndEntityCert::try_from(leaf).ok());
        let uri = leaf.and_then(|leaf| Some(leaf.valid_uri_names().next()?.escape_debug().to_string()));
        uri.unwrap_or_else(|| "an unknown holder".to_owned())
    }

    /// Checks that the signature is one of `digest` by the key in its own certificate. Does not check whom the
    /// certificate belongs to.
    ///
    /// # Errors
    /// [`SignatureError::Altered`] or [`SignatureError::Unsupported`].
    pub fn check_digest(
        &self,
        purpose: &str,
        digest: &[u8; 32],
        provider: &Provider,
    ) -> Result<(), SignatureError> {
        let altered = |_| SignatureError::Altered;
        let leaf = self.chain.first().ok_or(SignatureError::Altered)?;
        let leaf = CertificateDer::from(leaf.as_slice());
        let leaf = EndEntityCert::try_from(&leaf).map_err(altered)?;
        let message = message(purpose, self.at_s, digest);
        let scheme = SignatureScheme::from(self.scheme);
        let mut known = provider.tls().signature_verification_algorithms.mapping.iter();
        let Some((_, algorithms)) = known.find(|(known, _)| *known == scheme) else {
            return Err(SignatureError::Unsupported {
                signer: self.signer(),
            });
        };
        let verifies = |algorithm: &&dyn SignatureVerificationAlgorithm| {
            leaf.verify_signature(*algorithm, &message, &self.signature)
                .is_ok()
        };
        if algorithms.iter().any(verifies) {
            Ok(())
        } else {
            Err(SignatureError::Altered)
        }
    }

    /// Checks that the signer was a node of `cluster` at the time of the signature, according to one of `authorities`.
    /// [`Self::check_digest`] checks what it signed.
    ///
    /// The time is that of the signer's clock. So a thief of an expired key can sign with an earlier time.
    ///
    /// # Errors
    /// [`SignatureError`].
    pub fn check_signer(
        &self,
        cluster: ClusterId,
        authorities: &Authorities,
    ) -> Result<SignerAuthority, SignatureError> {
        // Only certificates of members are valid for servers.
        self.check_for(cluster, authorities, KeyUsage::server_auth())
    }

    /// Like [`Self::check_signer`], but accepts an operator of `cluster` too.
    ///
    /// # Errors
    /// [`SignatureError`].
    pub fn check_node_or_operator(
        &self,
        cluster: ClusterId,
        authorities: &Authorities,
    ) -> Result<SignerAuthority, SignatureError> {
        // Every template of names has the role as a segment of its own. So is the name, and a client may be named
        // `operator`.
        let signer = self.signer();
        let has = |role: Role| signer.split('/').any(|segment| segment.parse() == Ok(role));
        match has(Role::Operator) && !has(Role::Client) {
            true => self.check_for(cluster, authorities, KeyUsage::client_auth()),
            false => self.check_signer(cluster, authorities),
        }
    }

    fn check_for(
        &self,
        cluster: ClusterId,
        authorities: &Authorities,
        usage: KeyUsage,
    ) -> Result<SignerAuthority, SignatureError> {
        let check =
            |anchors: &[CertificateDer<'_>]| self.check_under(cluster, anchors, &authorities.provider, usage);
        match check(&authorities.anchors) {
            Err(SignatureError::OtherAuthority { .. }) => {
                check(&authorities.earlier).map(|()| SignerAuthority::Earlier)
            }
            checked => checked.map(|()| SignerAuthority::Present),
        }
    }

    fn check_under(
        &self,
        cluster: ClusterId,
        anchors: &[CertificateDer<'_>],
        provider: &Provider,
        usage: KeyUsage,
    ) -> Result<(), SignatureError> {
        let signer = self.signer();
        let chain: Vec<_> = self
            .chain
            .iter()
            .take(MAX_CERTIFICATES)
            .map(|der| CertificateDer::from(der.as_slice()))
            .collect();
        let (leaf, intermediates) = chain.split_first().ok_or(SignatureError::Altered)?;
        let leaf = EndEntityCert::try_from(leaf).map_err(|_| SignatureError::Altered)?;
        let anchors = anchors.iter().map(webpki::anchor_from_trusted_cert);
        let anchors: Vec<_> = anchors.filter_map(Result::ok).collect();
        let verified = leaf.verify_for_usage(
            provider.tls().signature_verification_algorithms.all,
            &anchors,
            intermediates,
            UnixTime::since_unix_epoch(Duration::from_secs(self.at_s)),
            usage,
            None,
            None,
        );
        match verified {
            Ok(_) => {}
            Err(webpki::Error::CertExpired { .. } | webpki::Error::CertNotValidYet { .. }) => {
                return Err(SignatureError::NotValidThen { signer });
            }
            Err(webpki::Error::RequiredEkuNotFoundContext(_)) => {
                return Err(SignatureError::OtherSigner { signer });
            }
            Err(_) => return Err(SignatureError::OtherAuthority { signer }),
        }
        // An authority may serve several clusters. Every template of names has the cluster as a segment of its own.
        let cluster = cluster.to_string();
        let names_cluster = |uri: &str| uri.split('/').any(|segment| segment == cluster);
        if leaf.valid_uri_names().any(names_cluster) {
            Ok(())
        } else {
            Err(SignatureError::OtherSigner { signer })
        }
    }
}

fn message(purpose: &str, at_s: u64, digest: &[u8; 32]) -> Vec<u8> {
    [CONTEXT, purpose.as_bytes(), &[0], &at_s.to_le_bytes(), digest].concat()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use rivven_crypto::KeyKind;

    use super::*;
    use crate::identity::{CertificateAuthority, Label, Subject};

    const CLUSTER: ClusterId = ClusterId::from_bytes([7; 16]);

    struct Cluster(CertificateAuthority);

    impl Cluster {
        fn new(id: ClusterId, kind: KeyKind) -> Self {
            Self(CertificateAuthority::generate_of(id, kind).unwrap())
        }

        fn identity(&self, subject: &Subject) -> NodeIdentity {
            let issued = self.0.issue_to(subject).unwrap();
            NodeIdentity::from_pem(self.0.cert_pem(), issued.cert_pem(), issued.key_pem()).unwrap()
        }

        fn authorities(&self) -> Authorities {
            Authorities {
                anchors: check::certificates(self.0.cert_pem(), Path::new("ca.pem")).unwrap(),
                earlier: Vec::new(),
                provider: Provider::default(),
            }
        }
    }

    #[test]
    fn only_a_node_of_the_cluster_signs_for_it() {
        let digest = [3; 32];
        let provider = Provider::default();
        for kind in [KeyKind::Ed25519, KeyKind::P256] {
            let ours = Cluster::new(CLUSTER, kind);
            let signed = ours.identity(&Subject::Node(1)).sign("backup", &digest).unwrap();
            signed.check_digest("backup", &digest, &provider).unwrap();
            let found = signed.check_signer(CLUSTER, &ours.authorities());
            assert_eq!(found, Ok(SignerAuthority::Present));
            assert_eq!(signed.signer(), format!("rivven://{CLUSTER}/node/1"));
            let altered = Err(SignatureError::Altered);
            assert_eq!(signed.check_digest("backup", &[4; 32], &provider), altered);
            assert_eq!(signed.check_digest("other", &digest, &provider), altered);
            let later = MemberSignature {
                at_s: signed.at_s + 1,
                ..signed.clone()
            };
            assert_eq!(later.check_digest("backup", &digest, &provider), altered);

            let signer = signed.signer();
            let theirs = Cluster::new(CLUSTER, kind);
            assert_eq!(
                signed.check_signer(CLUSTER, &theirs.authorities()),
                Err(SignatureError::OtherAuthority {
                    signer: signer.clone()
                })
            );
            let replaced = Authorities {
                earlier: ours.authorities().anchors,
                ..theirs.authorities()
            };
            let found = signed.check_signer(CLUSTER, &replaced);
            assert_eq!(found, Ok(SignerAuthority::Earlier));
            let other = ClusterId::from_bytes([8; 16]);
            assert_eq!(
                signed.check_signer(other, &ours.authorities()),
                Err(SignatureError::OtherSigner {
                    signer: signer.clone()
                })
            );
            let expired = MemberSignature {
                at_s: signed.at_s + 400 * 24 * 3600,
                ..signed
            };
            assert_eq!(
                expired.check_signer(CLUSTER, &ours.authorities()),
                Err(SignatureError::NotValidThen { signer })
            );
            for (subject, is_accepted) in [
                (Subject::Node(1), true),
                (Subject::Operator(Label::new("ann").unwrap()), true),
                (Subject::Client(Label::new("operator").unwrap()), false),
            ] {
                let signed = ours.identity(&subject).sign("backup", &digest).unwrap();
                let checked = |by: &Cluster| signed.check_node_or_operator(CLUSTER, &by.authorities());
                assert_eq!(checked(&ours).is_ok(), is_accepted, "{subject:?}");
                assert!(checked(&theirs).is_err());
            }
            let client = ours.identity(&Subject::Client(Label::new("billing").unwrap()));
            let by_client = client.sign("backup", &digest).unwrap();
            assert_matches!(
                by_client.check_signer(CLUSTER, &ours.authorities()),
                Err(SignatureError::OtherSigner { .. })
            );
        }
    }
}
