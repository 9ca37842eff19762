//! Quotas: execution of a client's commands within its limits.

mod lease_owner;

use rivven_types::{Code, codes};

use crate::{
    KvCommand, KvOp, KvResponse, KvStore, KvUse, Lifetime, Refusal,
    owner::{Account, key_bytes},
};

/// Default number of leases that all clients together may have.
const MAX_CLIENT_LEASES: u64 = 90_000;

/// Limits for commands of clients. Commands of members are counted, and never refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KvQuotas {
    /// Limit of one client.
    pub client: KvUse,
    /// Size of the whole store beyond which clients can no longer add to it.
    pub total: KvUse,
}

/// Quotas of a store without settings. Each client gets a fraction of what the cluster holds, and a tenth of the leases
/// is left to the cluster itself.
impl Default for KvQuotas {
    fn default() -> Self {
        Self {
            client: KvUse {
                keys: 1_000_000,
                bytes: 512 << 20,
                leases: 20_000,
            },
            total: KvUse {
                keys: 10_000_000,
                bytes: 4 << 30,
                leases: MAX_CLIENT_LEASES,
            },
        }
    }
}

/// Limited resource. Each refusal has a code and a remedy.
struct Resource {
    name: &'static str,
    of: fn(&KvUse) -> u64,
    /// Refusal because of the client's quota.
    client: (Code, &'static str),
    /// Refusal because of the size of the whole store.
    total: (Code, &'static str),
}

const RESOURCES: [Resource; 3] = [
    Resource {
        name: "keys",
        of: |used| used.keys,
        client: (
            codes::KEY_QUOTA,
            "delete some, or ask an operator to raise `client-keys`",
        ),
        total: (
            codes::TOO_MANY_KEYS,
            "delete some, or ask an operator to raise `total-keys`",
        ),
    },
    Resource {
        name: "bytes",
        of: |used| used.bytes,
        client: (
            codes::BYTE_QUOTA,
            "delete keys, or ask an operator to raise `client-bytes`",
        ),
        total: (
            codes::STATE_FULL,
            "delete keys, or ask an operator to raise `total-bytes`",
        ),
    },
    Resource {
        name: "leases",
        of: |used| used.leases,
        client: (
            codes::LEASE_QUOTA,
            "revoke some, or ask an operator to raise `client-leases`",
        ),
        total: (
            codes::TOO_MANY_LEASES,
            "this is a fixed limit: share leases between keys, or revoke some",
        ),
    },
];

impl KvQuotas {
    /// Refuses a change of `owner` that has increased a use beyond its quota. Each pair is the use of the owner and
    /// that of all.
    fn check(&self, owner: &str, before: (KvUse, KvUse), after: (KvUse, KvUse)) -> Result<(), Refusal> {
        for Resource {
            name,
            of,
            client,
            total,
        } in &RESOURCES
        {
            let exceeds = |before, after, quota| of(after) > of(quota) && of(after) > of(before);
            if exceeds(&before.0, &after.0, &self.client) {
                let used = of(&before.0);
                let quota = of(&self.client);
                let (code, remedy) = client;
                let message = format!("{owner} has {used} {name}, and its quota is {quota}; {remedy}");
                return Err(Refusal::new(*code, message));
            }
            if exceeds(&before.1, &after.1, &self.total) {
                let used = of(&before.1);
                let quota = of(&self.total);
                let (code, remedy) = total;
                let message =
                    format!("the cluster has {used} {name}, and clients may fill it up to {quota}; {remedy}");
                return Err(Refusal::new(*code, message));
            }
        }
        Ok(())
    }
}

impl KvUse {
    pub(crate) fn plus(&self, other: &Self) -> Self {
        Self {
            keys: self.keys.saturating_add(other.keys),
            bytes: self.bytes.saturating_add(other.bytes),
            leases: self.leases.saturating_add(other.leases),
        }
    }

    fn is_within(&self, quota: &Self) -> bool {
        RESOURCES
            .iter()
            .all(|resource| (resource.of)(self) <= (resource.of)(quota))
    }

    /// The most that a put can add.
    fn of_put(key: &str, value: &[u8], lifetime: Lifetime) -> Self {
        Self {
            keys: 1,
            bytes: key_bytes(key, value),
            leases: u64::from(matches!(lifetime, Lifetime::Ttl(_))),
        }
    }

    /// The most that the operations of a transaction can add.
    fn of_ops(ops: &[KvOp]) -> Self {
        ops.iter().fold(Self::default(), |sum, op| match op {
            KvOp::Put { key, value, lifetime } => sum.plus(&Self::of_put(key, value, *lifetime)),
            KvOp::Delete { .. } | KvOp::DeleteRange { .. } | KvOp::Range { .. } => sum,
        })
    }
}

impl KvCommand {
    /// The most that the command can add to the store.
    fn largest_growth(&self) -> KvUse {
        match self {
            Self::Put { key, value, lifetime }
            | Self::Cas {
                key,
                value: Some(value),
                lifetime,
                ..
            } => KvUse::of_put(key, value, *lifetime),
            Self::Txn(txn) => {
                let then = KvUse::of_ops(&txn.then);
                let otherwise = KvUse::of_ops(&txn.otherwise);
                KvUse {
                    keys: then.keys.max(otherwise.keys),
                    bytes: then.bytes.max(otherwise.bytes),
                    leases: then.leases.max(otherwise.leases),
                }
            }
            Self::GrantLease { .. } => KvUse {
                leases: 1,
                ..KvUse::default()
            },
            Self::Delete { .. }
            | Self::Cas { value: None, .. }
            | Self::DeleteRange { .. }
            | Self::RenewLease { .. }
            | Self::RevokeLease { .. }
            | Self::Compact { .. } => KvUse::default(),
        }
    }
}

impl KvStore {
    /// Executes a command of the client `owner`, unless it would add to the store beyond `quotas`. The keys that it
    /// puts and the leases that it grants belong to `owner` from then on.
    ///
    /// A transaction counts as a whole, so it may delete and put at the quota. Deterministic like [`Self::execute`].
    pub fn execute_for(&mut self, owner: &str, quotas: &KvQuotas, command: KvCommand) -> KvResponse {
        let growth = command.largest_growth();
        if growth == KvUse::default() {
            return self.execute(command);
        }
        let before = (self.used_by(owner), self.used());
        let fits = before.0.plus(&growth).is_within(&quotas.client)
            && before.1.plus(&growth).is_within(&quotas.total);
        // The exact result is known only afterwards. A clone costs little, but makes the next change copy its path.
        let unchanged = (!fits).then(|| self.clone());
        self.owners.enter(owner);
        let response = self.execute(command);
        self.owners.leave();
        if let Some(unchanged) = unchanged
            && let Err(refusal) = quotas.check(owner, before, (self.used_by(owner), self.used()))
        {
            *self = unchanged;
            return KvResponse::Refused(refusal);
        }
        response
    }

    /// Keys, bytes and leases of the client `owner`.
    #[must_use]
    pub fn used_by(&self, owner: &str) -> KvUse {
        self.owners.get(owner).counted(self.separates_key_leases)
    }

    /// Keys, bytes and leases of all clients and members.
    #[must_use]
    pub const fn used(&self) -> KvUse {
        self.total().counted(self.separates_key_leases)
    }

    /// Like [`Self::used`], but always with the leases of keys, which take memory as others do.
    #[must_use]
    #[doc(hidden)]
    pub const fn stored(&self) -> KvUse {
        self.total().counted(false)
    }

    /// Clients to which keys or leases belong, with their use.
    pub fn owners(&self) -> impl Iterator<Item = (&str, KvUse)> {
        let accounts = self.owners.iter();
        let uses = accounts.map(|(_, name, account)| (&**name, account.counted(self.separates_key_leases)));
        uses.filter(|(_, used)| *used != KvUse::default())
    }

    const fn total(&self) -> Account {
        Account {
            keys: self.map.len() as u64,
            bytes: self.owners.bytes,
            granted_leases: (self.leases.len() - self.leases.of_keys()) as u64,
            key_leases: self.leases.of_keys() as u64,
        }
    }
}
