//! Joining node: generates a key, requests its certificate from an issuer, and writes the files of its
//! directory.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use rivven_crypto::{EntropyError, KeyKind, SigningKey};
use rivven_transport_rpc::{CallCtx, Method, MethodSpec, Rejection};
use rivven_transport_seal::internal::FileMode;
use rivven_types::{ErrorClass, Explain as _, PeerAddr, explain, internal::encoding};
use tokio::time::{Instant, sleep};
use zeroize::{Zeroize as _, Zeroizing};

use super::{Join, JoinResponse, JoinToken};
use crate::{
    identity::{
        CA_FILE, CERT_FILE, CertificateName, GOSSIP_KEY_FILE, HostName, IdentityError, KEY_FILE,
        NodeIdentity, SanTemplate, Subject, read_key,
    },
    quic::{JoinCallError, Lookups, call_issuer},
};

/// Pause between rounds over the token's addresses.
const PAUSE: Duration = Duration::from_millis(500);

/// Reason why a node did not join.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The server at this address is not certified by the authority that the token names. The secret was not
    /// sent, and the token is still valid. The address is wrong, or the connection is intercepted.
    OtherAuthority {
        /// Address of the server.
        addr: PeerAddr,
        /// Fault of its certificate.
        cause: String,
    },
    /// No issuer could be reached. The token is still valid; try again.
    Unreachable {
        /// Address tried last.
        addr: PeerAddr,
        /// Error of that attempt.
        cause: String,
    },
    /// The issuer refused. The code says why, and whether another token is needed.
    Refused(Rejection),
    /// The issuer did not answer. The token may be spent on the key in the directory: repeat the command with
    /// the same directory to continue.
    Interrupted {
        /// Address tried last.
        addr: PeerAddr,
        /// Reason why the connection ended.
        cause: String,
    },
    /// The directory cannot be used, or the answer does not match the token. No file in use was overwritten.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The operating system gave no randomness. Nothing was written.
    #[error(transparent)]
    Entropy(#[from] EntropyError),
}

explain! {
    impl JoinError -> &str {
        Self::OtherAuthority { addr, cause } => JOIN_OTHER_AUTHORITY(
                "the server at {addr} is not a member of the token's cluster ({cause}), and was told \
                 nothing",
            )
            remedy("check the address, or have a new token made if the cluster's authority was replaced"),
        Self::Unreachable { addr, cause } =>
            JOIN_UNREACHABLE("no issuer could be reached; last error, from {addr}: {cause}"),
        Self::Refused(rejection) => from(rejection),
        Self::Interrupted { addr, cause } => JOIN_INTERRUPTED("{addr} did not answer ({cause})")
            remedy("repeat the command with the same token and directory"),
        Self::Identity(error) => from(error),
        Self::Entropy(error) => from(error),
    }
}

/// Spends `token`, and writes `ca.pem`, `node.pem`, `node.key` and `gossip.key` to `dir`, the `tls_dir` of
/// the new node.
///
/// The private key is generated here and never leaves `dir`; private files have mode 600. Issuers that cannot
/// answer are asked again until `timeout`. If an earlier attempt left a key without a certificate in `dir`,
/// the attempt continues with that key; a directory with a certificate is refused.
///
/// Blocks on the file system for a few small files.
///
/// Cancel safety: a dropped future may have spent the token; call again with the same `dir` to continue.
///
/// # Errors
/// [`JoinError`].
pub async fn join(token: &JoinToken, dir: &Path, timeout: Duration) -> Result<(), JoinError> {
    join_with_hosts(token, &[], dir, timeout).await
}

/// [`join`] for a certificate that names `hosts`, so that HTTPS clients can verify the node.
///
/// # Errors
/// [`JoinError`].
pub async fn join_with_hosts(
    token: &JoinToken,
    hosts: &[HostName],
    dir: &Path,
    timeout: Duration,
) -> Result<(), JoinError> {
    let deadline = CallCtx::timeout(timeout).deadline;
    let lookups = Lookups::default();
    let key = Directory(dir).key()?;
    let asked = token.request(&key, hosts)?;
    // Allocated at full size: growing the buffer would leave copies of the secret in memory.
    let mut body = Zeroizing::new(vec![0; <Join as Method>::MAX_REQUEST]);
    // Encoding cannot fail: the request fits into the buffer.
    let len = postcard::to_slice(&asked, &mut body).map_or(0, |encoded| encoded.len());
    body.truncate(len);
    loop {
        let mut last = None;
        let mut untrusted = None;
        for addr in token.addresses() {
            match ask(token, (addr, &lookups), &body, deadline).await {
                Ok(answer) => return Directory(dir).complete(token, &key, &answer),
                // Continue with the other addresses: an issuer's old address may belong to another server by
                // now.
                Err(error @ JoinError::OtherAuthority { .. }) => untrusted = Some(error),
                Err(error) if error.is_final() => return Err(error),
                Err(error) => last = Some(error),
            }
        }
        if let Some(untrusted) = untrusted.take_if(|_| last.is_none()) {
            return Err(untrusted);
        }
        if let Some(error) = last.take_if(|_| Instant::now() + PAUSE >= deadline) {
            return Err(error);
        }
        sleep(PAUSE).await;
    }
}

