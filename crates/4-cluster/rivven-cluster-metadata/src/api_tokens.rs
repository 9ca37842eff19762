//! [`ApiTokenRegistry`]: the named tokens for the HTTP API, in the replicated state. It has only hashes of their secrets.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rivven_transport::identity::{Access, ApiSecretHash, Label};
use rivven_transport_rpc::internal::now_s;
use rivven_types::{ClusterId, explain};
use serde::{Deserialize, Serialize};

/// Maximum number of API tokens, expired ones not counted.
pub const MAX_API_TOKENS: usize = 1_000;

/// Shortest and longest life of an API token: 1 minute and 10 years.
pub const API_TOKEN_LIFE: (Duration, Duration) = (Duration::from_secs(60), Duration::from_hours(3_650 * 24));

/// Named token for the HTTP API, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ApiToken {
    /// Name: 1 to 64 characters from `a-z`, `0-9`, `.`, `_` and `-`.
    pub name: String,
    /// Permissions of the holder.
    pub access: Access,
    /// Time of creation in seconds since 1 January 1970.
    pub created_s: u64,
    /// Time from which the token is refused, in seconds since 1 January 1970.
    pub expires_s: u64,
    /// Beginning of the day (UTC) of the last use, in seconds since 1 January 1970; `None` before the first use.
    pub last_used_s: Option<u64>,
}

impl ApiToken {
    #[doc(hidden)]
    #[must_use]
    pub const fn new(
        name: String,
        access: Access,
        created_s: u64,
        expires_s: u64,
        last_used_s: Option<u64>,
    ) -> Self {
        Self {
            name,
            access,
            created_s,
            expires_s,
            last_used_s,
        }
    }
}

/// Reason why the API tokens were not changed. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum ApiTokenRefusal {
    /// The list is full. Revoke tokens that nobody needs.
    Full,
    /// A token has this name and has not expired. Revoke it first, or choose another name.
    Exists,
    /// There is no token with this name.
    Unknown,
    /// The name or the permissions are invalid.
    Malformed,
}

explain! {
    impl ApiTokenRefusal -> &'static str {
        Self::Full => API_TOKENS_FULL("the cluster has {MAX_API_TOKENS} API tokens, a fixed limit")
            remedy("revoke those that nobody needs with `rivven-node token revoke`"),
        Self::Exists => API_TOKEN_EXISTS("there is a token with this name")
            remedy("choose another name, or revoke it first with `rivven-node token revoke`"),
        Self::Unknown => UNKNOWN_API_TOKEN("there is no token with this name")
            remedy("`rivven-node token list` shows them"),
        Self::Malformed => BAD_API_TOKEN(
                "a token has a name of 1 to 64 characters from a-z, 0-9, `.`, `_` and `-`, a role, and \
                 key prefixes",
            ),
    }
}

/// Change of the book. Contains the proposer's time, so that every node applies the same.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ApiTokenCommand {
    /// Adds a token.
    Create {
        /// Cluster whose members accept the token.
        cluster: ClusterId,
        /// Hash of its secret.
        hash: ApiSecretHash,
        /// Name, permissions and validity.
        token: ApiToken,
    },
    /// Removes a token.
    Revoke {
        /// Name of the token.
        name: String,
    },
    /// Tokens that were used since the beginning of the day `day_s`.
    Used {
        /// Hashes of their secrets.
        hashes: BTreeSet<ApiSecretHash>,
        /// Day of the use, in seconds since 1 January 1970.
        day_s: u64,
    },
}

/// API tokens by the hash of their secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiTokenRegistry {
    /// Cluster of the tokens. Another one that is founded from a backup accepts none of them.
    cluster: Option<ClusterId>,
    tokens: BTreeMap<ApiSecretHash, ApiToken>,
}

impl ApiTokenRegistry {
    pub(crate) fn is_empty(&self) -> bool {
        self.tokens.is_empty()
    }

    pub(crate) fn apply(&mut self, command: ApiTokenCommand) -> Result<(), ApiTokenRefusal> {
        match command {
            ApiTokenCommand::Create { cluster, hash, token } => {
                if self.cluster != Some(cluster) {
                    self.tokens.clear();
                    self.cluster = Some(cluster);
                }
                self.create(hash, token)
            }
            ApiTokenCommand::Revoke { name } => {
                let known = self.tokens.len();
                self.tokens.retain(|_, token| token.name != name);
                match self.tokens.len() < known {
                    true => Ok(()),
                    false => Err(ApiTokenRefusal::Unknown),
                }
            }
            ApiTokenCommand::Used { hashes, day_s } => {
                for hash in hashes {
                    if let Some(token) = self.tokens.get_mut(&hash) {
                        token.last_used_s = token.last_used_s.max(Some(day_s));
                    }
                }
                Ok(())
            }
        }
    }

    /// Adds a token. Expired ones make room for it.
    fn create(&mut self, hash: ApiSecretHash, token: ApiToken) -> Result<(), ApiTokenRefusal> {
        if Label::new(&token.name).is_err() || !token.access.is_valid() {
            return Err(ApiTokenRefusal::Malformed);
        }
        let now_s = token.created_s;
        let is_valid = |known: &ApiToken| known.expires_s > now_s;
        if self.tokens.contains_key(&hash)
            || self
                .tokens
                .values()
                .any(|known| known.name == token.name && is_valid(known))
        {
            return Err(ApiTokenRefusal::Exists);
        }
        if self.tokens.len() >= MAX_API_TOKENS {
            self.tokens.retain(|_, known| is_valid(known));
        }
        if self.tokens.len() >= MAX_API_TOKENS {
            return Err(ApiTokenRefusal::Full);
        }
        self.tokens.retain(|_, known| known.name != token.name);
        self.tokens.insert(hash, token);
        Ok(())
    }

