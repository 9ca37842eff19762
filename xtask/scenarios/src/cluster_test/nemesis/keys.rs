//! Operations on pairs of keys, over HTTP or with the remote client, in the form that the checker reads.

use bytes::Bytes;
use rivven_cluster::{
    Consistency, Kv, KvTxn, Outcome, WriteError,
    keys::{KvCompare, KvOp, KvOpResult},
};
use rivven_node::client::{AdminClient, ReadLevel};

use super::history::{Operation, TxnAnswer, Value};

/// Start of the name of every key of a pair.
pub(super) const PREFIX: &str = "nemesis/";

/// Way of a worker to the cluster.
pub(super) enum Access {
    Http(Box<AdminClient>),
    Remote(Kv),
}

/// Operation, and whether its outcome is known. `None` if it certainly had no effect: a later read of its value is then
/// a violation.
pub(super) type Done = Option<(Operation, bool)>;

impl Access {
    pub(super) async fn put(&mut self, pair: u64, key: usize, value: Value) -> Done {
        let name = name(pair, key);
        let bytes = Bytes::from(value.to_string());
        let unknown = match self {
            Self::Http(client) => client
                .put(&name, bytes)
                .await
                .err()
                .map(|e| e.may_have_happened()),
            Self::Remote(kv) => kv.put(name, bytes).await.err().as_ref().map(may_have_happened),
        };
        (unknown != Some(false)).then_some((Operation::Put { key, value }, unknown.is_none()))
    }

    pub(super) async fn get(&mut self, pair: u64, key: usize) -> Done {
        let name = name(pair, key);
        let value = match self {
            Self::Http(client) => {
                let found = client.get(&name, ReadLevel::Linearizable).await;
                found.ok()?.map(|found| found.value)
            }
            Self::Remote(kv) => {
                let entry = kv.get(&name, Consistency::Lease).await;
                entry.ok()?.map(|entry| entry.value)
            }
        };
        let found = parse(value);
        Some((Operation::Get { key, found }, true))
    }
}

pub(super) async fn txn(kv: &Kv, pair: u64, expected: Value, value: Value) -> Done {
    let mut txn = KvTxn::new().when(match expected {
        0 => KvCompare::absent(name(pair, 0)),
        _ => KvCompare::value(name(pair, 0), expected.to_string()),
    });
    for key in [name(pair, 0), name(pair, 1)] {
        txn = txn
            .then(KvOp::put(&key, value.to_string()))
            .otherwise(KvOp::get(key));
    }
    let answer = match kv.txn(txn).await {
        Ok(committed) if committed.succeeded => TxnAnswer::Written,
        Ok(committed) => TxnAnswer::Found([0, 1].map(|key| match committed.results.get(key) {
            Some(KvOpResult::Range { entries, .. }) => {
                parse(entries.first().map(|(_, entry)| entry.value.clone()))
            }
            _ => NEVER_WRITTEN,
        })),
        Err(error) if may_have_happened(&error) => TxnAnswer::Unknown,
        Err(_) => return None,
    };
    let operation = Operation::Txn {
        expected,
        value,
        answer,
    };
    Some((operation, !matches!(answer, TxnAnswer::Unknown)))
}

pub(super) fn may_have_happened(error: &WriteError) -> bool {
    error.outcome() == Outcome::Unknown
}

pub(super) fn name(pair: u64, key: usize) -> String {
    format!("{PREFIX}{pair}/{key}")
}

/// Stands for a malformed answer, which the checker then rejects.
const NEVER_WRITTEN: Value = Value::MAX;

pub(super) fn parse(value: Option<Bytes>) -> Value {
    value.map_or(0, |bytes| {
        String::from_utf8_lossy(&bytes).parse().unwrap_or(NEVER_WRITTEN)
    })
}
