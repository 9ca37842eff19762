//! `rivven-node kv txn`: several operations that take effect together, or not at all.

mod syntax;

use std::io;

use clap::Args;
use rivven_admin::internal::KeyBody;
use rivven_cluster::{
    KvTxn,
    keys::{KvCommitted, KvOpResult},
};
use rivven_types::codes;
use serde::Serialize;

use self::syntax::Syntax;
use super::{
    connection::{ConnectArgs, write_once},
    read::entry_table,
};
use crate::cli::{
    failure::Failure,
    output::{Output, remark},
    runtime::block_on,
    typed::read_text,
};

/// Longest text of operations from standard input, in bytes.
const MAX_INPUT: u64 = 8 << 20;

#[derive(Clone, Debug, Args)]
pub(crate) struct TxnArgs {
    /// Operations, each in quotes: "put KEY VALUE", "delete KEY", "delete-prefix PREFIX", "get KEY" or "list PREFIX".
    ///
    /// "put-keep-lease KEY VALUE" is a put that keeps the lease or the time to live of the key.
    ///
    /// Give `-` instead to read the operations from standard input, one per line.
    ///
    /// The setting `transaction-operations` limits their number, by default to 128.
    ///
    /// If a key contains spaces, put both the key and the value in quotes of their own: 'put "my key" "a b"'.
    #[arg(required = true, value_name = "OPERATION")]
    operations: Vec<String>,
    /// Condition: "KEY exists", "KEY absent", "KEY = VALUE", "KEY != VALUE", "KEY at REVISION", "KEY lease ID", "PREFIX
    /// empty" or "PREFIX count < N". May be repeated.
    ///
    /// The operations are executed only if all conditions hold. "KEY at REVISION" holds if the last change of the key
    /// was at that revision. "count" compares the number of keys that begin with PREFIX, by =, !=, < or >.
    #[arg(long = "if", value_name = "CONDITION", allow_hyphen_values = true)]
    conditions: Vec<String>,
    /// Operation to execute instead if a condition does not hold. May be repeated. Without --else, the command fails in
    /// that case.
    #[arg(long = "else", value_name = "OPERATION")]
    otherwise: Vec<String>,
    /// Treat quotes and spaces as part of keys and values. A key still ends at the first space.
    #[arg(long)]
    literal: bool,
    #[command(flatten)]
    connection: ConnectArgs,
}

/// Result of a transaction, for `-o json`.
#[derive(Serialize)]
struct CommittedBody {
    revision: u64,
    succeeded: bool,
    results: Vec<ResultBody>,
}

/// Result of one operation.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum ResultBody {
    Written,
    Deleted(u32),
    Entries(Vec<KeyBody>),
}

impl TxnArgs {
    fn transaction(&self) -> Result<KvTxn, Failure> {
        let syntax = if self.literal {
            Syntax::Literal
        } else {
            Syntax::Quoted
        };
        let operations = |texts: &[String]| {
            texts
                .iter()
                .map(|text| syntax.operation(text))
                .collect::<Result<_, _>>()
        };
        let conditions = self.conditions.iter().map(|text| syntax.condition(text));
        let mut txn = KvTxn::new();
        txn.compare = conditions.collect::<Result<_, _>>()?;
        txn.otherwise = operations(&self.otherwise)?;
        txn.then = match self.operations.as_slice() {
            [only] if only == "-" => {
                let text = read_text(io::stdin(), MAX_INPUT).map_err(|error| {
                    let cause = format!("cannot read standard input: {error}");
                    Failure::new(codes::BAD_OPERATION, cause)
                        .with_remedy("send one operation per line, in UTF-8")
                })?;
                syntax.lines(&text)?
            }
            texts => operations(texts)?,
        };
        Ok(txn)
    }
}

pub(super) fn run(args: &TxnArgs, out: &mut Output) -> Result<(), Failure> {
    let txn = args.transaction()?;
    let has_alternative = !txn.otherwise.is_empty();
    let done = block_on(write_once(&args.connection, async |kv| Ok(kv.txn(txn).await?)))?;
    if !done.succeeded && !has_alternative {
        let cause = "a condition does not hold, and nothing was changed";
        return Err(Failure::new(codes::KEY_CHANGED, cause).with_remedy("read the keys, then repeat"));
    }
    show(&done, out);
    Ok(())
}

/// Warnings for the operations that a limit has cut short.
fn cut_short(results: &[KvOpResult]) -> Vec<String> {
    let warning = |(number, result): (usize, &KvOpResult)| match result {
        KvOpResult::Deleted { more: true, .. } => Some(format!(
            "operation {number} has reached the limit of deleted keys, and left others; repeat it"
        )),
        KvOpResult::Range { more: true, .. } => Some(format!(
            "operation {number} has reached a limit of the answer, and left keys out; read them with `kv get` or `kv list`"
        )),
        _ => None,
    };
    (1..).zip(results).filter_map(warning).collect()
}

fn show(done: &KvCommitted, out: &mut Output) {
    for warning in cut_short(&done.results) {
        remark(&format!("warning: {warning}"));
    }
    let results = done.results.iter().map(|result| match result {
        KvOpResult::Deleted { deleted, .. } => ResultBody::Deleted(*deleted),
        KvOpResult::Range { entries, .. } => ResultBody::Entries(
            entries
                .iter()
                .map(|(key, entry)| KeyBody::new(key, entry))
                .collect(),
        ),
        _ => ResultBody::Written,
    });
    let body = CommittedBody {
        revision: done.revision,
        succeeded: done.succeeded,
        results: results.collect(),
    };
    if out.json(&body) {
        return;
    }
    for result in &done.results {
        match result {
            KvOpResult::Deleted { deleted, .. } => out.line(format_args!("deleted {deleted}")),
            KvOpResult::Range { entries, .. } => out.table(entry_table(entries, out.is_wide())),
            _ => out.line("written"),
        }
    }
    let which = if done.succeeded {
        "done"
    } else {
        "a condition does not hold, so the operations of --else were executed,"
    };
    out.line(format_args!("{which} at revision {}", done.revision));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_operation_that_is_cut_short_gets_a_warning() {
        let deleted = |more| KvOpResult::Deleted { deleted: 1, more };
        let read = |more| KvOpResult::Range {
            entries: Vec::new(),
            more,
        };
        let warnings = cut_short(&[deleted(false), deleted(true), read(false), read(true)]);
        let named: Vec<_> = warnings.iter().map(|warning| &warning[..11]).collect();
        assert_eq!(named, ["operation 2", "operation 4"]);
    }
}
