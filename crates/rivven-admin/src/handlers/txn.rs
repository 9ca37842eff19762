//! Transactions, and deletion by prefix.

use bytes::Bytes;
use data_encoding::BASE64;
use rivven_cluster::{
    Cluster, KvTxn,
    identity::Rights,
    keys::{CompareTarget, Comparison, KeyRange, KvCompare, KvOp, KvOpResult},
    raft::keys::MAX_TXN_OPS,
};
use rivven_types::codes;

use super::{
    Call, Rules,
    keys::{DEFAULT_LIST, MAX_LIST, WriteOptions, lifetime},
    operation::operation,
};
use crate::{
    access::check::check_keys,
    api::{
        DeletedKeysBody, KeyBody, TxnBody, TxnCompareBody, TxnDoneBody, TxnOperationBody, TxnRelation,
        TxnResultBody,
    },
    error::ApiError,
    query::{bad_parameter, field::Json},
};

const EMPTY_PREFIX: &str = "an empty `prefix` would delete all keys, locks included";

operation! {
    /// Compare, read and write several keys atomically.
    Txn {
        /// Session.
        options: WriteOptions,
        /// Conditions and operations.
        body: Json<TxnBody>,
    }
    POST "/v1/txn" -> TxnDoneBody;
    tag: Keys, needs: Sessions, cost: CORE_WRITE, audit: "key.txn";
    answer: run, rules: |request, _| request.options.check()
}

async fn run(Txn { options, body }: Txn, call: Call) -> Result<TxnDoneBody, ApiError> {
    let body = body.parse(r#"{"then":[{"put":{"key":"k","value":"v"}}]}"#)?;
    check_length(&call.cluster, &body)?;
    let txn = transaction(body)?;
    let then = changes(&txn.then);
    let otherwise = changes(&txn.otherwise);
    // Until the result is known, either branch may run. A refused read is recorded as a whole transaction.
    if !(then.is_empty() && otherwise.is_empty()) {
        call.record.set([&then[..], &otherwise[..]].concat());
    }
    check_access(&call.rights, &txn)?;
    let done = options.kv(&call).txn(txn).await?;
    call.record.set(if done.succeeded { then } else { otherwise });
    Ok(TxnDoneBody {
        revision: done.revision,
        succeeded: done.succeeded,
        results: done.results.iter().map(result).collect(),
    })
}

operation! {
    /// Delete the keys with a prefix.
    DeleteKeys {
        /// Prefix of the keys; not empty.
        prefix: String,
        /// Session.
        options: WriteOptions,
    }
    DELETE "/v1/kv" -> DeletedKeysBody;
    tag: Keys, needs: ChangeKeys, cost: CORE_WRITE, audit: "key.delete-range";
    answer: delete_prefix, rules: check_deletion
}

async fn delete_prefix(request: DeleteKeys, call: Call) -> Result<DeletedKeysBody, ApiError> {
    let done = request.options.kv(&call).txn(deletion(&request.prefix)).await?;
    let result = done.results.first().map(result).unwrap_or_default();
    Ok(DeletedKeysBody {
        revision: done.revision,
        deleted: result.deleted.unwrap_or(0),
        more: result.more.unwrap_or(false),
    })
}

fn check_deletion(request: &DeleteKeys, rules: &mut Rules) -> Result<(), ApiError> {
    if request.prefix.is_empty() {
        return Err(bad_parameter(EMPTY_PREFIX));
    }
    rules.keys.clone_from(&request.prefix);
    rules.record.set(changes(&deletion(&request.prefix).then));
    request.options.check()
}

fn deletion(prefix: &str) -> KvTxn {
    let range = KeyRange::prefix(prefix);
    KvTxn::new().then(KvOp::DeleteRange { range })
}

/// Refuses lists that are too long. The replicas check that too, but each operation would have an entry in the audit log.
fn check_length(cluster: &Cluster, body: &TxnBody) -> Result<(), ApiError> {
    const SETTING: &str = "transaction-operations";
    let length = body.compare.len().max(body.then.len()).max(body.otherwise.len());
    let map = cluster.partitions().assignments();
    let setting = map.settings().get(SETTING).and_then(|text| text.parse().ok());
    let limit = setting.unwrap_or(MAX_TXN_OPS);
    if length <= limit {
        return Ok(());
    }
    Err(ApiError::new(
        codes::OPERATIONS_OUT_OF_RANGE,
        format!("a list of the transaction has {length} entries, the limit is {limit}"),
        format!("split them, or let an operator raise `{SETTING}`"),
    ))
}

/// Checks the keys of both branches. Every range is a key or a prefix, so its start stands for it.
fn check_access(rights: &Rights, txn: &KvTxn) -> Result<(), ApiError> {
    for compare in &txn.compare {
        check_keys(rights, compare.keys().start(), false)?;
    }
    txn.then.iter().chain(&txn.otherwise).try_for_each(|op| match op {
        KvOp::Put { key, .. } | KvOp::Delete { key } => check_keys(rights, key, true),
        KvOp::DeleteRange { range } => check_keys(rights, range.start(), true),
        KvOp::Range { range, .. } => check_keys(rights, range.start(), false),
        _ => check_keys(rights, "", true),
    })
}

/// Actions and objects for the audit log, in the words for a transaction over QUIC.
fn changes(operations: &[KvOp]) -> Vec<(&'static str, String)> {
    let changes = operations.iter().filter_map(|op| match op {
        KvOp::Put { key, .. } => Some(("key.put", key.clone())),
        KvOp::Delete { key } => Some(("key.delete", key.clone())),
        KvOp::DeleteRange { range } => {
            let start = range.start();
            let end = range.end().unwrap_or("the last");
            Some(("key.delete-range", format!("{start} to {end}")))
        }
        _ => None,
    });
    changes.collect()
}

fn transaction(body: TxnBody) -> Result<KvTxn, ApiError> {
    let mut txn = KvTxn::new();
    txn.compare = each("compare", body.compare, condition)?;
    txn.then = each("then", body.then, kv_op)?;
    txn.otherwise = each("otherwise", body.otherwise, kv_op)?;
    Ok(txn)
}

/// Converts the entries of the list `name`. An error names the invalid one.
fn each<B, T>(
    name: &str,
    list: Vec<B>,
    convert: fn(B) -> Result<T, &'static str>,
) -> Result<Vec<T>, ApiError> {
    let converted = list.into_iter().enumerate().map(|(index, entry)| {
        convert(entry).map_err(|fault| {
            ApiError::new(
                codes::BAD_JSON,
                format!("{name}[{index}]: {fault}"),
                "see \"Transactions\" in docs/operating/admin-api.md",
            )
        })
    });
    converted.collect()
}

fn condition(body: TxnCompareBody) -> Result<KvCompare, &'static str> {
    let how = match body.is {
        Some(_) if body.exists.is_some() => return Err("`is` does not apply to `exists`"),
        None | Some(TxnRelation::Equal) => Comparison::Equal,
        Some(TxnRelation::NotEqual) => Comparison::NotEqual,
        Some(TxnRelation::Less) => Comparison::Less,
        Some(TxnRelation::Greater) => Comparison::Greater,
    };
    let targets = [
        body.exists.map(CompareTarget::Exists),
        value(body.value, body.value_base64)?.map(|to| CompareTarget::Value(how, to)),
        body.version.map(|to| CompareTarget::Version(how, to)),
        body.mod_revision.map(|to| CompareTarget::ModRevision(how, to)),
        body.create_revision
            .map(|to| CompareTarget::CreateRevision(how, to)),
        body.lease.map(|to| CompareTarget::Lease(how, to)),
        body.prefix_count.map(|to| CompareTarget::KeyCount(how, to)),
    ];
    let mut targets = targets.into_iter().flatten();
    match (targets.next(), targets.next()) {
        (Some(target), None) => Ok(KvCompare::new(body.key, target)),
        _ => Err(
            "give exactly one of `exists`, `value`, `value_base64`, `version`, `mod_revision`, `create_revision`, \
             `lease` and `prefix_count`",
        ),
    }
}

