//! Permissions that requests need, and the roles that have them.

use rivven_cluster::identity::{Access, AccessRole};

/// Permission that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Permission {
    /// None: health probes, and the page, which contains no data.
    Open,
    /// Read metrics.
    Metrics,
    /// Have any role: list the members, to which a client can turn.
    AnyRole,
    /// See the cluster: status, health, topics, settings, certificates and names of tokens.
    View,
    /// Read keys.
    ReadKeys,
    /// Change keys.
    ChangeKeys,
    /// Change any key at all: use sessions, leases and transactions. The keys of a transaction are checked one by one.
    Sessions,
    /// Change the cluster: members, nodes, topics and settings.
    Manage,
    /// Read all data as a backup, and create or revoke certificates, tokens and keys.
    Administer,
}

impl Permission {
    /// Whether a request with this need changes something, or reads all data.
    pub(crate) fn acts(self) -> bool {
        self >= Self::ChangeKeys
    }

    /// Whether a request with this need uses keys, and so counts against the rate of its client.
    pub(crate) const fn is_about_keys(self) -> bool {
        matches!(self, Self::ReadKeys | Self::ChangeKeys | Self::Sessions)
    }

    /// Lowest role that has the permission.
    pub(crate) const fn role(self) -> AccessRole {
        match self {
            Self::Open | Self::Metrics | Self::AnyRole | Self::View => AccessRole::Viewer,
            Self::ReadKeys | Self::ChangeKeys | Self::Sessions => AccessRole::Client,
            Self::Manage => AccessRole::Manager,
            Self::Administer => AccessRole::Admin,
        }
    }

    /// Whether `access` includes the permission. `keys` is the prefix of the keys that the request uses.
    pub(crate) fn is_in(self, access: &Access, keys: &str) -> bool {
        match self {
            Self::Open | Self::AnyRole => true,
            Self::Metrics | Self::View => access.role() != AccessRole::Client,
            Self::ReadKeys => access.allows_keys(keys, false),
            Self::ChangeKeys => access.allows_keys(keys, true),
            Self::Sessions => access.changes_keys(),
            Self::Manage => matches!(access.role(), AccessRole::Manager | AccessRole::Admin),
            Self::Administer => access.role() == AccessRole::Admin,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_permission_has_its_roles() {
        for (permission, expected) in [
            (Permission::Open, "client viewer manager admin"),
            (Permission::Metrics, "viewer manager admin"),
            (Permission::AnyRole, "client viewer manager admin"),
            (Permission::View, "viewer manager admin"),
            (Permission::ReadKeys, "client admin"),
            (Permission::ChangeKeys, "client admin"),
            (Permission::Sessions, "client admin"),
            (Permission::Manage, "manager admin"),
            (Permission::Administer, "admin"),
        ] {
            let roles = AccessRole::ALL.into_iter().filter(|role| {
                let access = Access::new(*role, Vec::new()).unwrap();
                permission.is_in(&access, "")
            });
            let roles: Vec<_> = roles.map(AccessRole::as_str).collect();
            assert_eq!(roles.join(" "), expected, "{permission:?}");
        }
    }
}
