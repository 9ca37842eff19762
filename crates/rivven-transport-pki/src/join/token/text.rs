//! Text format of a join token: `rivven-join-` followed by base32, with a checksum against typing errors.

use std::num::NonZeroU8;

use rivven_crypto::sha256;
use rivven_types::{ClusterId, explain};
use zeroize::Zeroizing;

use super::{JoinSecret, JoinToken, MAX_ADDRESSES, TokenSpec};
use crate::base32::{self, Base32Error};

/// Prefix that lets people and secret scanners recognise a token.
const PREFIX: &str = "rivven-join-";

/// Version of the layout. 0 is unstable.
const VERSION: u8 = 0;

/// Version of the layout that ends with the number of founders.
const WITH_FOUNDERS: u8 = 1;

/// Length of the fields before the addresses: version, cluster, authority, secret, node, expiry, number of
/// addresses.
const FIXED: usize = 1 + 16 + 32 + 32 + 8 + 8 + 1;

/// Length of the checksum at the end, in bytes.
const CHECK: usize = 4;

/// Longest accepted text in bytes.
pub const MAX_TOKEN_TEXT: usize = 2048;

/// Reason why a text is not a valid token. Nothing was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ParseTokenError {
    /// The text does not start with `rivven-join-`.
    NotAToken,
    /// The text has a character that is not base32, at this position.
    Character(usize),
    /// The checksum does not match: the text was cut, or a character differs.
    Damaged,
    /// The token has the format of another release.
    Version(u8),
    /// The checksum matches but the content is invalid, so it is not a typing error.
    Malformed(&'static str),
}

explain! {
    impl ParseTokenError -> &'static str {
        Self::NotAToken => JOIN_TOKEN_UNREADABLE("this is not a join token")
            remedy("a token begins with rivven-join-, as `rivven-node init` and `rivven-node cert join-token` print it"),
        Self::Character(position) =>
            JOIN_TOKEN_UNREADABLE("the join token has a character at position {position} that no token has")
            remedy("copy it again, without spaces or line breaks within"),
        Self::Damaged => JOIN_TOKEN_UNREADABLE("the join token is damaged or cut short")
            remedy("copy all of it again"),
        Self::Version(version) =>
            JOIN_TOKEN_VERSION("the join token is of version {version}, which this release does not know")
            remedy("use the release that made it, or have a new one made"),
        Self::Malformed(cause) => JOIN_TOKEN_MALFORMED("the join token is malformed: {cause}")
            remedy("have a new one made"),
    }
}

impl JoinToken {
    /// Formats the token as text. Secret.
    #[must_use]
    pub fn to_text(&self) -> Zeroizing<String> {
        let mut bytes = Zeroizing::new(Vec::with_capacity(MAX_TOKEN_TEXT));
        bytes.push(self.founders.map_or(VERSION, |_| WITH_FOUNDERS));
        bytes.extend_from_slice(&self.cluster.to_bytes());
        bytes.extend_from_slice(&self.authority);
        bytes.extend_from_slice(&self.secret.0[..]);
        bytes.extend_from_slice(&self.node.to_be_bytes());
        bytes.extend_from_slice(&self.expires_s.to_be_bytes());
        bytes.push(u8::try_from(self.addresses.len()).unwrap_or(u8::MAX));
        for addr in &self.addresses {
            let text = addr.to_string();
            bytes.extend_from_slice(&u16::try_from(text.len()).unwrap_or(u16::MAX).to_be_bytes());
            bytes.extend_from_slice(text.as_bytes());
        }
        bytes.extend(self.founders.map(NonZeroU8::get));
        let digest = sha256(&bytes);
        bytes.extend_from_slice(digest.get(..CHECK).unwrap_or_default());
        base32::encode(PREFIX, &bytes)
    }

    /// Parses the text written by [`Self::to_text`]; ignores case and surrounding white space.
    ///
    /// # Errors
    /// [`ParseTokenError`] names the fault.
    pub fn parse(text: &str) -> Result<Self, ParseTokenError> {
        let text = text.trim();
        if text.len() > MAX_TOKEN_TEXT {
            return Err(ParseTokenError::NotAToken);
        }
        let begins = text
            .get(..PREFIX.len())
            .is_some_and(|begin| begin.eq_ignore_ascii_case(PREFIX));
        let digits = text.get(PREFIX.len()..).filter(|_| begins);
        let bytes = decode(digits.ok_or(ParseTokenError::NotAToken)?)?;
        let body = bytes.len().checked_sub(CHECK).ok_or(ParseTokenError::Damaged)?;
        let (body, check) = bytes.split_at(body);
        if sha256(body).get(..CHECK) != Some(check) {
            return Err(ParseTokenError::Damaged);
        }
        Self::read(body)
    }

    fn read(body: &[u8]) -> Result<Self, ParseTokenError> {
        let malformed = ParseTokenError::Malformed;
        let has_founders = match body.first() {
            Some(&VERSION) => false,
            Some(&WITH_FOUNDERS) => true,
            Some(version) => return Err(ParseTokenError::Version(*version)),
            None => return Err(malformed("it is empty")),
        };
        let mut rest = Rest(body.get(1..).unwrap_or_default());
        if body.len() < FIXED {
            return Err(malformed("it is too short"));
        }
        let short = || malformed("it is too short");
        let cluster = ClusterId::from_bytes(rest.array().ok_or_else(short)?);
        let authority = rest.array().ok_or_else(short)?;
        let secret = JoinSecret(Zeroizing::new(rest.array().ok_or_else(short)?));
        let node = u64::from_be_bytes(rest.array().ok_or_else(short)?);
        let expires_s = u64::from_be_bytes(rest.array().ok_or_else(short)?);
        let [count] = rest.array().ok_or_else(short)?;
        let mut addresses = Vec::with_capacity(MAX_ADDRESSES);
        for _ in 0..usize::from(count).min(MAX_ADDRESSES + 1) {
            let len = usize::from(u16::from_be_bytes(rest.array().ok_or_else(short)?));
            let text = rest.take(len).and_then(|text| std::str::from_utf8(text).ok());
            let addr = text.and_then(|text| text.parse().ok());
            addresses.push(addr.ok_or_else(|| malformed("an address is invalid"))?);
        }
        let mut founders = None;
        if has_founders {
            let [count] = rest.array().ok_or_else(short)?;
            founders = Some(NonZeroU8::new(count).ok_or(malformed("it names no founders"))?);
        }
        if !rest.0.is_empty() {
            return Err(malformed("it has trailing data"));
        }
        let spec = TokenSpec {
            cluster,
            authority,
            node,
            expires_s,
            addresses,
        };
        let token = Self::with_secret(spec, secret);
        let token = token.map_err(|_| malformed("it names no node, or no address to dial"))?;
        Ok(token.with_founders(founders))
    }
}

/// Unread part of the body.
struct Rest<'a>(&'a [u8]);

impl<'a> Rest<'a> {
    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (head, tail) = self.0.split_at_checked(len)?;
        self.0 = tail;
        Some(head)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }
}

/// Decodes the digits after [`PREFIX`].
fn decode(digits: &str) -> Result<Zeroizing<Vec<u8>>, ParseTokenError> {
    base32::decode(digits).map_err(|error| match error {
        Base32Error::Character(at) => ParseTokenError::Character(PREFIX.len() + at + 1),
        Base32Error::Damaged => ParseTokenError::Damaged,
    })
}

#[cfg(test)]
mod tests;
