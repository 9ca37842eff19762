//! `rivven-node kv import`.

mod compare;

use std::{fs::File, io, path::PathBuf};

use bytes::Bytes;
use clap::{Args, ValueEnum};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rivven_cluster::{
    Kv, KvTxn,
    keys::{KvCompare, KvOp},
};
use rivven_types::codes;
use serde_json::json;

use self::compare::{Change, compare, first_changed};
use super::{
    connection::{ConnectArgs, with_kv},
    dump::{Dump, OWN_KEYS},
};
use crate::cli::{
    failure::Failure,
    output::{Output, counted, printable, remark},
    paths::is_standard,
    runtime::block_on,
    typed::read_text,
};

/// Maximum size of the input. The whole input is checked in memory before the first key is written.
const MAX_INPUT_BYTES: u64 = 1 << 30;

/// Maximum number of invalid keys that are named.
const MAX_NAMED: usize = 100;

/// Maximum number of keys in a transaction. Every cluster allows so many.
const TXN_KEYS: usize = 128;

/// Maximum size of the keys and values in a transaction, unless it has only one key.
const TXN_BYTES: usize = 512 << 10;

/// Maximum number of transactions in flight.
const TXNS_AT_ONCE: usize = 16;

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// File with the output of `kv export`, `etcdctl get -w json` or `consul kv export`, or - for standard input.
    file: PathBuf,
    /// What to do if a key already exists with a different value.
    #[arg(long, value_enum, value_name = "RULE", default_value = "fail")]
    existing: Existing,
    /// Text to put before each key.
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// Allow importing the cluster's own keys, which begin with rivven/. Wrong values there can move the offsets of
    /// consumer groups, and delete records.
    #[arg(long)]
    own_keys: bool,
    /// Import the other keys if some are not UTF-8, or exceed the limits of a key or a value.
    #[arg(long)]
    skip_invalid: bool,
    /// Fail unless the input has exactly this many keys to import. An export from which you have removed lines
    /// needs this, and so does an input without keys.
    #[arg(long, value_name = "N")]
    expect: Option<usize>,
    /// Let an input in which all values are empty overwrite values.
    #[arg(long)]
    empty_values: bool,
    /// List the keys that are new or differ, and change nothing.
    #[arg(long)]
    plan: bool,
    #[command(flatten)]
    connection: ConnectArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Existing {
    /// Fail, and import no key at all.
    Fail,
    /// Keep the existing value.
    Skip,
    /// Replace the existing value.
    Overwrite,
}

pub(super) fn run(args: &ImportArgs, out: &mut Output) -> Result<(), Failure> {
    let dump = read(args).map_err(|cause| {
        let cause = format!("cannot import {}: {cause}", args.file.display());
        let remedy = "correct it, or export it again";
        Failure::new(codes::BAD_IMPORT, cause).with_remedy(remedy)
    })?;
    if let Some(key) = dump
        .entries()
        .map(|(key, _)| key)
        .find(|key| !args.own_keys && key.starts_with(OWN_KEYS))
    {
        let cause = format!(
            "the key {key} is below {OWN_KEYS}, where the cluster keeps its own, so nothing was imported"
        );
        let remedy = "choose another --prefix, or give --own-keys if they come from this cluster";
        return Err(Failure::new(codes::BAD_IMPORT, cause).with_remedy(remedy));
    }
    check(&dump, args)?;
    args.connection.announce();
    let changes = block_on(with_kv(&args.connection, async |kv| {
        let changes = compare(&kv, dump.entries()).await?;
        let is_overwriting =
            args.existing == Existing::Overwrite && changes.iter().any(|change| change.replaces.is_some());
        if is_overwriting && !args.empty_values && dump.has_only_empty_values() {
            let cause = "all values are empty, and would overwrite others, so nothing was imported";
            let remedy = "export them again without --keys-only, or add --empty-values";
            return Err(Failure::new(codes::BAD_IMPORT, cause).with_remedy(remedy));
        }
        if !args.plan {
            write(&kv, &changes, args.existing).await?;
        }
        Ok(changes)
    }))?;
    let different = changes.iter().filter(|change| change.replaces.is_some()).count();
    let new = changes.len() - different;
    let equal = dump.len() - changes.len();
    out.fields(json!({
        "new": new, "equal": equal, "different": different, "leased": dump.leased, "invalid": dump.invalid.len(), "is_plan": args.plan,
    }));
    for change in changes.iter().filter(|_| args.plan) {
        let kind = change.replaces.map_or("new", |_| "differs");
        out.line(format_args!("{kind:<7}  {}", printable(change.key)));
    }
    out.line(match (args.plan, args.existing) {
        (true, _) => format!("{new} new, {equal} equal, {different} different; nothing was changed"),
        (false, Existing::Fail) => format!("{new} created, {equal} equal"),
        (false, Existing::Skip) => format!("{new} created, {equal} equal, {different} skipped"),
        (false, Existing::Overwrite) => format!("{new} created, {equal} equal, {different} overwritten"),
    });
    if dump.leased > 0 {
        out.line(format_args!(
            "keys with a lease, which are left out: {}",
            dump.leased
        ));
    }
    if dump.has_only_empty_values() {
        out.line("all values are empty; if they should not be, export them again without --keys-only");
    }
    if dump.flagged > 0 {
        out.line(format_args!("keys whose flags are left out: {}", dump.flagged));
    }
    if dump.scoped > 0 {
        out.line(format_args!(
            "keys whose namespace or partition is left out: {}; to keep those apart, import each with its own --prefix",
            dump.scoped
        ));
    }
    Ok(())
}