    /// Tokens of `cluster`, also expired ones.
    pub fn of(&self, cluster: ClusterId) -> impl Iterator<Item = &ApiToken> {
        let tokens = (self.cluster == Some(cluster)).then_some(&self.tokens);
        tokens.into_iter().flat_map(BTreeMap::values)
    }

    /// Hashes and names of the tokens that `later` has no more.
    pub(crate) fn missing_in(&self, later: &Self) -> impl Iterator<Item = (ApiSecretHash, String)> {
        let missing = self
            .tokens
            .iter()
            .filter(|(hash, _)| !later.tokens.contains_key(*hash));
        missing.map(|(hash, token)| (*hash, token.name.clone()))
    }

    /// Hash of a token of `cluster` that begins with `prefix`, also of an expired one.
    pub fn hash_with(&self, cluster: ClusterId, prefix: &[u8]) -> Option<ApiSecretHash> {
        let found = self.tokens.keys().find(|hash| hash.starts_with(prefix));
        found.copied().filter(|_| self.cluster == Some(cluster))
    }

    /// Token of `cluster` with this hash, also an expired one.
    pub fn find(&self, cluster: ClusterId, hash: &ApiSecretHash) -> Option<&ApiToken> {
        self.tokens.get(hash).filter(|_| self.cluster == Some(cluster))
    }
}

impl ApiToken {
    /// Whether the token has expired by the clock of this machine.
    #[must_use]
    pub fn is_expired(&self) -> bool {
        self.expires_s <= now_s()
    }
}

#[cfg(test)]
mod tests {
    use rivven_transport::identity::AccessRole;

    use super::*;

    const CLUSTER: ClusterId = ClusterId::from_bytes([1; 16]);

    /// Creates a token that is valid for 100 s, whose hash begins with `number`.
    fn create(
        book: &mut ApiTokenRegistry,
        (name, number): (&str, u16),
        now_s: u64,
    ) -> Result<(), ApiTokenRefusal> {
        let [first, second] = number.to_be_bytes();
        let mut hash = [0; 32];
        (hash[0], hash[1]) = (first, second);
        let token = ApiToken {
            name: name.into(),
            access: Access::new(AccessRole::Viewer, Vec::new()).unwrap(),
            created_s: now_s,
            expires_s: now_s + 100,
            last_used_s: None,
        };
        let cluster = CLUSTER;
        book.apply(ApiTokenCommand::Create { cluster, hash, token })
    }

    fn names(book: &ApiTokenRegistry) -> Vec<&str> {
        book.of(CLUSTER).map(|token| &*token.name).collect()
    }

    #[test]
    fn a_name_is_free_again_once_its_token_has_expired_or_is_revoked() {
        let mut book = ApiTokenRegistry::default();
        assert_eq!(create(&mut book, ("ci", 1), 0), Ok(()));
        assert_eq!(create(&mut book, ("ci", 2), 99), Err(ApiTokenRefusal::Exists));
        assert_eq!(create(&mut book, ("ci", 2), 100), Ok(()));
        assert_eq!(names(&book), ["ci"]);
        let revoke = |book: &mut ApiTokenRegistry| book.apply(ApiTokenCommand::Revoke { name: "ci".into() });
        assert_eq!(revoke(&mut book), Ok(()));
        assert_eq!(revoke(&mut book), Err(ApiTokenRefusal::Unknown));
        assert_eq!(create(&mut book, ("ci", 3), 101), Ok(()));
        assert_eq!(
            create(&mut book, ("C I", 4), 101),
            Err(ApiTokenRefusal::Malformed)
        );
    }

    #[test]
    fn a_full_list_drops_expired_tokens_and_no_others() {
        let mut book = ApiTokenRegistry::default();
        for number in 0..1_000 {
            create(
                &mut book,
                (&format!("t{number}"), number),
                u64::from(number) / 999,
            )
            .unwrap();
        }
        assert_eq!(create(&mut book, ("more", 5_000), 99), Err(ApiTokenRefusal::Full));
        assert_eq!(names(&book).len(), MAX_API_TOKENS);
        assert_eq!(create(&mut book, ("more", 5_000), 100), Ok(()));
        assert_eq!(names(&book).len(), 2, "all but one had expired");
    }

    #[test]
    fn a_cluster_that_is_founded_from_a_backup_accepts_no_earlier_token() {
        let mut book = ApiTokenRegistry::default();
        create(&mut book, ("ci", 0), 0).unwrap();
        let other = ClusterId::from_bytes([2; 16]);
        assert!(book.find(CLUSTER, &[0; 32]).is_some());
        assert!(book.find(other, &[0; 32]).is_none() && book.of(other).next().is_none());
        let token = book.of(CLUSTER).next().unwrap().clone();
        let cluster = other;
        let hash = [9; 32];
        book.apply(ApiTokenCommand::Create { cluster, hash, token })
            .unwrap();
        assert_eq!((book.of(other).count(), book.of(CLUSTER).count()), (1, 0));
    }
}
