//! Proof that a server knows a token, which a command demands before it sends that token.
//!
//! Client and node share a hash of the token. The client names the token by the beginning of that hash, and adds a
//! nonce. The node answers with a digest of the hash, the nonce and the public key of its certificate. A client that uses
//! TLS compares this key with the one of its handshake, so a listener gains nothing by passing the challenge on to a node.
//!
//! | Header | Words, in hexadecimal digits |
//! |---|---|
//! | [`CHALLENGE_HEADER`] | beginning of the hash, nonce; any other value asks for the cluster id only |
//! | [`PROOF_HEADER`] | cluster id as a UUID; if the node knows the token, also hash of its key, digest |

use std::fmt;

use data_encoding::HEXLOWER;
use hyper::header::HeaderValue;
use rivven_cluster::{Cluster, identity::ApiSecret, transport::Sha256};
use rivven_types::ClusterId;

use super::{
    admin_token::AdminToken,
    check::{AccessCheck, await_known},
};

/// Header of a request that asks the node to prove that it knows a token.
pub const CHALLENGE_HEADER: &str = "x-rivven-challenge";

/// Header of the answer to a request with [`CHALLENGE_HEADER`].
pub const PROOF_HEADER: &str = "x-rivven-proof";

/// Number of bytes of a token's hash that name the token. The other 24 stay secret.
const NAME_BYTES: usize = 8;

type Hash = [u8; 32];

/// Request to prove the knowledge of one token.
pub struct Challenge {
    shared: Hash,
    nonce: [u8; 32],
}

impl fmt::Debug for Challenge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Challenge").finish_non_exhaustive()
    }
}

impl Challenge {
    /// Creates a challenge with a random `nonce`, for the server that has sent `earlier` in [`PROOF_HEADER`]. `None` if
    /// that names no cluster.
    #[must_use]
    pub fn new(token: &AdminToken, earlier: &str, nonce: [u8; 32]) -> Option<Self> {
        let cluster = earlier.split(' ').next()?.parse().ok()?;
        let shared = shared_hash(token, cluster);
        Some(Self { shared, nonce })
    }

    /// Value of [`CHALLENGE_HEADER`].
    #[must_use]
    pub fn text(&self) -> String {
        let name = self.shared.get(..NAME_BYTES).unwrap_or_default();
        format!("{} {}", HEXLOWER.encode(name), HEXLOWER.encode(&self.nonce))
    }

    /// Checks the value of [`PROOF_HEADER`]. Returns the hash of the public key of the node that has made the proof.
    #[must_use]
    pub fn proven_key(&self, proof: &str) -> Option<Hash> {
        let mut words = proof.split(' ').skip(1);
        let key = decode(words.next()?)?;
        (decode::<32>(words.next()?)? == self.digest(&key)).then_some(key)
    }

    fn proof(&self, cluster: ClusterId, key: &Hash) -> String {
        format!(
            "{cluster} {} {}",
            HEXLOWER.encode(key),
            HEXLOWER.encode(&self.digest(key))
        )
    }

    /// All parts have a fixed length, so a digest of a longer message is never valid.
    fn digest(&self, key: &Hash) -> Hash {
        sha256(&[b"rivven token proof 0", &self.shared, &self.nonce, key])
    }
}

/// Value of [`PROOF_HEADER`] for a request with `challenge`.
pub(crate) async fn answer(
    cluster: &Cluster,
    access: &AccessCheck,
    challenge: &HeaderValue,
) -> Option<HeaderValue> {
    let id = cluster.cluster_id();
    let proof = async {
        let (name, nonce) = challenge.to_str().ok()?.split_once(' ')?;
        let name = decode::<NAME_BYTES>(name)?;
        let nonce = decode(nonce)?;
        let own = Some(shared_hash(&access.own_token(), id)).filter(|own| own.starts_with(&name));
        await_known(|| own.is_some() || cluster.proof_hashes(&name).1.is_some()).await;
        let (key, named) = cluster.proof_hashes(&name);
        let shared = own.or(named)?;
        Some(Challenge { shared, nonce }.proof(id, &key?))
    };
    HeaderValue::try_from(proof.await.unwrap_or_else(|| id.to_string())).ok()
}

/// Hash of `token` that the nodes of `cluster` have. They do not store the text of a named token.
fn shared_hash(token: &AdminToken, cluster: ClusterId) -> Hash {
    match ApiSecret::parse(token.reveal()) {
        Some(named) => named.hash(cluster),
        None => sha256(&[b"rivven admin token 0", token.reveal().as_bytes()]),
    }
}

fn sha256(parts: &[&[u8]]) -> Hash {
    let mut digest = Sha256::default();
    for part in parts {
        digest.update(part);
    }
    digest.finish()
}

fn decode<const LEN: usize>(word: &str) -> Option<[u8; LEN]> {
    HEXLOWER.decode(word.as_bytes()).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_holds_for_one_token_nonce_and_key() {
        let cluster = ClusterId::from_bytes([1; 16]);
        let challenge = |token, nonce| {
            let token = AdminToken::from_random([token; 32]);
            Challenge::new(&token, &cluster.to_string(), [nonce; 32]).unwrap()
        };
        let proof = challenge(1, 1).proof(cluster, &[7; 32]);
        assert_eq!(challenge(1, 1).proven_key(&proof), Some([7; 32]));
        assert_eq!(challenge(2, 1).proven_key(&proof), None);
        assert_eq!(challenge(1, 2).proven_key(&proof), None);
        let other_key = proof.replace(&"07".repeat(32), &"08".repeat(32));
        assert_eq!(challenge(1, 1).proven_key(&other_key), None);
        assert_eq!(challenge(1, 1).proven_key(&cluster.to_string()), None);
    }
}
