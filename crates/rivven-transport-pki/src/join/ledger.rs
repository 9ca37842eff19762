//! Ledger of join tokens, which ensures that each is spent only once.

use std::{collections::BTreeMap, fmt, sync::Mutex, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use rivven_types::{NodeId, explain, internal::lock};
use serde::{Deserialize, Serialize};

use super::TokenId;
use crate::clock::WallClock;

/// Maximum number of outstanding tokens; more are refused.
pub const MAX_TOKENS: usize = 1024;

/// Shortest and longest lifetime of a token: one minute and seven days.
pub const TOKEN_LIFE: (Duration, Duration) = (Duration::from_secs(60), Duration::from_hours(7 * 24));

/// SHA-256 of the public key to certify.
pub type KeyHash = [u8; 32];

/// Reason why a token was not issued or spent. Nothing was changed, unless the variant says otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum TokenRefusal {
    /// The token was never issued, or expired long ago. Have a new one made.
    Unknown,
    /// The token has expired. Have a new one made.
    Expired,
    /// The token was spent on another key. If this node did not do that, another party has a certificate with
    /// its name.
    Used,
    /// The token was issued for another node. Use the token of this node.
    OtherNode,
    /// The token would live longer than [`TOKEN_LIFE`] allows. Request a shorter lifetime.
    TooLong,
    /// Too many tokens are outstanding. Wait until some have expired.
    Full,
    /// The ledger cannot be reached. The token may have been spent on this key; a retry is safe.
    Unavailable {
        /// Reason of the failure.
        cause: String,
    },
}

explain! {
    impl TokenRefusal -> &'static str {
        Self::Unknown => JOIN_TOKEN_UNKNOWN("the join token is not known to the cluster")
            remedy("have a new one made with `rivven-node cert join-token`"),
        Self::Expired => JOIN_TOKEN_EXPIRED("the join token has expired")
            remedy("have a new one made with `rivven-node cert join-token`"),
        Self::Used => JOIN_TOKEN_USED("the join token was used already, with another key")
            remedy("if this node did not use it, another party has a certificate with its name"),
        Self::OtherNode => JOIN_TOKEN_OTHER_NODE("the join token was made for another node")
            remedy("use the one that was made for this node"),
        Self::TooLong => JOIN_TOKEN_LIFE("a join token lives for 7 days at most")
            remedy("ask for a shorter life"),
        Self::Full => JOIN_TOKENS_FULL("{MAX_TOKENS} join tokens are outstanding, a fixed limit")
            remedy("wait until some have ended"),
        Self::Unavailable { cause } => JOIN_UNAVAILABLE("the join token cannot be checked at the moment: {cause}")
            remedy("try again"),
    }
}

/// Ledger of join tokens.
///
/// All issuers of a cluster must share one ledger, otherwise a token could be spent twice.
pub trait TokenLedger: Send + Sync + 'static {
    /// Spends the token `token` of `node` on `key`.
    ///
    /// A token is granted to exactly one key. The same key can spend it again until it expires, so a node
    /// that lost the answer can retry.
    ///
    /// Cancel safety: a dropped future may have spent the token on `key`.
    fn consume(&self, token: TokenId, node: NodeId, key: KeyHash) -> BoxFuture<'_, Result<(), TokenRefusal>>;
}

/// State of a token ledger. Changes are deterministic, so it can be replicated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenBook {
    entries: BTreeMap<TokenId, Entry>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    node: NodeId,
    expires_s: u64,
    spent_on: Option<KeyHash>,
}

/// Token in a ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IssuedToken {
    /// Public id.
    pub id: TokenId,
    /// Node that the token was issued for.
    pub node: NodeId,
    /// End of its life, in seconds since 1 January 1970.
    pub expires_s: u64,
    /// Whether it was spent on a key.
    pub is_spent: bool,
}

impl TokenBook {
    /// Creates an empty ledger state.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a token for `node` that expires at `expires_s`, and removes tokens that have expired at `now_s`.
    /// Both are in seconds since 1 January 1970.
    ///
    /// # Errors
    /// [`TokenRefusal::Full`], after removal of expired tokens; [`TokenRefusal::TooLong`].
    pub fn issue(
        &mut self,
        token: TokenId,
        node: NodeId,
        expires_s: u64,
        now_s: u64,
    ) -> Result<(), TokenRefusal> {
        if expires_s > now_s.saturating_add(TOKEN_LIFE.1.as_secs()) {
            return Err(TokenRefusal::TooLong);
        }
        self.entries.retain(|_, entry| entry.expires_s > now_s);
        if self.entries.len() >= MAX_TOKENS {
            return Err(TokenRefusal::Full);
        }
        // Ids are derived from 256 random bits, so an existing entry means that this command is a repetition.
        self.entries.entry(token).or_insert(Entry {
            node,
            expires_s,
            spent_on: None,
        });
        Ok(())
    }

    /// Spends a token at `now_s`, see [`TokenLedger::consume`].
    ///
    /// # Errors
    /// [`TokenRefusal`]; then nothing was changed.
    pub fn spend(
        &mut self,
        token: TokenId,
        node: NodeId,
        key: KeyHash,
        now_s: u64,
    ) -> Result<(), TokenRefusal> {
        let entry = self.entries.get_mut(&token).ok_or(TokenRefusal::Unknown)?;
        entry.check(node, key, now_s)?;
        entry.spent_on = Some(key);
        Ok(())
    }

