//! `rivven-node kv put` and `delete`.

use std::{
    io::{self, Read as _},
    time::Duration,
};

use bytes::Bytes;
use clap::{Args, builder::NonEmptyStringValueParser};
use rivven_cluster::{
    Consistency, KvTxn, Swap,
    keys::{KeyRange, KvOp, KvOpResult, KvRemoved, LeaseId, Lifetime, MAX_VALUE_BYTES},
};
use rivven_types::{codes, internal::shell_option};
use serde::Serialize;

use super::connection::{ConnectArgs, no_such_key, with_kv, write_once};
use crate::cli::{
    args::{confirm::is_confirmed, duration},
    failure::Failure,
    output::{Output, printable},
    runtime::block_on,
};

/// Maximum number of keys that are counted before a deletion by prefix.
const MAX_COUNTED: usize = 10_000;

/// Changed key, for `-o json`.
#[derive(Serialize)]
struct ChangedKey<'a> {
    key: &'a str,
    revision: u64,
}

/// Deleted key, for `-o json`.
#[derive(Serialize)]
struct DeletedKey<'a> {
    key: &'a str,
    revision: u64,
    existed: bool,
}

/// Result of a deletion by prefix, for `-o json`.
#[derive(Serialize)]
struct Deleted {
    deleted: u64,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct PutArgs {
    /// Key to set.
    key: String,
    /// Value, or `-` to read it from standard input.
    value: String,
    /// Delete the key after this time, such as 90s, 30m, 1h or 7d. Default: never.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    ttl: Option<Duration>,
    /// Delete the key when this lease ends, see `kv lease`.
    #[arg(long, value_name = "ID", conflicts_with = "ttl")]
    lease: Option<u64>,
    /// Keep the lease or the time to live that the key has. Otherwise the new value replaces these too.
    #[arg(long, conflicts_with_all = ["ttl", "lease"])]
    keep_lease: bool,
    #[command(flatten)]
    condition: ConditionArgs,
    #[command(flatten)]
    connection: ConnectArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct DeleteArgs {
    /// Key to delete.
    #[arg(required_unless_present = "prefix")]
    key: Option<String>,
    /// Delete all keys with this prefix. The command shows how many keys match, and asks you to type the prefix to
    /// confirm.
    #[arg(long, value_name = "PREFIX", value_parser = NonEmptyStringValueParser::new(),
        conflicts_with_all = ["key", "if_revision"])]
    prefix: Option<String>,
    /// Confirm the deletion without a prompt, for scripts. Give the same prefix as for --prefix.
    #[arg(long, value_name = "PREFIX", requires = "prefix")]
    confirm: Option<String>,
    /// Delete only if the last change of the key was at this revision.
    #[arg(long, value_name = "REVISION")]
    if_revision: Option<u64>,
    #[command(flatten)]
    connection: ConnectArgs,
}

/// Condition of a write.
#[derive(Clone, Copy, Debug, Args)]
#[group(multiple = false)]
pub(crate) struct ConditionArgs {
    /// Set only if the last change of the key was at this revision.
    #[arg(long, value_name = "REVISION")]
    if_revision: Option<u64>,
    /// Set only if the key does not exist.
    #[arg(long)]
    if_absent: bool,
}

pub(super) fn put(args: PutArgs, out: &mut Output) -> Result<(), Failure> {
    let PutArgs { key, condition, .. } = args;
    let value = value_of(&args.value)?;
    let millis = |ttl: Duration| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
    let lifetime = match (args.ttl, args.lease) {
        (Some(ttl), _) => Lifetime::Ttl(millis(ttl)),
        (None, Some(lease)) => Lifetime::Lease(LeaseId(lease)),
        (None, None) if args.keep_lease => Lifetime::Keep,
        (None, None) => Lifetime::Unlimited,
    };
    let revision = block_on(write_once(&args.connection, async |kv| {
        if condition.if_revision.is_none() && !condition.if_absent {
            return Ok(kv.put_for(&*key, value, lifetime).await?.revision);
        }
        let swap = kv.swap_for(&*key, condition.if_revision, Some(value), lifetime);
        swapped(&key, swap.await?)
    }))?;
    if !out.json(&ChangedKey { key: &key, revision }) {
        out.line(format_args!("{} is at revision {revision}", printable(&key)));
    }
    Ok(())
}

