//! Keys that the holder of a client certificate may use.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// Prefix of the URIs in a certificate that grant access. Templates of names cannot begin like this.
const PREFIX: &str = "urn:rivven:";

/// Prefix of the URI that states the holder's role.
pub(super) const ROLE_PREFIX: &str = "urn:rivven:role:";

/// Maximum number of grants in a certificate.
const MAX_KEY_GRANTS: usize = 64;

/// Longest key prefix of a grant in bytes.
const MAX_KEY_PREFIX: usize = 512;

/// The text is not a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "not a grant; a key prefix has at most {MAX_KEY_PREFIX} bytes, and a certificate at most {MAX_KEY_GRANTS} grants"
)]
pub struct KeyGrantError;

/// Key prefix that a certificate grants access to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyGrant {
    /// Prefix of the keys. Empty for all keys.
    pub prefix: String,
    /// Whether the keys may be changed too.
    pub may_write: bool,
}

/// Keys that a client certificate restricts its holder to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyGrants(Vec<KeyGrant>);

impl KeyGrants {
    /// Restricts a client to `grants`.
    ///
    /// # Errors
    /// There are too many, or a prefix is too long.
    pub fn new(mut grants: Vec<KeyGrant>) -> Result<Self, KeyGrantError> {
        grants.sort();
        grants.dedup();
        if grants.len() > MAX_KEY_GRANTS || grants.iter().any(|grant| grant.prefix.len() > MAX_KEY_PREFIX) {
            return Err(KeyGrantError);
        }
        Ok(Self(grants))
    }

    /// Granted prefixes.
    #[must_use]
    pub fn list(&self) -> &[KeyGrant] {
        &self.0
    }

    /// Grants among the `uris` of a certificate; `None` if it has none, so that its holder may use all keys.
    ///
    /// A malformed grant, or one that a later release knows, allows nothing, but the others count.
    pub(super) fn from_uris(uris: &[&str]) -> Option<Self> {
        let uris = uris
            .iter()
            .filter(|uri| !uri.starts_with(ROLE_PREFIX))
            .take(MAX_KEY_GRANTS);
        let grants: Vec<_> = uris.map(|uri| uri.parse::<KeyGrant>()).collect();
        (!grants.is_empty()).then(|| Self(grants.into_iter().flatten().collect()))
    }
}

/// URIs in a certificate that state a role or grant keys.
pub(super) fn own_uris<'a>(uris: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let own = uris
        .filter(|uri| uri.starts_with(PREFIX))
        .take(MAX_KEY_GRANTS + 2);
    own.collect()
}

/// Prefixes for people, such as `read a/, write b/`, `read *` or `no keys`.
impl fmt::Display for KeyGrants {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("no keys");
        }
        for (index, grant) in self.0.iter().enumerate() {
            let separator = if index == 0 { "" } else { ", " };
            let access = if grant.may_write { "write" } else { "read" };
            let prefix = Some(&*grant.prefix).filter(|prefix| !prefix.is_empty());
            write!(f, "{separator}{access} {}", prefix.unwrap_or("*").escape_debug())?;
        }
        Ok(())
    }
}

/// URI in a certificate: `urn:rivven:read:` or `urn:rivven:write:`, then the prefix. Bytes other than letters, digits
/// and `-._~/` are encoded as `%` and two digits.
impl fmt::Display for KeyGrant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let access = if self.may_write { "write" } else { "read" };
        write!(f, "{PREFIX}{access}:")?;
        for byte in self.prefix.bytes() {
            if byte.is_ascii_alphanumeric() || b"-._~/".contains(&byte) {
                write!(f, "{}", char::from(byte))?;
            } else {
                write!(f, "%{byte:02X}")?;
            }
        }
        Ok(())
    }
}

impl FromStr for KeyGrant {
    type Err = KeyGrantError;

    fn from_str(uri: &str) -> Result<Self, KeyGrantError> {
        let (access, encoded) = uri
            .strip_prefix(PREFIX)
            .and_then(|rest| rest.split_once(':'))
            .ok_or(KeyGrantError)?;
        let may_write = match access {
            "read" => false,
            "write" => true,
            _ => return Err(KeyGrantError),
        };
        let mut parts = encoded.split('%');
        let mut prefix = parts.next().unwrap_or_default().as_bytes().to_vec();
        for part in parts {
            let (digits, rest) = part.split_at_checked(2).ok_or(KeyGrantError)?;
            prefix.push(u8::from_str_radix(digits, 16).map_err(|_| KeyGrantError)?);
            prefix.extend_from_slice(rest.as_bytes());
        }
        Ok(Self {
            prefix: String::from_utf8(prefix).map_err(|_| KeyGrantError)?,
            may_write,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_names_the_granted_keys() {
        let grant = |prefix: &str, may_write| KeyGrant {
            prefix: prefix.into(),
            may_write,
        };
        let text = |grants| KeyGrants::new(grants).unwrap().to_string();
        assert_eq!(
            text(vec![grant("", false), grant("a\n/", true)]),
            "read *, write a\\n/"
        );
        assert_eq!(text(Vec::new()), "no keys");
    }

    #[test]
    fn a_grant_is_read_as_it_was_written() {
        for (prefix, may_write, uri) in [
            ("orders/", false, "urn:rivven:read:orders/"),
            ("a b%/é", true, "urn:rivven:write:a%20b%25/%C3%A9"),
            ("", true, "urn:rivven:write:"),
        ] {
            let grant = KeyGrant {
                prefix: prefix.into(),
                may_write,
            };
            assert_eq!(grant.to_string(), uri);
            assert_eq!(uri.parse(), Ok(grant));
        }
        for wrong in [
            "",
            "urn:rivven:read",
            "urn:rivven:own:a",
            "urn:rivven:read:%4",
            "urn:rivven:read:%zz",
            "urn:rivven:read:%FF",
            "rivven://x",
        ] {
            assert_eq!(wrong.parse::<KeyGrant>(), Err(KeyGrantError), "{wrong}");
        }
    }
}