fn kv_op(body: TxnOperationBody) -> Result<KvOp, &'static str> {
    const KEY_OR_PREFIX: &str = "give exactly one of `key` and `prefix`";
    match (body.put, body.delete, body.get) {
        (Some(put), None, None) => Ok(KvOp::Put {
            key: put.key,
            value: value(put.value, put.value_base64)?.ok_or("give `value` or `value_base64`")?,
            lifetime: lifetime(put.lease, put.ttl_ms, put.keep_lease == Some(true))?,
        }),
        (None, Some(delete), None) => match (delete.key, delete.prefix) {
            (Some(key), None) => Ok(KvOp::delete(key)),
            (None, Some(prefix)) if prefix.is_empty() => Err(EMPTY_PREFIX),
            (None, Some(prefix)) => Ok(KvOp::DeleteRange {
                range: KeyRange::prefix(prefix),
            }),
            _ => Err(KEY_OR_PREFIX),
        },
        (None, None, Some(get)) => Ok(KvOp::Range {
            range: match (get.key, get.prefix) {
                (Some(key), None) => KeyRange::key(key),
                (None, Some(prefix)) => KeyRange::prefix(prefix),
                _ => return Err(KEY_OR_PREFIX),
            },
            limit: get.limit.unwrap_or(DEFAULT_LIST.into()).min(MAX_LIST.into()),
        }),
        _ => Err("give exactly one of `put`, `delete` and `get`"),
    }
}

fn value(text: Option<String>, base64: Option<String>) -> Result<Option<Bytes>, &'static str> {
    match (text, base64) {
        (text, None) => Ok(text.map(Bytes::from)),
        (None, Some(base64)) => match BASE64.decode(base64.as_bytes()) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(_) => Err("`value_base64` is not base64 with padding"),
        },
        (Some(_), Some(_)) => Err("give only one of `value` and `value_base64`"),
    }
}

fn result(result: &KvOpResult) -> TxnResultBody {
    let mut body = TxnResultBody::default();
    match result {
        KvOpResult::Written { lease, .. } => body.lease = lease.map(|lease| lease.0),
        KvOpResult::Deleted { deleted, more } => (body.deleted, body.more) = (Some(*deleted), Some(*more)),
        KvOpResult::Range { entries, more } => {
            let entries = entries.iter().map(|(key, entry)| KeyBody::new(key, entry));
            (body.entries, body.more) = (Some(entries.collect()), Some(*more));
        }
        _ => {}
    }
    body
}
