//! Permissions that a certificate or an API token gives its holder.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use super::{
    KeyGrant, KeyGrantError, KeyGrants, Role, Subject,
    key_grants::{ROLE_PREFIX, own_uris},
};

/// Prefix of the keys that say up to where the records of a partition are deleted.
pub const DELETED_RECORDS: &str = "rivven/deleted-records/";

/// The text names no role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a role; use client, viewer, manager or admin")]
pub struct ParseAccessRoleError;

/// Role of an operator, a client, or the holder of an API token. Only [`Self::Admin`] includes the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum AccessRole {
    /// Reads and changes keys, all of them or those with granted prefixes. Sees nothing else.
    Client,
    /// Sees status, health, members, topics and settings. No keys unless they are granted, and no backups.
    Viewer,
    /// Sees what a viewer sees; changes members, nodes, topics and settings. No keys unless they are granted, no
    /// backups, and no certificates or tokens.
    Manager,
    /// Everything.
    Admin,
}

impl AccessRole {
    /// All roles.
    pub const ALL: [Self; 4] = [Self::Client, Self::Viewer, Self::Manager, Self::Admin];

    /// Name of the role on the command line, in JSON and in certificates.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Viewer => "viewer",
            Self::Manager => "manager",
            Self::Admin => "admin",
        }
    }
}

impl fmt::Display for AccessRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for AccessRole {
    type Err = ParseAccessRoleError;

    fn from_str(text: &str) -> Result<Self, ParseAccessRoleError> {
        let found = Self::ALL.into_iter().find(|role| role.as_str() == text);
        found.ok_or(ParseAccessRoleError)
    }
}

/// The permissions contradict each other, or have an invalid key prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AccessError {
    /// The role includes all keys already.
    #[error("an admin may use all keys; name no key prefixes, or choose another role")]
    AllKeys,
    /// There are too many grants, or a prefix is too long.
    #[error(transparent)]
    Grant(#[from] KeyGrantError),
}

/// Permissions of a holder: a role, and the keys that it may use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    role: AccessRole,
    /// Keys; `None` for all.
    keys: Option<KeyGrants>,
}

impl Access {
    /// Everything.
    pub const ADMIN: Self = Self {
        role: AccessRole::Admin,
        keys: None,
    };

    /// Permissions of a client that may use no key.
    pub(super) fn nothing() -> Self {
        Self {
            role: AccessRole::Client,
            keys: Some(KeyGrants::default()),
        }
    }

    /// Permissions of `role` with the keys in `grants`. Without grants, a client may use all keys, and a viewer or
    /// manager none.
    ///
    /// # Errors
    /// [`AccessError`].
    pub fn new(role: AccessRole, grants: Vec<KeyGrant>) -> Result<Self, AccessError> {
        let keys = match role {
            AccessRole::Admin if !grants.is_empty() => return Err(AccessError::AllKeys),
            AccessRole::Admin | AccessRole::Client if grants.is_empty() => None,
            _ => Some(KeyGrants::new(grants)?),
        };
        Ok(Self { role, keys })
    }

    /// Role of the holder.
    #[must_use]
    pub const fn role(&self) -> AccessRole {
        self.role
    }

    /// Keys that the holder is restricted to; `None` for all keys.
    #[must_use]
    pub const fn keys(&self) -> Option<&KeyGrants> {
        self.keys.as_ref()
    }

    /// Whether the holder may read all keys that begin with `prefix`, or change them too if `is_write`.
    ///
    /// Only an admin, or a grant that begins with `rivven/`, may change the keys below [`DELETED_RECORDS`].
    #[must_use]
    pub fn allows_keys(&self, prefix: &str, is_write: bool) -> bool {
        let is_admin = self.role == AccessRole::Admin;
        let has_marks = prefix.starts_with("rivven/") && DELETED_RECORDS.starts_with(prefix);
        let trims = is_write && (has_marks || prefix.starts_with(DELETED_RECORDS));
        let Some(keys) = self.keys.as_ref().filter(|_| !is_admin) else {
            return is_admin || !trims;
        };
        let grants = keys.list().iter();
        let mut grants = grants.filter(|grant| !trims || grant.prefix.starts_with("rivven/"));
        grants.any(|grant| (grant.may_write || !is_write) && prefix.starts_with(&*grant.prefix))
    }

    /// Whether the holder may change any key.
    #[must_use]
    pub fn changes_keys(&self) -> bool {
        let keys = self.keys.as_ref().filter(|_| self.role != AccessRole::Admin);
        keys.is_none_or(|keys| keys.list().iter().any(|grant| grant.may_write))
    }