    /// Result that [`Self::spend`] would return, without a change.
    ///
    /// # Errors
    /// As [`Self::spend`].
    pub fn check(&self, token: TokenId, node: NodeId, key: KeyHash, now_s: u64) -> Result<(), TokenRefusal> {
        let entry = self.entries.get(&token).ok_or(TokenRefusal::Unknown)?;
        entry.check(node, key, now_s)
    }

    /// Removes a token, so that it cannot be spent any more.
    ///
    /// # Errors
    /// [`TokenRefusal::Unknown`].
    pub fn revoke(&mut self, token: TokenId) -> Result<(), TokenRefusal> {
        let removed = self.entries.remove(&token);
        removed.map(|_| ()).ok_or(TokenRefusal::Unknown)
    }

    /// All tokens, including those that are spent or have expired and were not removed yet.
    pub fn issued(&self) -> impl Iterator<Item = IssuedToken> {
        self.entries.iter().map(|(id, entry)| IssuedToken {
            id: *id,
            node: entry.node,
            expires_s: entry.expires_s,
            is_spent: entry.spent_on.is_some(),
        })
    }

    /// Whether `token` is in the ledger.
    #[must_use]
    pub fn contains(&self, token: TokenId) -> bool {
        self.entries.contains_key(&token)
    }

    /// Number of tokens, including those that are spent or have expired and were not removed yet.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there are no tokens.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

impl Entry {
    fn check(&self, node: NodeId, key: KeyHash, now_s: u64) -> Result<(), TokenRefusal> {
        if self.node != node {
            return Err(TokenRefusal::OtherNode);
        }
        if self.spent_on.is_some_and(|spent_on| spent_on != key) {
            return Err(TokenRefusal::Used);
        }
        if self.expires_s <= now_s {
            return Err(TokenRefusal::Expired);
        }
        Ok(())
    }
}

/// Ledger in memory, for a cluster with a single issuer. Its tokens become invalid when the process ends.
#[derive(Default)]
pub struct MemoryLedger(Mutex<TokenBook>);

impl fmt::Debug for MemoryLedger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.with(|book| {
            f.debug_struct("MemoryLedger")
                .field("tokens", &book.len())
                .finish()
        })
    }
}

impl MemoryLedger {
    /// Creates an empty ledger.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a token for `node` that expires at `expires_s`, in seconds since 1 January 1970.
    ///
    /// # Errors
    /// [`TokenRefusal::Full`] or [`TokenRefusal::TooLong`].
    pub fn issue(&self, token: TokenId, node: NodeId, expires_s: u64) -> Result<(), TokenRefusal> {
        self.with(|book| book.issue(token, node, expires_s, WallClock::now().as_secs()))
    }

    /// Whether `token` is in the ledger.
    #[must_use]
    pub fn contains(&self, token: TokenId) -> bool {
        self.with(|book| book.contains(token))
    }

    fn with<T>(&self, work: impl FnOnce(&mut TokenBook) -> T) -> T {
        work(&mut lock(&self.0))
    }
}

impl TokenLedger for MemoryLedger {
    fn consume(&self, token: TokenId, node: NodeId, key: KeyHash) -> BoxFuture<'_, Result<(), TokenRefusal>> {
        let spent = self.with(|book| book.spend(token, node, key, WallClock::now().as_secs()));
        async move { spent }.boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: TokenId = TokenId::from_bytes([1; 32]);

    #[test]
    fn a_token_is_valid_for_one_node_and_one_key_until_it_expires() {
        let mut book = TokenBook::new();
        let mine = [7; 32];
        let other = [8; 32];
        assert_eq!(book.spend(TOKEN, 4, mine, 0), Err(TokenRefusal::Unknown));
        book.issue(TOKEN, 4, 100, 0).unwrap();
        assert_eq!(book.spend(TOKEN, 5, mine, 0), Err(TokenRefusal::OtherNode));
        assert_eq!(book.spend(TOKEN, 4, mine, 100), Err(TokenRefusal::Expired));
        assert_eq!(book.check(TOKEN, 4, mine, 99), Ok(()));
        assert_eq!(book.spend(TOKEN, 4, mine, 99), Ok(()));
        assert_eq!(book.spend(TOKEN, 4, other, 99), Err(TokenRefusal::Used));
        // A retry after a lost answer succeeds.
        assert_eq!(book.spend(TOKEN, 4, mine, 99), Ok(()));
        assert_eq!(book.spend(TOKEN, 4, mine, 100), Err(TokenRefusal::Expired));
        let week = TOKEN_LIFE.1.as_secs();
        assert_eq!(book.issue(TOKEN, 4, week + 1, 0), Err(TokenRefusal::TooLong));
        // A repeated issue command does not make a spent token valid again.
        book.issue(TOKEN, 4, 100, 0).unwrap();
        assert_eq!(book.spend(TOKEN, 4, other, 0), Err(TokenRefusal::Used));
    }

    #[test]
    fn the_number_of_outstanding_tokens_is_limited_and_expired_ones_are_removed() {
        let mut book = TokenBook::new();
        let id = |n: usize| {
            let mut bytes = [0; 32];
            bytes[..8].copy_from_slice(&n.to_be_bytes());
            TokenId::from_bytes(bytes)
        };
        for n in 0..MAX_TOKENS {
            book.issue(id(n), 1, if n == 0 { 10 } else { 20 }, 0).unwrap();
        }
        assert_eq!(book.issue(TOKEN, 1, 20, 9), Err(TokenRefusal::Full));
        assert_eq!(book.issue(TOKEN, 1, 20, 10), Ok(()));
        assert_eq!(book.len(), MAX_TOKENS);
        assert!(!book.contains(id(0)) && book.contains(TOKEN) && !book.is_empty());
    }
}
