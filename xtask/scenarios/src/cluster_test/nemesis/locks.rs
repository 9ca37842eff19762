//! Writes that only a lock keeps apart.
//!
//! A holder reads a key, and then writes its fencing token if it still has the lock. The write does not compare the key.
//! The checker is nevertheless told of a transaction that expects the value read. So if another holder has written in
//! between, the history is not linearizable.

use std::time::Duration;

use anyhow::{Result, ensure};
use rivven_cluster::{Consistency, Kv, KvTxn, LockGuard, keys::KvOp};

use super::{
    history::{Operation, TxnAnswer},
    keys::{Done, may_have_happened, name, parse},
};

/// Name of the one lock for which all workers contend.
const LOCK: &str = "nemesis";

/// Time to live of the lock. Many faults last longer, so holders lose it.
const TTL: Duration = Duration::from_secs(2);

/// Waits up to `limit` for the lock.
pub(super) async fn acquire(kv: &Kv, limit: Duration) -> Option<LockGuard> {
    let lock = kv.lock(LOCK).with_ttl(TTL);
    Box::pin(lock.try_lock_for(limit)).await.ok().flatten()
}

/// Replaces both keys of `pair` by the token of `guard`. Fails if an earlier holder had a token that is not lower.
pub(super) async fn write_token(kv: &Kv, guard: &LockGuard, pair: u64) -> Result<Done> {
    let Ok(entry) = kv.get(&name(pair, 0), Consistency::Linearizable).await else {
        return Ok(None);
    };
    let earlier = parse(entry.map(|entry| entry.value));
    let token = guard.token();
    let txn = KvTxn::new()
        .when(guard.is_held())
        .then(KvOp::put(name(pair, 0), token.to_string()))
        .then(KvOp::put(name(pair, 1), token.to_string()));
    let is_answered = match kv.txn(txn).await {
        Ok(committed) if committed.succeeded => true,
        Err(error) if may_have_happened(&error) => false,
        Ok(_) | Err(_) => return Ok(None),
    };
    ensure!(
        !is_answered || earlier < token,
        "the fencing token {token} follows {earlier}"
    );
    let operation = Operation::Txn {
        expected: earlier,
        value: token,
        answer: if is_answered {
            TxnAnswer::Written
        } else {
            TxnAnswer::Unknown
        },
    };
    Ok(Some((operation, is_answered)))
}
