//! `rivven-node kv get` and `watch`.

use clap::{Args, builder::NonEmptyStringValueParser};
use comfy_table::Table;
use rivven_admin::internal::{ChangesBody, KeyBody};
use rivven_cluster::{
    Consistency, KvEntry,
    keys::{KeyRange, KvEvent, KvUpdate, KvWatchError, WatchFrom},
};

use super::connection::{ConnectArgs, connect, no_such_key, with_kv};
use crate::{
    cli::{
        failure::Failure,
        output::{Output, is_unprintable, printable, remark, table},
        runtime::block_on,
    },
    signal::Stop,
};

/// Longest value that a table shows in full, in characters.
const MAX_SHOWN_CHARS: usize = 60;

#[derive(Clone, Debug, Args)]
pub(crate) struct GetArgs {
    /// Key to read.
    key: String,
    /// Read from any node instead of the leader. The value may then be out of date.
    #[arg(long)]
    stale: bool,
    /// Print JSON with the key's revisions, its lease, and its value in base64.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: ConnectArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct WatchArgs {
    /// Prefix of the keys. Default: all keys.
    #[arg(default_value = "")]
    prefix: String,
    /// Watch only this key, and not the others that begin with it.
    #[arg(long, value_name = "KEY", conflicts_with = "prefix", value_parser = NonEmptyStringValueParser::new())]
    key: Option<String>,
    /// First revision to print. Default: the one after the current revision.
    #[arg(long, value_name = "REVISION")]
    from: Option<u64>,
    /// Print one line of JSON for each revision, with values in base64.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: ConnectArgs,
}

pub(super) fn get(args: &GetArgs, out: &mut Output) -> Result<(), Failure> {
    let consistency = if args.stale {
        Consistency::Stale
    } else {
        Consistency::Linearizable
    };
    let found = block_on(with_kv(&args.connection, async |kv| {
        Ok(kv.get(&args.key, consistency).await?)
    }))?;
    let entry = found.ok_or_else(|| no_such_key(&args.key))?;
    let body = KeyBody::new(&args.key, &entry);
    if args.json {
        out.json_line(&body);
    } else if !out.json(&body) {
        out.value(&entry.value);
    }
    Ok(())
}

/// Header of a table of keys.
pub(super) const COLUMNS: [&str; 4] = ["KEY", "VALUE", "REVISION", "VERSION"];

/// Table of keys with their values, which are whole if `is_wide`.
pub(super) fn entry_table(entries: &[(String, KvEntry)], is_wide: bool) -> Table {
    let mut table = table(COLUMNS);
    table.add_rows(entries.iter().map(|(key, entry)| entry_row(key, entry, is_wide)));
    table
}

/// Row of a table like [`entry_table`].
pub(super) fn entry_row(key: &str, entry: &KvEntry, is_wide: bool) -> [String; 4] {
    let longest = if is_wide { usize::MAX } else { MAX_SHOWN_CHARS };
    [
        printable(key),
        shown_up_to(longest, &entry.value),
        entry.mod_revision.to_string(),
        entry.version.to_string(),
    ]
}

pub(super) async fn watch(args: WatchArgs, out: &mut Output) -> Result<(), Failure> {
    let range = args.key.map_or(KeyRange::prefix(args.prefix), KeyRange::key);
    let mut stop = Stop::listen_with_deadline()?;
    let client = connect(&args.connection).await?;
    let kv = client.kv().with_timeout(args.connection.timeout);
    let from = match args.from {
        Some(revision) => revision,
        // Current revision of the store: a range read with limit 0 returns no entries.
        None => {
            let now = kv.range(&range, None, 0, Consistency::Linearizable).await?;
            now.revision.saturating_add(1)
        }
    };
    let mut watch = kv.watch(range, WatchFrom::Revision(from))?;
    loop {
        let update = tokio::select! {
            update = watch.next() => update,
            _ = stop.requested() => break,
        };
        match update {
            Ok(KvUpdate::Changes { events }) if args.json || out.is_json() => {
                ChangesBody::of(&events).for_each(|body| out.json_line(&body));
            }
            Ok(KvUpdate::Changes { events }) => events.iter().for_each(|event| out.line(changed(event))),
            Ok(_) => {}
            Err(KvWatchError::Lost { cause, .. }) => {
                remark(&format!("the watch receives no changes: {cause}; retrying"));
            }
            Err(error) => return Err(Failure::of(&error)),
        }
        if out.is_lost() {
            break;
        }
    }
    client.shutdown().await;
    Ok(())
}

/// Text of a value if it is printable UTF-8, shortened to [`MAX_SHOWN_CHARS`] characters; otherwise its size.
pub(crate) fn shown(value: &[u8]) -> String {
    shown_up_to(MAX_SHOWN_CHARS, value)
}

fn shown_up_to(longest: usize, value: &[u8]) -> String {
    let is_plain = value
        .iter()
        .fold(true, |all, byte| all & matches!(byte, b' '..=b'~'));
    let text = std::str::from_utf8(value)
        .ok()
        .filter(|text| is_plain || !text.contains(is_unprintable));
    match text {
        Some(text) => match text.char_indices().nth(longest) {
            Some((end, _)) => format!("{}… ({} bytes)", text.split_at(end).0, value.len()),
            None => text.to_owned(),
        },
        None => format!("({} bytes)", value.len()),
    }
}

fn changed(event: &KvEvent) -> String {
    let key = printable(&event.key);
    let value = |entry: &KvEntry| format!("put {key} {}", shown(&entry.value));
    let what = event
        .entry
        .as_ref()
        .map_or_else(|| format!("delete {key}"), value);
    format!("{} {what}", event.revision)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_shown_as_text_where_they_are_text() {
        assert_eq!(shown(b"hello"), "hello");
        assert_eq!(shown(b"a\nb"), "(3 bytes)");
        assert_eq!(shown(&[0xff, 0]), "(2 bytes)");
        assert_eq!(shown("é".repeat(60).as_bytes()), "é".repeat(60));
        let long = shown("é".repeat(61).as_bytes());
        assert_eq!(long, format!("{}… (122 bytes)", "é".repeat(60)));
    }

    #[test]
    fn keys_that_would_move_the_cursor_are_shown_and_not_done() {
        assert_eq!(printable("jobs/é 1"), "jobs/é 1");
        assert_eq!(printable("a\n7 put b\u{1b}[2J"), "a\\u{a}7 put b\\u{1b}[2J");
    }
}
