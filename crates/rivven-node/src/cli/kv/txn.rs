//! `rivven-node kv txn`: several operations that take effect together, or not at all.

use std::io::Read as _;

use clap::Args;
use rivven_admin::KeyBody;
use rivven_cluster::{CompareTarget, Comparison, KeyRange, KvCommitted, KvCompare, KvOp, KvOpResult, KvTxn};
use serde::Serialize;

use super::{
    connection::{ConnectArgs, write_once},
    read::entry_table,
};
use crate::cli::{failure::Failure, output::Output, runtime::block_on};

/// Maximum number of keys that an operation `list` returns.
const LIST_LIMIT: u32 = 1_000;

/// Longest text of operations from standard input, in bytes.
const MAX_INPUT: u64 = 8 << 20;

#[derive(Clone, Debug, Args)]
pub(crate) struct TxnArgs {
    /// Operations, each in quotes: "put KEY VALUE", "delete KEY", "delete-prefix PREFIX", "get KEY" or "list PREFIX".
    /// With `-`, one per line of standard input.
    #[arg(required = true, value_name = "OPERATION")]
    operations: Vec<String>,
    /// Condition: "KEY exists", "KEY absent", "KEY = VALUE", "KEY != VALUE" or "KEY at REVISION". May be repeated; all
    /// must hold.
    #[arg(long = "if", value_name = "CONDITION", value_parser = condition)]
    conditions: Vec<KvCompare>,
    /// Operation to execute if a condition does not hold. May be repeated. Default: none, and the command fails.
    #[arg(long = "else", value_name = "OPERATION", value_parser = operation)]
    otherwise: Vec<KvOp>,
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

pub(super) fn run(args: TxnArgs, out: &mut Output) -> Result<(), Failure> {
    let operations = match args.operations.as_slice() {
        [only] if only == "-" => {
            let mut text = String::new();
            std::io::stdin().take(MAX_INPUT).read_to_string(&mut text)?;
            text.lines()
                .filter(|line| !line.trim().is_empty())
                .map(operation)
                .collect()
        }
        words => words
            .iter()
            .map(|word| operation(word))
            .collect::<Result<Vec<_>, _>>(),
    };
    let mut txn = KvTxn::new();
    txn.then = operations.map_err(|message| Failure::usage("bad-operation", message))?;
    txn.compare = args.conditions;
    txn.otherwise = args.otherwise;
    let has_alternative = !txn.otherwise.is_empty();
    let done = block_on(write_once(&args.connection, async |kv| Ok(kv.txn(txn).await?)))?;
    if !done.succeeded && !has_alternative {
        let message = "a condition does not hold, and nothing was changed; read the keys, then repeat";
        return Err(Failure::runtime("key-changed", message));
    }
    show(&done, out);
    Ok(())
}

fn show(done: &KvCommitted, out: &mut Output) {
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

/// Parses an operation, such as `put KEY VALUE`. The value is the rest of the text, with its spaces.
fn operation(text: &str) -> Result<KvOp, String> {
    let wrong = || {
        format!(
            "`{text}` is not an operation; write \"put KEY VALUE\", \"delete KEY\", \"delete-prefix PREFIX\", \"get KEY\" \
             or \"list PREFIX\""
        )
    };
    let (verb, rest) = text.trim_start().split_once(' ').ok_or_else(wrong)?;
    let key = || {
        Some(rest.trim())
            .filter(|key| !key.is_empty() && !key.contains(' '))
            .ok_or_else(wrong)
    };
    Ok(match verb {
        "put" => {
            let (key, value) = rest.split_once(' ').ok_or_else(wrong)?;
            KvOp::put(key, value.to_owned())
        }
        "delete" => KvOp::delete(key()?),
        "get" => KvOp::get(key()?),
        "delete-prefix" => KvOp::DeleteRange {
            range: KeyRange::prefix(key()?),
        },
        "list" => KvOp::Range {
            range: KeyRange::prefix(key()?),
            limit: LIST_LIMIT,
        },
        _ => return Err(wrong()),
    })
}

/// Parses a condition, such as `KEY = VALUE`.
fn condition(text: &str) -> Result<KvCompare, String> {
    let wrong = || {
        format!(
            "`{text}` is not a condition; write \"KEY exists\", \"KEY absent\", \"KEY = VALUE\", \"KEY != VALUE\" or \
             \"KEY at REVISION\""
        )
    };
    let (key, rest) = text.trim_start().split_once(' ').ok_or_else(wrong)?;
    let (verb, value) = rest.split_once(' ').unwrap_or((rest, ""));
    Ok(match verb {
        "exists" if value.is_empty() => KvCompare::exists(key),
        "absent" if value.is_empty() => KvCompare::absent(key),
        "=" => KvCompare::value(key, value.to_owned()),
        "!=" => {
            let target = CompareTarget::Value(Comparison::NotEqual, value.to_owned().into());
            KvCompare::new(key, target)
        }
        "at" => KvCompare::mod_revision(key, value.parse().map_err(|_| wrong())?),
        _ => return Err(wrong()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_words_and_a_value_as_it_is() {
        for (text, expected) in [
            ("put a b c ", Some(KvOp::put("a", "b c "))),
            ("put a ", Some(KvOp::put("a", ""))),
            ("delete a", Some(KvOp::delete("a"))),
            ("get a", Some(KvOp::get("a"))),
            ("put a", None),
            ("delete a b", None),
            ("delete ", None),
            ("rename a b", None),
            ("", None),
        ] {
            assert_eq!(operation(text).ok(), expected, "{text}");
        }
    }

    #[test]
    fn conditions_name_a_key_and_what_holds() {
        for (text, expected) in [
            ("a exists", Some(KvCompare::exists("a"))),
            ("a absent", Some(KvCompare::absent("a"))),
            ("a = b c", Some(KvCompare::value("a", "b c"))),
            ("a at 7", Some(KvCompare::mod_revision("a", 7))),
            ("a at x", None),
            ("a exists now", None),
            ("a", None),
        ] {
            assert_eq!(condition(text).ok(), expected, "{text}");
        }
    }
}