pub(super) fn delete(args: DeleteArgs, out: &mut Output) -> Result<(), Failure> {
    let DeleteArgs {
        key,
        prefix,
        confirm,
        if_revision,
        connection,
    } = args;
    if let Some(prefix) = prefix {
        return delete_prefix(&prefix, confirm.as_deref(), &connection, out);
    }
    let key = key.as_deref().unwrap_or_default();
    let deleted = block_on(write_once(&connection, async |kv| {
        if if_revision.is_some() {
            let revision = swapped(key, kv.swap(key, if_revision, None).await?)?;
            let existed = true;
            return Ok(DeletedKey {
                key,
                revision,
                existed,
            });
        }
        let KvRemoved {
            revision, existed, ..
        } = kv.remove(key).await?;
        Ok(DeletedKey {
            key,
            revision,
            existed,
        })
    }))?;
    if !out.json(&deleted) {
        let state = if deleted.existed {
            "is deleted"
        } else {
            "did not exist"
        };
        out.line(format_args!(
            "{} {state} as of revision {}",
            printable(key),
            deleted.revision
        ));
    }
    Ok(())
}

fn delete_prefix(
    prefix: &str,
    confirm: Option<&str>,
    connection: &ConnectArgs,
    out: &mut Output,
) -> Result<(), Failure> {
    connection.announce();
    // Below feature level 10, the cluster would delete its own keys too.
    let parts = KeyRange::prefix(prefix).deletable_parts();
    // Only a user who has not confirmed yet sees the count.
    let counted = if confirm == Some(prefix) { 1 } else { MAX_COUNTED };
    let found = block_on(with_kv(connection, async |kv| {
        let mut pages = Vec::new();
        for part in &parts {
            pages.push(kv.keys(part, None, counted, Consistency::Linearizable).await?);
        }
        Ok(pages)
    }))?;
    let entries = || found.iter().flat_map(|page| &page.entries);
    let Some((first, _)) = entries().next() else {
        let cause = format!("no key begins with {prefix}");
        let remedy = "`rivven-node kv list` shows which there are";
        return Err(Failure::new(codes::KEY_NOT_FOUND, cause).with_remedy(remedy));
    };
    let at_least = if found.iter().any(|page| page.more) {
        "at least "
    } else {
        ""
    };
    let count = format!(
        "{at_least}{} keys begin with {prefix}, such as {}",
        entries().count(),
        printable(first)
    );
    let question = format!("{count}\nType the prefix to delete them: ");
    if !is_confirmed(prefix, confirm, &question)? {
        let cause = format!("{count}, and nothing was deleted");
        let remedy = format!("confirm with {}", shell_option("--confirm", prefix));
        return Err(Failure::new(codes::NOT_CONFIRMED, cause).with_remedy(remedy));
    }
    let deleted = block_on(write_once(connection, async |kv| {
        let mut deleted = 0_u64;
        let mut more = true;
        while more {
            let deletes = parts.iter().cloned().map(|range| KvOp::DeleteRange { range });
            let done = kv.txn(deletes.fold(KvTxn::new(), KvTxn::then)).await?;
            more = false;
            for result in done.results {
                if let KvOpResult::Deleted {
                    deleted: now,
                    more: rest,
                } = result
                {
                    deleted += u64::from(now);
                    more |= rest;
                }
            }
        }
        Ok(deleted)
    }))?;
    if !out.json(&Deleted { deleted }) {
        let keys = if deleted == 1 { "key" } else { "keys" };
        out.line(format_args!("deleted {deleted} {keys}"));
    }
    Ok(())
}

fn value_of(text: &str) -> Result<Bytes, Failure> {
    if text != "-" {
        return Ok(text.to_owned().into());
    }
    let mut value = Vec::new();
    // One byte above the limit is enough for the value to be refused.
    let most = u64::try_from(MAX_VALUE_BYTES).unwrap_or(u64::MAX) + 1;
    io::stdin().take(most).read_to_end(&mut value)?;
    Ok(value.into())
}

fn swapped(key: &str, swap: Swap) -> Result<u64, Failure> {
    match swap {
        Swap::Done { revision, .. } => Ok(revision),
        Swap::Conflict { current: Some(at) } => {
            let cause = format!("{key} is at revision {at}, and nothing was changed");
            Err(Failure::new(codes::KEY_CHANGED, cause).with_remedy("read it again, then repeat"))
        }
        Swap::Conflict { current: None } => Err(no_such_key(key)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_conflict_tells_a_changed_key_from_a_missing_one() {
        for (current, code) in [(Some(7), "key-changed"), (None, "key-not-found")] {
            assert_eq!(swapped("k", Swap::Conflict { current }).unwrap_err().code(), code);
        }
    }
}
