//! Tests of keys with a time to live, whose leases are separate from granted ones.

use super::*;

fn separate() -> KvStore {
    let mut store = KvStore::new();
    store.separate_key_leases(true);
    store
}

fn put(store: &mut KvStore, key: &str, lifetime: Lifetime) -> Option<LeaseId> {
    match store.execute(KvCommand::put_for(key, "v", lifetime)) {
        KvResponse::Written { lease, .. } => lease,
        other => panic!("not written: {other:?}"),
    }
}

/// Puts the keys with these numbers, each with a time to live of 1 s.
fn put_expiring(store: &mut KvStore, numbers: std::ops::Range<usize>) {
    for number in numbers {
        put(store, &format!("{number:07}"), Lifetime::Ttl(1_000));
    }
}

#[test]
fn a_write_keeps_the_expiry_by_keep_or_by_the_lease_of_its_key() {
    let mut store = separate();
    let own = put(&mut store, "a", Lifetime::Ttl(1_000)).unwrap();
    store.expire(0);
    store.expire(999);
    assert_eq!(put(&mut store, "a", Lifetime::Keep), Some(own));
    assert_eq!(put(&mut store, "a", Lifetime::Lease(own)), Some(own));
    assert_eq!(put(&mut store, "b", Lifetime::Keep), None);
    let other = KvCommand::put_for("b", "v", Lifetime::Lease(own));
    assert_eq!(refusal(store.execute(other)), "lease-not-shared");
    store.expire(1_000);
    assert_eq!((store.get("a"), store.len(), store.leases()), (None, 1, 0));
}

#[test]
fn a_transaction_can_return_a_key_to_the_lease_that_it_has_left() {
    let mut store = separate();
    let own = put(&mut store, "a", Lifetime::Ttl(1_000)).unwrap();
    let put = |lifetime| KvOp::Put {
        key: "a".into(),
        value: "v".into(),
        lifetime,
    };
    let txn = KvTxn::new()
        .then(KvOp::delete("a"))
        .then(put(Lifetime::Ttl(9_000)))
        .then(put(Lifetime::Lease(own)));
    store.execute(KvCommand::Txn(txn));
    assert_eq!((store.get("a").unwrap().lease, store.leases()), (Some(own), 1));
}

#[test]
fn a_key_of_a_full_lease_can_be_rewritten() {
    let mut store = separate();
    let lifetime = Lifetime::Lease(grant(&mut store, 1_000));
    for number in 0..MAX_LEASE_KEYS {
        put(&mut store, &number.to_string(), lifetime);
    }
    assert_eq!(
        put(&mut store, "0", lifetime),
        put(&mut store, "1", Lifetime::Keep)
    );
    assert_eq!(
        refusal(store.execute(KvCommand::put_for("more", "", lifetime))),
        "lease-full"
    );
}

#[test]
fn expiring_keys_leave_room_for_locks_and_delay_none() {
    const KEYS: usize = MAX_LEASES + 1;
    let mut store = separate();
    put_expiring(&mut store, 0..KEYS);
    store.expire(0);
    let lease = grant(&mut store, 1_000);
    put(&mut store, "rivven/locks/a@1", Lifetime::Lease(lease));
    put(&mut store, "rivven/locks/b@1", Lifetime::Ttl(1_000));
    assert_eq!((store.used().leases, store.leases()), (1, KEYS + 2));
    store.expire(500);

    // The order of expiry is not part of a snapshot.
    let mut store = KvStore::decode(&mut encoded(&store).as_slice()).unwrap();
    let mut released = store.clone();
    store.separate_key_leases(true);
    store.expire(1_500);
    assert_eq!(store.prefix("rivven/").count(), 0);
    assert_eq!(store.len(), KEYS + 2 - MAX_DELETED_KEYS);

    // Release 0.1.5 goes by the deadlines alone.
    released.expire(1_500);
    assert_eq!(released.prefix("rivven/").count(), 2);
    assert_eq!(released.len(), store.len());
}

#[test]
fn expiry_keeps_up_with_the_writes() {
    const KEYS: usize = MAX_DELETED_KEYS + 500;
    let mut store = separate();
    put_expiring(&mut store, 0..KEYS);
    store.expire(0);
    put_expiring(&mut store, KEYS..2 * KEYS);
    store.expire(1_000);
    assert_eq!(store.len(), KEYS);
}

#[test]
#[ignore = "`cargo xtask ci --long` runs it"]
fn a_million_keys_expire_in_bounded_steps() {
    let mut store = separate();
    put_expiring(&mut store, 0..1_000_000);
    store.expire(0);
    for left in (0..1_000_000).step_by(MAX_DELETED_KEYS).rev() {
        store.expire(1_000);
        assert_eq!((store.len(), store.leases()), (left, left));
    }
}
