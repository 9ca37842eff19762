//! The key-value store as a replicated state machine.

use std::io::{self, Read, Write};

use rivven_kv::{KeyRange, KeyUse, KvCommand, KvQuotas, KvResponse, KvStore, Refusal};
use rivven_transport_rpc::identity::{KeyGrants, Role};

use crate::{ApplyCtx, RIVVEN_FEATURE, StateMachine, machine::not_allowed};

/// Level of the feature `rivven` from which on a write can keep an expiry, a condition can test a prefix or a lease,
/// and the leases of keys are separate.
const KEY_LEASES_LEVEL: u32 = 10;

impl StateMachine for KvStore {
    type Command = KvCommand;
    type Response = KvResponse;
    type Snapshot = Self;

    // Leaders of earlier releases accept bytes after a client's command, and no release gives them a meaning.
    const IGNORES_TRAILING_BYTES: bool = true;

    fn check(command: &KvCommand) -> Result<(), Refusal> {
        command.check()
    }

    fn always_decodes(_command: &KvCommand) -> bool {
        true
    }

    fn requires(command: &KvCommand) -> Option<(&'static str, u32)> {
        command
            .part_of_level_10()
            .map(|_| (RIVVEN_FEATURE, KEY_LEASES_LEVEL))
    }

    fn is_renewal(command: &KvCommand) -> bool {
        matches!(command, KvCommand::RenewLease { .. })
    }

    fn open_to(role: Role, _command: &KvCommand) -> bool {
        matches!(role, Role::Client | Role::Operator)
    }

    fn is_command_within(keys: &KeyGrants, command: &KvCommand) -> bool {
        are_granted(keys, command.key_uses())
    }

    fn is_checked_for_owner(command: &KvCommand) -> bool {
        matches!(command, KvCommand::RevokeLease { .. })
    }

    fn is_query_within(keys: &KeyGrants, query: &[u8]) -> bool {
        are_granted(keys, Self::keys_of_query(query))
    }

    fn query(&self, role: Role, query: &[u8]) -> Result<Vec<u8>, Refusal> {
        match role {
            Role::Node | Role::Client | Role::Operator => self.answer(query),
            Role::Observer => Err(not_allowed(Some(role))),
        }
    }

    fn queried_store(&self) -> Option<&Self> {
        Some(self)
    }

    fn apply(&mut self, ctx: &ApplyCtx, command: KvCommand) -> KvResponse {
        at_level(self, ctx, |store| store.execute(command))
    }

    fn apply_for(&mut self, ctx: &ApplyCtx, client: &str, command: KvCommand) -> KvResponse {
        let quotas = KvQuotas::default();
        at_level(self, ctx, |store| match ctx.of_restricted_client {
            true => store.execute_for_restricted(client, &quotas, command),
            false => store.execute_for(client, &quotas, command),
        })
    }

    fn without_texts(response: &KvResponse) -> Option<KvResponse> {
        response.without_text()
    }

    fn needs_ticks(&self) -> bool {
        self.leases() > 0
    }

    fn tick(&mut self, ctx: &ApplyCtx) {
        at_level(self, ctx, |store| store.expire(ctx.log_time_ms));
    }

    fn refounded(&mut self, ctx: &ApplyCtx) {
        self.skip_to(|last| ctx.after_refounding(last));
    }

