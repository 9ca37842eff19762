//! Join token: created by a member, given to the operator of a new node, spent once.

pub(crate) mod content;
mod text;

use std::{fmt, num::NonZeroU8};

use rivven_crypto::{EntropyError, hkdf_sha256, random_bytes};
use rivven_types::{ClusterId, NodeId, PeerAddr, explain};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use zeroize::Zeroizing;

pub use text::{MAX_TOKEN_TEXT, ParseTokenError};

/// Maximum number of addresses in a token.
pub const MAX_ADDRESSES: usize = 4;

/// HKDF label that separates token ids from other uses of the secret.
const DERIVE: &[u8] = b"rivven join token 0";

/// Secret of a join token, wiped from memory on drop.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinSecret(Zeroizing<[u8; 32]>);

impl fmt::Debug for JoinSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinSecret(redacted)")
    }
}

impl Serialize for JoinSecret {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for JoinSecret {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(Zeroizing::new(<[u8; 32]>::deserialize(deserializer)?)))
    }
}

/// Public identifier of a token, derived from cluster and secret. Does not reveal the secret.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TokenId([u8; 32]);

impl TokenId {
    /// Derives the id of the token with this cluster and secret.
    #[must_use]
    pub fn of(cluster: ClusterId, secret: &JoinSecret) -> Self {
        let mut id = [0; 32];
        // HKDF fails only for outputs above 8,160 bytes.
        let _ = hkdf_sha256(&cluster.to_bytes(), &secret.0[..], &[DERIVE], &mut id);
        Self(id)
    }

    /// Token id from bytes, for tests and simulation.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }
}

/// Formats the first 8 bytes in hexadecimal, enough to find a token in a log.
impl fmt::Display for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g, h, i, ..] = self.0;
        write!(f, "{:016x}", u64::from_be_bytes([a, b, c, d, e, g, h, i]))
    }
}

impl fmt::Debug for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TokenId({self})")
    }
}

/// Join token: entitles one node to its first certificate, once.
///
/// Anyone who has the text can join as that node until the token is spent or expires: treat it like a
/// password. The text is `rivven-join-` followed by base32; `docs/formats/wire.md` describes the layout.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    cluster: ClusterId,
    authority: [u8; 32],
    secret: JoinSecret,
    node: NodeId,
    expires_s: u64,
    addresses: Vec<PeerAddr>,
    founders: Option<NonZeroU8>,
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken")
            .field("cluster", &self.cluster)
            .field("node", &self.node)
            .field("id", &self.id())
            .field("expires_s", &self.expires_s)
            .field("addresses", &self.addresses)
            .finish_non_exhaustive()
    }
}

/// Content of a token, apart from its secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenSpec {
    /// Cluster to join.
    pub cluster: ClusterId,
    /// SHA-256 of the DER certificate of the authority that must have certified the issuer.
    pub authority: [u8; 32],
    /// Id of the joining node, above 0.
    pub node: NodeId,
    /// Time of expiry, in seconds since 1 January 1970, UTC. Informational: the ledger decides.
    pub expires_s: u64,
    /// Addresses of issuers; 1 to [`MAX_ADDRESSES`].
    pub addresses: Vec<PeerAddr>,
}

/// Reason why no token was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MakeTokenError {
    /// Node id 0 is not valid. Use an id above 0.
    NoNode,
    /// A token needs 1 to 4 addresses with a specific host and port.
    Addresses,
    /// The operating system gave no randomness.
    #[error(transparent)]
    Entropy(#[from] EntropyError),
}

explain! {
    impl MakeTokenError -> &'static str {
        Self::NoNode => JOIN_TOKEN_NOT_MADE("node id 0 is not valid") remedy("use an id above 0"),
        Self::Addresses => JOIN_TOKEN_NOT_MADE("a join token names 1 to 4 addresses that can be dialled"),
        Self::Entropy(error) => from(error),
    }
}

impl JoinToken {
    /// Creates a token with a random secret. It becomes valid when its [`Self::id`] is added to the ledger.
    ///
    /// # Errors
    /// [`MakeTokenError`].
    pub fn generate(spec: TokenSpec) -> Result<Self, MakeTokenError> {
        Self::with_secret(spec, JoinSecret(Zeroizing::new(random_bytes()?)))
    }

    fn with_secret(spec: TokenSpec, secret: JoinSecret) -> Result<Self, MakeTokenError> {
        let dialable = |addr: &PeerAddr| !addr.is_unspecified() && addr.port() != 0;
        if spec.node == 0 {
            return Err(MakeTokenError::NoNode);
        }
        if !(1..=MAX_ADDRESSES).contains(&spec.addresses.len()) || !spec.addresses.iter().all(dialable) {
            return Err(MakeTokenError::Addresses);
        }
        Ok(Self {
            cluster: spec.cluster,
            authority: spec.authority,
            secret,
            node: spec.node,
            expires_s: spec.expires_s,
            addresses: spec.addresses,
            founders: None,
        })
    }

    /// Tells the joining node the cluster's setting `raft.founders`.
    #[must_use]
    pub const fn with_founders(mut self, founders: Option<NonZeroU8>) -> Self {
        self.founders = founders;
        self
    }

    /// Setting `raft.founders` of the cluster, if it has one.
    #[must_use]
    pub const fn founders(&self) -> Option<NonZeroU8> {
        self.founders
    }

    /// Identifier of the token in the ledger.
    #[must_use]
    pub fn id(&self) -> TokenId {
        TokenId::of(self.cluster, &self.secret)
    }

    /// Cluster to join.
    #[must_use]
    pub const fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Id of the joining node.
    #[must_use]
    pub const fn node(&self) -> NodeId {
        self.node
    }

    /// Time of expiry, in seconds since 1 January 1970, UTC.
    #[must_use]
    pub const fn expires_s(&self) -> u64 {
        self.expires_s
    }

    /// Addresses of issuers.
    #[must_use]
    pub fn addresses(&self) -> &[PeerAddr] {
        &self.addresses
    }
}
