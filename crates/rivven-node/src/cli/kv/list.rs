//! `rivven-node kv list`: prints the keys of one revision page by page, so that its memory does not grow with them.

use clap::Args;
use rivven_admin::internal::{KeyBody, ListingBody};
use rivven_cluster::{
    Consistency, KvEntry,
    keys::{KeyRange, KvListing},
};
use rivven_types::internal::shell_option;
use serde::Serialize;

use super::{
    connection::{ConnectArgs, with_kv},
    read::{COLUMNS, entry_row},
};
use crate::cli::{
    failure::Failure,
    output::{Output, printable, remark},
    runtime::block_on,
};

/// Default limit, in keys.
const DEFAULT_LIMIT: usize = 1_000;

/// Rows from which on a part of the table is printed. The columns of each part have widths of their own.
const TABLE_ROWS: usize = DEFAULT_LIMIT;

/// Bytes of whole values from which on a part of the table is printed.
const TABLE_BYTES: usize = 4 << 20;

#[derive(Clone, Debug, Args)]
pub(crate) struct ListArgs {
    /// Prefix of the keys. Default: all keys.
    #[arg(default_value = "")]
    prefix: String,
    /// Maximum number of keys.
    #[arg(long, value_name = "N", default_value_t = DEFAULT_LIMIT)]
    limit: usize,
    /// List the keys after this one, to continue a list.
    #[arg(long, value_name = "KEY")]
    after: Option<String>,
    /// List the keys as they were at this revision. Default: the current revision.
    #[arg(long, value_name = "REVISION")]
    revision: Option<u64>,
    /// Fetch no values, and print each key on a line of its own.
    #[arg(long)]
    keys_only: bool,
    /// Print one line of JSON for each key, with the value in base64.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: ConnectArgs,
}

/// Key in JSON.
#[derive(Serialize)]
#[serde(untagged)]
enum EntryBody<'a> {
    WithValue(KeyBody),
    WithoutValue {
        key: &'a str,
        create_revision: u64,
        mod_revision: u64,
        version: u64,
        #[serde(skip_serializing_if = "Option::is_none")]
        lease: Option<u64>,
    },
}

impl ListArgs {
    fn body<'a>(&self, key: &'a str, entry: &KvEntry) -> EntryBody<'a> {
        match self.keys_only {
            true => EntryBody::WithoutValue {
                key,
                create_revision: entry.create_revision,
                mod_revision: entry.mod_revision,
                version: entry.version,
                lease: entry.lease.map(|lease| lease.0),
            },
            false => EntryBody::WithValue(KeyBody::new(key, entry)),
        }
    }
}

pub(super) fn list(args: &ListArgs, out: &mut Output) -> Result<(), Failure> {
    let mut range = KeyRange::prefix(&*args.prefix);
    if let Some(after) = &args.after {
        range = range.after(after);
    }
    block_on(with_kv(&args.connection, async |kv| {
        let mut revision = args.revision;
        let mut count = 0;
        let mut rows = Rows::new();
        loop {
            let left = args.limit - count;
            let page = match args.keys_only {
                true => {
                    kv.page_of_keys(&range, revision, left, Consistency::Linearizable)
                        .await?
                }
                false => kv.page(&range, revision, left, Consistency::Linearizable).await?,
            };
            let next = page
                .entries
                .last()
                .filter(|_| page.more && page.entries.len() < left);
            let bodies = page.entries.iter().map(|(key, entry)| args.body(key, entry));
            if args.json {
                out.together(|out| bodies.for_each(|body| out.json_line(&body)));
            } else if out.is_json() {
                out.json_page(&without_entries(&page), (count, bodies), next.is_none());
            } else if args.keys_only {
                out.together(|out| page.entries.iter().for_each(|(key, _)| out.line(printable(key))));
            } else {
                rows.add(&page, out);
            }
            count += page.entries.len();
            let Some((last, _)) = next.filter(|_| !out.is_lost()) else {
                let is_text = !args.json && !out.is_json();
                if is_text && !args.keys_only {
                    rows.finish(&page, count, out);
                } else if is_text && let Some(hint) = continuation(&page) {
                    remark(&format!("there are more keys; {hint}"));
                }
                return Ok(());
            };
            (range, revision) = (range.after(last), Some(page.revision));
        }
    }))
}

/// Says how to list the keys after `page`, if there are any.
fn continuation(page: &KvListing) -> Option<String> {
    let (last, _) = page.entries.last().filter(|_| page.more)?;
    let after = printable(&shell_option("--after", last));
    Some(format!("continue with {after} --revision {}", page.revision))
}

const fn without_entries(page: &KvListing) -> ListingBody {
    ListingBody {
        revision: page.revision,
        entries: Vec::new(),
        more: page.more,
    }
}

/// Part of the table that is not printed yet.
struct Rows {
    rows: Vec<[String; 4]>,
    /// Number of keys in `rows`, which may begin with the header.
    keys: usize,
    bytes: usize,
}

impl Rows {
    fn new() -> Self {
        Self {
            rows: vec![COLUMNS.map(String::from)],
            keys: 0,
            bytes: 0,
        }
    }

    fn add(&mut self, page: &KvListing, out: &mut Output) {
        for (key, entry) in &page.entries {
            if self.keys >= TABLE_ROWS || self.bytes >= TABLE_BYTES {
                out.rows(std::mem::take(&mut self.rows));
                self.keys = 0;
                self.bytes = 0;
            }
            self.rows.push(entry_row(key, entry, out.is_wide()));
            self.keys += 1;
            self.bytes += if out.is_wide() { entry.value.len() } else { 0 };
        }
    }

    /// Prints the rest of a table of `count` keys, whose last page is `page`.
    fn finish(self, page: &KvListing, count: usize, out: &mut Output) {
        out.rows(self.rows);
        out.line("");
        let revision = page.revision;
        let keys = if count == 1 { "key" } else { "keys" };
        let rest = if page.more { "; there are more" } else { "" };
        out.line(format_args!("{count} {keys} at revision {revision}{rest}"));
        if let Some(hint) = continuation(page) {
            out.line(hint);
        }
    }
}
