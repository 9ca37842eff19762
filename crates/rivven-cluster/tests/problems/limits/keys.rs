//! Limits of keys, values and commands.

use rivven_cluster::{
    Consistency, KvTxn, WriteError,
    keys::{KvOp, Lifetime},
};

use super::{HOUR, Limit};
use crate::operator::healthy_cluster;

/// Transaction that puts these keys with empty values.
pub(super) fn puts(keys: impl Iterator<Item = usize>, lifetime: Lifetime) -> KvTxn {
    let put = |key| KvOp::Put {
        key: format!("{key:08}"),
        value: "".into(),
        lifetime,
    };
    keys.map(put).fold(KvTxn::new(), KvTxn::then)
}

/// Transactions that put the first `count` keys.
pub(super) fn all_puts(count: usize, lifetime: Lifetime) -> impl Iterator<Item = KvTxn> {
    let firsts = (0..count).step_by(128);
    firsts.map(move |first| puts(first..count.min(first + 128), lifetime))
}

/// Reaches the limit "key".
/// Reaches the limit "value".
/// Reaches the limit "operations of a transaction".
#[tokio::test(start_paused = true)]
async fn the_largest_key_value_and_transaction_are_written() {
    let rig = healthy_cluster(1).await;
    let kv = rig.node(1).kv();
    let limit = Limit::of("key");
    kv.put("k".repeat(limit.value), "v").await.unwrap();
    limit.refuses(kv.put("k".repeat(limit.value + 1), "v").await);

    let limit = Limit::of("value");
    kv.put("k", vec![7; limit.value]).await.unwrap();
    limit.refuses(kv.put("k", vec![7; limit.value + 1]).await);

    let limit = Limit::of("operations of a transaction");
    kv.txn(puts(0..limit.value, Lifetime::Unlimited)).await.unwrap();
    limit.refuses(kv.txn(puts(0..=limit.value, Lifetime::Unlimited)).await);
}

/// Reaches the limit "operations of a transaction, if raised".
#[tokio::test(start_paused = true)]
async fn the_longest_transaction_of_a_client_is_applied_on_every_node() {
    let rig = healthy_cluster(3).await;
    let limit = Limit::of("operations of a transaction, if raised");
    let raised = [("transaction-operations".into(), Some(limit.value.to_string()))];
    rig.node(2).partitions().configure(raised.into()).await.unwrap();
    let client = rig.client().await;
    let kv = client.kv();
    let done = kv.txn(puts(0..limit.value, Lifetime::Unlimited)).await.unwrap();
    limit.refuses(kv.txn(puts(0..=limit.value, Lifetime::Unlimited)).await);
    for node in rig.founders() {
        let kv = rig.node(node).kv();
        let last = kv
            .get(&format!("{:08}", limit.value - 1), Consistency::Linearizable)
            .await;
        assert_eq!(last.unwrap().unwrap().mod_revision, done.revision);
    }
}

/// Reaches the limit "encoded command".
#[tokio::test(start_paused = true)]
async fn the_largest_command_is_written() {
    let rig = healthy_cluster(1).await;
    let limit = Limit::of("encoded command");
    let write = async |bytes: usize| {
        let values = (0..5).map(|key| KvOp::put(key.to_string(), vec![7; (bytes + key) / 5]));
        let txn = values.fold(KvTxn::new(), KvTxn::then);
        rig.node(1).kv().txn(txn).await
    };
    // The error tells how much the encoding adds.
    let error: WriteError = write(limit.value).await.unwrap_err();
    let size = error
        .to_string()
        .split(' ')
        .find_map(|word| word.parse::<usize>().ok());
    let largest = limit.value - (size.unwrap() - limit.value);
    write(largest).await.unwrap();
    limit.refuses(write(largest + 1).await);
}

/// Reaches the limit "keys of one lease".
#[tokio::test(start_paused = true)]
async fn a_lease_is_filled_with_keys() {
    let rig = healthy_cluster(1).await;
    let limit = Limit::of("keys of one lease");
    let kv = rig.node(1).kv();
    let lease = Lifetime::Lease(kv.grant_lease(HOUR).await.unwrap());
    for txn in all_puts(limit.value, lease) {
        kv.txn(txn).await.unwrap();
    }
    limit.refuses(kv.put_for("more", "v", lease).await);
}