impl JoinError {
    /// Whether another attempt, or another address, cannot help.
    #[must_use]
    pub fn is_final(&self) -> bool {
        match self {
            Self::Refused(rejection) => rejection.explain().class != ErrorClass::Unavailable,
            Self::Unreachable { .. } | Self::Interrupted { .. } => false,
            Self::OtherAuthority { .. } | Self::Identity(_) | Self::Entropy(_) => true,
        }
    }
}

async fn ask(
    token: &JoinToken,
    (addr, lookups): (&PeerAddr, &Lookups),
    body: &[u8],
    deadline: Instant,
) -> Result<JoinResponse, JoinError> {
    let interrupted = |cause| JoinError::Interrupted {
        addr: addr.clone(),
        cause,
    };
    let spec = MethodSpec::of::<Join>();
    match call_issuer((addr, lookups), token.authority(), spec, body, deadline).await {
        Ok(answer) => {
            let response = encoding::from_bytes(&answer);
            wipe(answer);
            response.map_err(|error| interrupted(format!("its answer is not understood: {error}")))
        }
        Err(JoinCallError::Untrusted(cause)) => Err(JoinError::OtherAuthority {
            addr: addr.clone(),
            cause,
        }),
        Err(JoinCallError::Unreachable(cause)) => Err(JoinError::Unreachable {
            addr: addr.clone(),
            cause,
        }),
        Err(JoinCallError::Rejected(rejection)) => Err(JoinError::Refused(rejection)),
        Err(JoinCallError::Interrupted(cause)) => Err(interrupted(cause)),
    }
}

/// Wipes a message with secrets, unless it shares memory with a packet of the QUIC library.
fn wipe(message: Bytes) {
    if let Ok(mut message) = message.try_into_mut() {
        message.as_mut().zeroize();
    }
}

/// Directory of the joining node.
struct Directory<'a>(&'a Path);

impl Directory<'_> {
    fn path(&self, file: &str) -> PathBuf {
        self.0.join(file)
    }

    /// Loads the key of an interrupted attempt, or generates one. Writes it to disk before the first request.
    fn key(&self) -> Result<SigningKey, JoinError> {
        let path = self.path(KEY_FILE);
        let begun = path.exists() && !self.path(CERT_FILE).exists();
        if begun {
            let text = read_key(&path)?;
            let key = SigningKey::from_pem(&text).map_err(|_| IdentityError::Malformed {
                path: path.clone(),
                cause: "it holds no Ed25519 or P-256 private key",
            })?;
            // An interrupted attempt may not have synced the key, and the certificate is useless without it.
            FileMode::Secret
                .replace(&path, &text)
                .map_err(unwritable(&path))?;
            return Ok(key);
        }
        let files = [CERT_FILE, KEY_FILE, CA_FILE, GOSSIP_KEY_FILE];
        if let Some(path) = files
            .map(|file| self.path(file))
            .into_iter()
            .find(|path| path.exists())
        {
            return Err(IdentityError::Exists { path }.into());
        }
        // Browsers do not accept Ed25519.
        let key = SigningKey::generate_of(KeyKind::P256)?;
        let written =
            rivven_disk::create_dir(self.0).and_then(|()| FileMode::Secret.create(&path, &key.to_pem()));
        written.map_err(unwritable(&path))?;
        Ok(key)
    }

    /// Verifies the answer and writes the files. The certificate comes last: its presence marks a complete
    /// directory.
    fn complete(&self, token: &JoinToken, key: &SigningKey, answer: &JoinResponse) -> Result<(), JoinError> {
        let template: SanTemplate = answer.template.parse().map_err(|_| IdentityError::Malformed {
            path: self.path(CERT_FILE),
            cause: "the cluster's template of names is invalid",
        })?;
        let Some(authority) = token.pinned(&answer.authorities) else {
            let path = self.path(CERT_FILE);
            let ca = self.path(CA_FILE);
            return Err(IdentityError::NotSignedByCa { path, ca }.into());
        };
        let key_pem = key.to_pem();
        let identity = NodeIdentity::from_pem_with(authority, &answer.certificate, &key_pem, &template)?;
        let expected = CertificateName {
            cluster: token.cluster(),
            subject: Subject::Node(token.node()),
        };
        if *identity.name() != expected {
            let ours = token.node();
            let found = identity.node();
            return Err(IdentityError::OtherNode { ours, found }.into());
        }
        if let Some(gossip_key) = &answer.gossip_key {
            let path = self.path(GOSSIP_KEY_FILE);
            FileMode::Secret
                .replace(&path, gossip_key)
                .map_err(unwritable(&path))?;
        }
        let ca = self.path(CA_FILE);
        let certificate = self.path(CERT_FILE);
        FileMode::Public
            .replace(&ca, authority)
            .map_err(unwritable(&ca))?;
        FileMode::Public
            .replace(&certificate, &answer.certificate)
            .map_err(|error| {
                // Removed because it may not be synced, and the next attempt would take the directory for
                // complete.
                drop(rivven_disk::remove(&certificate));
                unwritable(&certificate)(error)
            })
    }
}

fn unwritable(path: &Path) -> impl FnOnce(io::Error) -> JoinError {
    let path = path.to_path_buf();
    move |source| IdentityError::Unwritable { path, source }.into()
}
