//! Compares the keys of an import with those of the cluster.
//!
//! The input is sorted, so one read of a range settles many of its keys. The keys are read one by one where that fails:
//! if the range has far more keys than the input, or if the client may not read the keys in between.

use futures_util::{StreamExt as _, stream};
use rivven_cluster::{Consistency, Kv, KvEntry, keys::KeyRange};
use rivven_types::codes;

use crate::cli::failure::Failure;

/// Maximum number of keys of the input in one range.
const RANGE_KEYS: usize = 1_000;

/// Number of the cluster's keys for each one of the input, up to which reading a range pays.
const MAX_READ_FOR_EACH: usize = 4;

/// Maximum number of reads of single keys in flight.
const AT_ONCE: usize = 32;

/// Imported key that the cluster either lacks, or has with a different value.
pub(super) struct Change<'a> {
    pub(super) key: &'a str,
    pub(super) value: &'a [u8],
    /// Revision of the key's current value in the cluster, or `None` for a new key.
    pub(super) replaces: Option<u64>,
}

/// Key of the input with its value.
type Input<'a> = (&'a str, &'a [u8]);

/// Returns the changes that `input` needs, in order. The input is sorted by key.
pub(super) async fn compare<'a>(
    kv: &Kv,
    mut input: impl Iterator<Item = Input<'a>>,
) -> Result<Vec<Change<'a>>, Failure> {
    let mut changes = Vec::new();
    loop {
        let part = Vec::from_iter(input.by_ref().take(RANGE_KEYS));
        if part.is_empty() {
            return Ok(changes);
        }
        let rest = compare_ranges(kv, &part, &mut changes).await?;
        let reads = stream::iter(rest).map(|input| async move { (*input, get(kv, input.0).await) });
        let mut reads = reads.buffered(AT_ONCE);
        while let Some((input, stored)) = reads.next().await {
            changes.extend(change(input, stored?.as_ref()));
        }
    }
}

/// Compares the first keys of `rest` by reads of ranges, as long as those pay. Returns the other keys.
async fn compare_ranges<'a, 'b>(
    kv: &Kv,
    mut rest: &'b [Input<'a>],
    changes: &mut Vec<Change<'a>>,
) -> Result<&'b [Input<'a>], Failure> {
    while let [(first, _), .., (last, _)] = rest {
        let range = KeyRange::from_to(*first, format!("{last}\0"));
        let limit = rest.len() * MAX_READ_FOR_EACH;
        let page = match kv.page(&range, None, limit, Consistency::Linearizable).await {
            Err(error) if error.code() == codes::KEY_NOT_GRANTED => break,
            page => page?,
        };
        let covered = match (page.more, page.entries.last()) {
            (false, _) => rest.len(),
            (true, Some((end, _))) => rest.partition_point(|(key, _)| *key <= end.as_str()),
            (true, None) => 0,
        };
        let (settled, others) = rest.split_at(covered);
        for input in settled {
            let found = page
                .entries
                .binary_search_by(|(key, _)| key.as_str().cmp(input.0));
            let stored = found.ok().and_then(|index| page.entries.get(index));
            changes.extend(change(*input, stored.map(|(_, entry)| entry)));
        }
        rest = others;
        if covered * MAX_READ_FOR_EACH <= page.entries.len() {
            break;
        }
    }
    Ok(rest)
}

fn change<'a>((key, value): Input<'a>, stored: Option<&KvEntry>) -> Option<Change<'a>> {
    let replaces = stored.map(|entry| entry.mod_revision);
    let differs = stored.is_none_or(|entry| entry.value != value);
    differs.then_some(Change { key, value, replaces })
}

async fn get(kv: &Kv, key: &str) -> Result<Option<KvEntry>, Failure> {
    Ok(kv.get(key, Consistency::Linearizable).await?)
}

/// First key that is no longer at the revision with which it was compared. `None` if a read fails, or if the key was
/// created and deleted again.
pub(super) async fn first_changed<'a>(kv: &Kv, changes: &[&Change<'a>]) -> Option<&'a str> {
    for change in changes {
        let stored = get(kv, change.key).await.ok()?;
        if stored.map(|entry| entry.mod_revision) != change.replaces {
            return Some(change.key);
        }
    }
    None
}
