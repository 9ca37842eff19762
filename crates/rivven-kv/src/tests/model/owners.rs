//! Property test of owners and quotas: what a client is charged for is counted anew after every step.

use proptest::{option, sample::select};

use super::*;
use crate::owner::{KEY_OVERHEAD_BYTES, MAX_OWNERS};

/// Owners of keys and leases as a simple observer of the store sees them.
#[derive(Clone, Debug, Default, PartialEq)]
struct Seen {
    keys: BTreeMap<String, (u64, Option<&'static str>)>,
    leases: BTreeMap<u64, Option<&'static str>>,
}

impl Seen {
    /// Lets keys and leases that a command of `owner` has added or changed belong to `owner`.
    fn after(&self, store: &KvStore, owner: Option<&'static str>) -> Self {
        let keys = store.range_from("").map(|(key, entry)| {
            let known = self
                .keys
                .get(key)
                .filter(|(revision, _)| *revision == entry.mod_revision);
            let of = known.map_or(owner, |(_, of)| *of);
            (key.to_owned(), (entry.mod_revision, of))
        });
        let leases = store.leases.iter().map(|(id, ..)| {
            let of = self.leases.get(&id.0).copied().unwrap_or(owner);
            (id.0, of)
        });
        Self {
            keys: keys.collect(),
            leases: leases.collect(),
        }
    }

    fn used(&self, store: &KvStore, counts: impl Fn(Option<&str>) -> bool) -> KvUse {
        let keys = self.keys.iter().filter(|(_, (_, of))| counts(*of));
        let bytes = keys.clone().map(|(key, _)| {
            let value = &store.get(key).unwrap().value;
            (key.len() + value.len()) as u64 + KEY_OVERHEAD_BYTES
        });
        let is_separate =
            |id: u64| store.separates_key_leases && store.leases.get(LeaseId(id)).unwrap().0.of_key;
        let leases = self
            .leases
            .iter()
            .filter(|(id, of)| counts(**of) && !is_separate(**id));
        KvUse {
            keys: keys.count() as u64,
            bytes: bytes.sum(),
            leases: leases.count() as u64,
        }
    }
}

fn quota() -> impl Strategy<Value = KvUse> {
    (0..6_u64, 0..1_000_u64, 0..5_u64).prop_map(|(keys, bytes, leases)| KvUse { keys, bytes, leases })
}

/// Whether a use has grown beyond its quota.
fn exceeds(before: KvUse, after: KvUse, quota: KvUse) -> bool {
    [
        (before.keys, after.keys, quota.keys),
        (before.bytes, after.bytes, quota.bytes),
        (before.leases, after.leases, quota.leases),
    ]
    .into_iter()
    .any(|(before, after, quota)| after > before && after > quota)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(192))]
    #[test]
    fn a_client_is_charged_for_what_it_has_and_refused_what_exceeds_its_quota(
        client in quota(),
        total in quota(),
        separate_from in 0..60,
        steps in vec((step(), option::of(select(vec!["client/a", "client/b", "token/c"]))), 1..80),
    ) {
        // The total is larger, as in a sensible configuration, so that both limits are reached.
        let quotas = KvQuotas { client, total: client.plus(&total) };
        let unlimited = KvUse { keys: u64::MAX, bytes: u64::MAX, leases: u64::MAX };
        let unlimited = KvQuotas { client: unlimited, total: unlimited };
        let mut store = KvStore::new();
        let mut seen = Seen::default();
        let mut now_ms = 0;
        for (index, (step, owner)) in (0..).zip(steps) {
            store.separate_key_leases(index >= separate_from);
            match (step, owner) {
                (Step::Apply(command), None) => {
                    store.execute(command);
                    seen = seen.after(&store, None);
                }
                (Step::Apply(command), Some(owner)) => {
                    let mut free = store.clone();
                    let expected = free.execute_for(owner, &unlimited, command.clone());
                    let then = seen.after(&free, Some(owner));
                    let own = |of: Option<&str>| of == Some(owner);
                    let exceeds = exceeds(seen.used(&store, own), then.used(&free, own), quotas.client)
                        || exceeds(seen.used(&store, |_| true), then.used(&free, |_| true), quotas.total);
                    let before = encoded(&store);
                    let answer = store.execute_for(owner, &quotas, command);
                    if exceeds {
                        prop_assert!(matches!(answer, KvResponse::Refused(_)), "{:?}", answer);
                        prop_assert_eq!(encoded(&store), before);
                    } else {
                        prop_assert_eq!(answer, expected);
                        prop_assert_eq!(encoded(&store), encoded(&free));
                        seen = then;
                    }
                }
                (Step::Tick(passed), _) => {
                    now_ms += passed;
                    store.expire(now_ms);
                    seen = seen.after(&store, None);
                }
                (Step::Restore | Step::Clone, _) => {
                    let bytes = encoded(&store);
                    store = KvStore::decode(&mut bytes.as_slice()).unwrap();
                    prop_assert_eq!(encoded(&store), bytes);
                }
                (Step::Refound, _) => store.skip(SKIPPED),
            }
            prop_assert_eq!(store.used(), seen.used(&store, |_| true));
            let mut clients = 0;
            for name in ["client/a", "client/b", "token/c"] {
                let used = seen.used(&store, |of| of == Some(name));
                prop_assert_eq!(store.used_by(name), used, "{}", name);
                clients += usize::from(used != KvUse::default());
            }
            prop_assert_eq!(store.owners().count(), clients, "clients without use are forgotten");
        }
    }
}

#[test]
fn clients_beyond_the_limit_share_a_quota() {
    let mut store = KvStore::new();
    let quotas = KvQuotas::default();
    for client in 0..MAX_OWNERS + 2 {
        store.execute_for(
            &format!("client/{client}"),
            &quotas,
            KvCommand::put(format!("{client}"), ""),
        );
    }
    let last = |store: &KvStore| store.used_by(&format!("client/{MAX_OWNERS}")).keys;
    assert_eq!((store.owners().count(), last(&store)), (MAX_OWNERS + 1, 2));
    let bytes = encoded(&store);
    let restored = KvStore::decode(&mut bytes.as_slice()).unwrap();
    assert_eq!((encoded(&restored) == bytes, last(&restored)), (true, 2));
}