/// Refuses an input that is not whole, or has keys that cannot be imported.
fn check(dump: &Dump, args: &ImportArgs) -> Result<(), Failure> {
    for cause in dump.invalid.iter().take(MAX_NAMED) {
        remark(&format!(
            "{}: {cause}",
            if args.skip_invalid { "skipped" } else { "invalid" }
        ));
    }
    let count = dump.len();
    let (cause, remedy) = match (dump.invalid.first(), args.expect) {
        (Some(first), _) if !args.skip_invalid => (
            format!(
                "{first} ({} in all)",
                counted(dump.invalid.len() as u64, "such key")
            ),
            "correct them, or import the others with --skip-invalid".to_owned(),
        ),
        (_, Some(expected)) if expected != count => (
            format!("it has {count} keys, and not {expected}"),
            "export it again".to_owned(),
        ),
        (_, None) if dump.is_cut => (
            "the export lacks lines".to_owned(),
            format!("export it again, or add --expect {count} if you have removed them yourself"),
        ),
        (_, None) if count == 0 => (
            "it has no key".to_owned(),
            "check the command that has written it, or add --expect 0".to_owned(),
        ),
        _ => return Ok(()),
    };
    let cause = format!("nothing was imported from {}: {cause}", args.file.display());
    Err(Failure::new(codes::BAD_IMPORT, cause).with_remedy(remedy))
}

fn read(args: &ImportArgs) -> Result<Dump, String> {
    let text = match is_standard(&args.file) {
        true => read_text(io::stdin(), MAX_INPUT_BYTES),
        false => File::open(&args.file).and_then(|file| read_text(file, MAX_INPUT_BYTES)),
    };
    Dump::parse(
        &text.map_err(|error| error.to_string())?,
        args.prefix.as_deref().unwrap_or_default(),
    )
}

/// Writes each key only if it has not changed since it was compared with the input, so that no concurrent write is
/// lost. An interrupted import can be repeated, and then writes the remaining keys.
async fn write(kv: &Kv, changes: &[Change<'_>], existing: Existing) -> Result<(), Failure> {
    let mut different = changes.iter().filter(|change| change.replaces.is_some());
    if let (Existing::Fail, Some(first)) = (existing, different.next()) {
        let cause = format!(
            "the key {} exists with another value ({} in all), so nothing was imported",
            first.key,
            1 + different.count()
        );
        let remedy = "list them with --plan, and choose `--existing skip` or `--existing overwrite`";
        return Err(Failure::new(codes::IMPORT_CONFLICT, cause).with_remedy(remedy));
    }
    let wanted = changes
        .iter()
        .filter(|change| change.replaces.is_none() || existing == Existing::Overwrite);
    let writes = stream::iter(batches(wanted)).map(|batch| write_batch(kv, batch));
    let written = writes.buffer_unordered(TXNS_AT_ONCE).try_collect::<()>().await;
    written.map_err(|failure| failure.after("the import is incomplete, and continues if you repeat it: "))
}

/// Splits `changes` into those of single transactions.
fn batches<'a>(changes: impl Iterator<Item = &'a Change<'a>>) -> impl Iterator<Item = Vec<&'a Change<'a>>> {
    // A key is in the transaction twice: in its condition, and in its put.
    let size = |change: &Change<'_>| 2 * change.key.len() + change.value.len();
    let mut changes = changes.peekable();
    std::iter::from_fn(move || {
        let first = changes.next()?;
        let mut bytes = size(first);
        let mut batch = vec![first];
        while batch.len() < TXN_KEYS
            && let Some(next) = changes.next_if(|next| bytes + size(next) <= TXN_BYTES)
        {
            bytes += size(next);
            batch.push(next);
        }
        Some(batch)
    })
}

async fn write_batch(kv: &Kv, batch: Vec<&Change<'_>>) -> Result<(), Failure> {
    let txn = batch.iter().fold(KvTxn::new(), |txn, change| {
        let is_unchanged = match change.replaces {
            Some(revision) => KvCompare::mod_revision(change.key, revision),
            None => KvCompare::absent(change.key),
        };
        let put = KvOp::put(change.key, Bytes::copy_from_slice(change.value));
        txn.when(is_unchanged).then(put)
    });
    if kv.txn(txn).await?.succeeded {
        return Ok(());
    }
    let cause = match first_changed(kv, &batch).await {
        Some(key) => format!("the key {key} was changed meanwhile"),
        None => "a key was changed meanwhile".to_owned(),
    };
    Err(Failure::new(codes::IMPORT_CONFLICT, cause).with_remedy("stop the program that writes it"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_is_limited_by_the_number_and_the_size_of_its_keys() {
        let value = vec![0; 1 << 20];
        let lengths = |sizes: &[usize]| {
            let change = |size: &usize| Change {
                key: "k",
                value: &value[..*size],
                replaces: None,
            };
            let changes = Vec::from_iter(sizes.iter().map(change));
            Vec::from_iter(batches(changes.iter()).map(|batch| batch.len()))
        };
        assert_eq!(lengths(&[1; 300]), [128, 128, 44]);
        assert_eq!(
            lengths(&[1, 1 << 20, 200 << 10, 200 << 10, 200 << 10]),
            [1, 1, 2, 1]
        );
    }
}