    fn size_hint(&self) -> u64 {
        self.used().bytes
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn encode_snapshot(snapshot: &Self, out: &mut dyn Write) -> io::Result<()> {
        snapshot.encode(out)
    }

    fn decode_snapshot(input: &mut dyn Read) -> io::Result<Self> {
        Self::decode(input)
    }

    fn restore(&mut self, snapshot: Self) {
        *self = snapshot;
    }
}

impl ApplyCtx {
    /// Whether the feature level of this entry [separates the leases of keys](KvStore::separate_key_leases).
    #[must_use]
    #[doc(hidden)]
    pub const fn separates_key_leases(&self) -> bool {
        self.rivven_level >= KEY_LEASES_LEVEL
    }
}

/// Runs `change` by the rules of the entry's level, and then restores the earlier rules. No snapshot has them, so they
/// must not reach a state machine that contains the store and also changes it directly.
fn at_level<T>(store: &mut KvStore, ctx: &ApplyCtx, change: impl FnOnce(&mut KvStore) -> T) -> T {
    let earlier = store.separate_key_leases(ctx.separates_key_leases());
    let result = change(store);
    store.separate_key_leases(earlier);
    result
}

/// Whether `grants` include all `uses` of keys. Unknown ones are not included.
fn are_granted(grants: &KeyGrants, uses: Option<Vec<KeyUse>>) -> bool {
    let is_granted = |used: &KeyUse| {
        grants.list().iter().any(|grant| {
            (grant.may_write || !used.is_write) && used.keys.is_within(&KeyRange::prefix(&*grant.prefix))
        })
    };
    uses.is_some_and(|uses| uses.iter().all(is_granted))
}

#[cfg(test)]
mod tests {
    use rivven_kv::{CompareTarget, Comparison, KvCompare, KvOp, KvQuery, KvTxn, LeaseId};
    use rivven_transport_rpc::identity::KeyGrant;

    use super::*;

    #[test]
    fn a_restricted_client_may_use_its_keys_only() {
        let grant = |prefix: &str, may_write| KeyGrant {
            prefix: prefix.into(),
            may_write,
        };
        let keys = KeyGrants::new(vec![grant("orders/", false), grant("billing/", true)]).unwrap();
        let may = |command: &KvCommand| KvStore::is_command_within(&keys, command);
        let delete = |range| KvCommand::DeleteRange { range };
        let txn = |key: &str| {
            let txn = KvTxn::new().when(KvCompare::absent(key));
            KvCommand::Txn(txn.then(KvOp::put("billing/1", "v")))
        };
        assert!(may(&KvCommand::put("billing/1", "v")) && !may(&KvCommand::put("orders/1", "v")));
        assert!(!may(&KvCommand::put("billing", "v")) && !may(&KvCommand::put("a", "v")));
        assert!(may(&delete(KeyRange::prefix("billing/a"))) && !may(&delete(KeyRange::prefix("bill"))));
        assert!(!may(&delete(KeyRange::starting_at("billing/"))) && !may(&delete(KeyRange::all())));
        assert!(may(&txn("orders/1")) && !may(&txn("other")));
        let if_empty = |prefix: &str| KvCommand::Txn(KvTxn::new().when(KvCompare::prefix_empty(prefix)));
        assert!(may(&if_empty("orders/")) && !may(&if_empty("orders")));
        assert!(may(&KvCommand::GrantLease { ttl_ms: 1 }));
        assert!(
            !may(&KvCommand::RevokeLease { lease: LeaseId(1) }),
            "it deletes keys of others"
        );

        let asks = |range| KvQuery::Range {
            range,
            limit: 1,
            revision: None,
        };
        let may = |query: &KvQuery| KvStore::is_query_within(&keys, &postcard::to_vec(query).unwrap());
        assert!(may(&asks(KeyRange::prefix("orders/"))) && may(&asks(KeyRange::key("billing/1"))));
        assert!(!may(&asks(KeyRange::all())) && !KvStore::is_query_within(&keys, &[255]));
    }

    #[test]
    fn conditions_on_a_prefix_or_a_lease_need_level_10_and_count_few_keys() {
        let txn = |compare: KvCompare| KvCommand::Txn(KvTxn::new().when(compare.clone()).when(compare));
        let level = |compare| KvStore::requires(&txn(compare)).map(|(_, level)| level);
        assert_eq!(level(KvCompare::prefix_empty("a/")), Some(10));
        assert_eq!(level(KvCompare::lease("a", LeaseId(1))), Some(10));
        assert_eq!(level(KvCompare::absent("a")), None);

        let fewer = |count| {
            txn(KvCompare::new(
                "a/",
                CompareTarget::KeyCount(Comparison::Less, count),
            ))
        };
        assert_eq!(fewer(5_000).check(), Ok(()));
        assert_eq!(fewer(5_001).check().unwrap_err().code, "operations-out-of-range");
    }

    #[test]
    fn an_observer_may_not_query_the_store() {
        let refused = KvStore::new().query(Role::Observer, &[]).unwrap_err();
        assert_eq!(refused.code, "role-not-allowed");
    }
}
