//! [`FirstTokens`]: the ledger of the join tokens that are made before their issuer first starts.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Mutex,
};

use rivven_types::{
    NodeId,
    internal::{encoding, lock},
};

use super::{JoinToken, KeyHash, TokenBook, TokenId, TokenRefusal};
use crate::clock::WallClock;

/// Name of the ledger in the issuer's TLS directory.
const FILE: &str = "founders.ledger";

/// First byte of the file. A [`TokenBook`] follows, in postcard.
const VERSION: u8 = 0;

/// Maximum size of the file in bytes.
const MAX_BYTES: u64 = 128 << 10;

/// Tokens of the founders, in a file of their issuer. No replicated ledger exists before they have joined.
///
/// The file holds no secret. All methods but [`Self::of`] block.
#[derive(Debug)]
pub struct FirstTokens {
    path: PathBuf,
    /// Held from reading the file until it is written.
    spending: Mutex<()>,
}

impl FirstTokens {
    /// Ledger of the issuer with the directory `tls_dir`. It need not exist.
    #[must_use]
    pub fn of(tls_dir: &Path) -> Self {
        Self {
            path: tls_dir.join(FILE),
            spending: Mutex::default(),
        }
    }

    /// Creates the ledger with `tokens`.
    ///
    /// # Errors
    /// The file cannot be written, or a token lives too long.
    pub fn create(&self, tokens: &[JoinToken]) -> io::Result<()> {
        let now_s = WallClock::now().as_secs();
        let mut book = TokenBook::new();
        for token in tokens {
            let issued = book.issue(token.id(), token.node(), token.expires_s(), now_s);
            issued.map_err(io::Error::other)?;
        }
        self.write(&book)
    }

    /// Spends a token durably, see [`TokenLedger::consume`](super::TokenLedger::consume).
    ///
    /// Once the cluster `is_founded`, these tokens count as expired, because nobody could list or revoke them.
    ///
    /// # Errors
    /// [`TokenRefusal`]; `Unknown` if the token is not in this ledger.
    pub fn spend(
        &self,
        token: TokenId,
        node: NodeId,
        key: KeyHash,
        is_founded: bool,
    ) -> Result<(), TokenRefusal> {
        let unavailable = |error: io::Error| TokenRefusal::Unavailable {
            cause: format!("{}: {error}", self.path.display()),
        };
        let _spending = lock(&self.spending);
        let mut book = match self.read() {
            Ok(book) => book,
            // A damaged file must not block the tokens of the replicated ledger.
            Err(error) if is_founded || error.kind() == io::ErrorKind::NotFound => {
                return Err(TokenRefusal::Unknown);
            }
            Err(error) => return Err(unavailable(error)),
        };
        book.spend(token, node, key, WallClock::now().as_secs())?;
        if is_founded {
            return Err(TokenRefusal::Expired);
        }
        self.write(&book).map_err(unavailable)
    }

    fn read(&self) -> io::Result<TokenBook> {
        let bytes = rivven_disk::read(&self.path, MAX_BYTES)?;
        let book = bytes
            .strip_prefix(&[VERSION])
            .and_then(|book| encoding::from_bytes(book).ok());
        book.ok_or_else(|| io::Error::other("the file is damaged"))
    }

    fn write(&self, book: &TokenBook) -> io::Result<()> {
        let bytes =
            encoding::append(book, vec![VERSION]).map_err(|error| io::Error::other(error.to_string()))?;
        rivven_disk::replace(&self.path, &bytes, 0o644)
    }
}

#[cfg(test)]
mod tests {
    use rivven_types::ClusterId;

    use super::*;
    use crate::join::TokenSpec;

    fn token(node: NodeId) -> JoinToken {
        let spec = TokenSpec {
            cluster: ClusterId::from_bytes([1; 16]),
            authority: [2; 32],
            node,
            expires_s: WallClock::now().as_secs() + 3_600,
            addresses: vec!["node1:9093".parse().unwrap()],
        };
        JoinToken::generate(spec).unwrap()
    }

    #[test]
    fn a_token_serves_one_key_across_restarts_and_only_until_the_founding() {
        let dir = tempfile::tempdir().unwrap();
        let spend = |token: &JoinToken, key: u8, is_founded| {
            FirstTokens::of(dir.path()).spend(token.id(), token.node(), [key; 32], is_founded)
        };
        let tokens = [token(2), token(3)];
        assert_eq!(spend(&tokens[0], 1, false), Err(TokenRefusal::Unknown));
        FirstTokens::of(dir.path()).create(&tokens).unwrap();
        assert_eq!(spend(&tokens[0], 1, false), Ok(()));
        assert_eq!(spend(&tokens[0], 1, false), Ok(()));
        assert_eq!(spend(&tokens[0], 9, false), Err(TokenRefusal::Used));
        assert_eq!(spend(&tokens[0], 9, true), Err(TokenRefusal::Used));
        assert_eq!(spend(&tokens[1], 1, true), Err(TokenRefusal::Expired));
        assert_eq!(spend(&token(2), 1, false), Err(TokenRefusal::Unknown));

        std::fs::write(dir.path().join(FILE), "damaged").unwrap();
        assert_eq!(spend(&tokens[1], 1, true), Err(TokenRefusal::Unknown));
        std::assert_matches!(spend(&tokens[1], 1, false), Err(TokenRefusal::Unavailable { .. }));
    }
}