    /// Whether the value could be made with [`Self::new`]. Decoded ones may not.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let grants = self.keys.as_ref().map_or(Vec::new(), |keys| keys.list().to_vec());
        Self::new(self.role, grants).as_ref() == Ok(self)
    }
}

/// Role and keys for people, such as `viewer, read jobs/`.
impl fmt::Display for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.role.fmt(f)?;
        match &self.keys {
            Some(keys) if !keys.list().is_empty() => write!(f, ", {keys}"),
            _ => Ok(()),
        }
    }
}

/// Meaning of the permissions in a certificate.
impl Access {
    /// Permissions that a certificate with these `uris` gives `subject`; `None` for members, which use no API.
    ///
    /// A role that this release does not know, or a second one, allows nothing but the granted keys.
    #[doc(hidden)]
    pub fn from_uris<'a>(subject: &Subject, uris: impl Iterator<Item = &'a str>) -> Option<Self> {
        let default = usual_role(subject)?;
        let uris = own_uris(uris);
        let mut stated = uris.iter().filter_map(|uri| uri.strip_prefix(ROLE_PREFIX));
        let role = match (stated.next(), stated.next()) {
            (None, _) => Some(default),
            (Some(role), None) => role.parse().ok(),
            (Some(_), Some(_)) => None,
        };
        let keys = KeyGrants::from_uris(&uris);
        Some(match role {
            Some(role @ (AccessRole::Client | AccessRole::Admin)) => Self { role, keys },
            role => Self {
                role: role.unwrap_or(AccessRole::Client),
                keys: Some(keys.unwrap_or_default()),
            },
        })
    }

    /// Role of the holder for calls over QUIC. Only an admin may call what administers the cluster.
    #[doc(hidden)]
    pub fn transport_role(&self) -> Role {
        match self.role {
            AccessRole::Admin => Role::Operator,
            AccessRole::Client | AccessRole::Viewer | AccessRole::Manager => Role::Client,
        }
    }

    /// URI that states `role`, unless `subject` has it without one, or is a member.
    #[doc(hidden)]
    pub fn role_uri(subject: &Subject, role: AccessRole) -> Option<String> {
        (usual_role(subject)? != role).then(|| format!("{ROLE_PREFIX}{role}"))
    }
}

/// Role of a certificate that states none; `None` for members, which use no API.
const fn usual_role(subject: &Subject) -> Option<AccessRole> {
    match subject {
        Subject::Operator(_) => Some(AccessRole::Admin),
        Subject::Client(_) => Some(AccessRole::Client),
        Subject::Node(_) | Subject::Observer(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(prefix: &str, may_write: bool) -> KeyGrant {
        KeyGrant {
            prefix: prefix.into(),
            may_write,
        }
    }

    #[test]
    fn trimming_needs_an_admin_or_a_grant_that_names_it() {
        let trims = |role, prefixes: &[&str]| {
            let grants = prefixes.iter().map(|prefix| grant(prefix, true)).collect();
            let access = Access::new(role, grants).unwrap();
            access.allows_keys("rivven/deleted-records/orders/", true)
        };
        for prefixes in [&[][..], &[""], &["r"], &["rivven/deleted-records/other/"]] {
            assert!(!trims(AccessRole::Client, prefixes), "{prefixes:?}");
        }
        assert!(trims(AccessRole::Client, &["", "rivven/deleted-records/"]));
        assert!(trims(AccessRole::Admin, &[]));
    }

    #[test]
    fn a_role_decides_on_keys_unless_prefixes_are_granted() {
        let granted = || vec![grant("jobs/", false), grant("own/", true)];
        for (role, grants, all, some) in [
            (AccessRole::Client, vec![], true, true),
            (AccessRole::Client, granted(), false, true),
            (AccessRole::Viewer, vec![], false, false),
            (AccessRole::Viewer, granted(), false, true),
            (AccessRole::Manager, vec![], false, false),
            (AccessRole::Admin, vec![], true, true),
        ] {
            let access = Access::new(role, grants).unwrap();
            assert!(access.is_valid());
            assert_eq!(access.allows_keys("", false), all, "{access}");
            assert_eq!(access.allows_keys("jobs/1", false), some, "{access}");
            assert_eq!(access.allows_keys("jobs/1", true), all, "{access}");
            assert_eq!(access.allows_keys("own/", true), some, "{access}");
            assert_eq!(access.changes_keys(), some, "{access}");
        }
        assert_eq!(
            Access::new(AccessRole::Admin, granted()),
            Err(AccessError::AllKeys)
        );
    }
}
