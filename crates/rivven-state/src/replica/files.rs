//! Data directories of a replica, named `data-N`. The replica uses the complete directory with the highest number.
//! Directories with lower numbers are *set aside*: kept for the operator, but unused.
//!
//! All functions block.

use std::{
    io,
    path::{Path, PathBuf},
};

use rivven_cluster::{NodeId, disk};

use crate::{local::remove_tree, machine::Failure};

/// Data directories of a replica.
struct Listing {
    /// Data directories that were written completely, oldest first.
    complete: Vec<PathBuf>,
    /// Number for a new directory.
    next_number: u64,
}

/// Lists the data directories in `dir`. A directory `data-N` is incomplete while a file `data-N.partial` exists.
fn list(dir: &Path) -> io::Result<Listing> {
    let names = if disk::exists(dir)? {
        disk::names(dir)?
    } else {
        Vec::new()
    };
    let mut numbers: Vec<u64> = names
        .iter()
        .filter_map(|name| name.strip_prefix("data-")?.parse().ok())
        .collect();
    numbers.sort_unstable();
    let next_number = numbers.last().map_or(1, |last| last.saturating_add(1));
    numbers.retain(|number| !names.contains(&format!("data-{number}.partial")));
    let complete = numbers.iter().map(|number| dir.join(format!("data-{number}")));
    Ok(Listing {
        complete: complete.collect(),
        next_number,
    })
}

/// Returns the data directory that the replica uses, which is the newest complete one in `dir`.
pub(super) fn current(dir: &Path) -> Result<Option<PathBuf>, Failure> {
    let mut listing = list(dir).map_err(|error| Failure::of_file(dir, error))?;
    Ok(listing.complete.pop())
}

/// Returns the oldest data directory that was replaced by a newer one, but is still on disk.
pub(super) fn set_aside(dir: &Path) -> Option<PathBuf> {
    let mut complete = list(dir).ok()?.complete;
    complete.pop();
    complete.into_iter().next()
}

/// Creates a new data directory, and calls `fill` to write its content. The replica uses the new directory only if
/// `fill` succeeds.
pub(super) fn create<T>(dir: &Path, fill: impl FnOnce(&Path) -> Result<T, Failure>) -> Result<T, Failure> {
    let begin = || {
        disk::create_dir(dir)?;
        remove_partial(dir)?;
        let new = dir.join(format!("data-{}", list(dir)?.next_number));
        // Sync the marker file before creating the directory. Otherwise a crash could leave an incomplete directory
        // that looks complete.
        mark_partial(&new)?;
        disk::create_dir(&new)?;
        Ok(new)
    };
    let new = begin().map_err(|error: io::Error| Failure::of_file(dir, error))?;
    // If the clean-up fails too, the next attempt removes the rest.
    let filled = fill(&new).inspect_err(|_| drop(remove_partial(dir)))?;
    let finish = || {
        disk::sync_dir(&new)?;
        disk::remove(&new.with_extension("partial"))?;
        disk::sync_dir(dir)
    };
    finish().map_err(|error| Failure::of_file(&new, error))?;
    Ok(filled)
}

/// Records that the data directory `data` was copied from `node`, or removes that record if `node` is `None`. When the
/// replicas vote on the correct hash, a recorded copy and its source count as only one vote.
pub(super) fn set_source(data: &Path, node: Option<NodeId>) -> io::Result<()> {
    let path = data.with_extension("source");
    match node {
        Some(node) => disk::replace(&path, node.to_string().as_bytes(), 0o600),
        None => disk::remove(&path),
    }
}

/// Returns the node from which the directory `data` was copied, as recorded by [`set_source`].
pub(super) fn source(data: &Path) -> Option<NodeId> {
    let bytes = disk::read(&data.with_extension("source"), 20).ok()?;
    str::from_utf8(&bytes).ok()?.parse().ok()
}

/// Removes a data directory that is no longer needed, because a copy from another replica has replaced it.
pub(super) fn remove(data: &Path) -> io::Result<()> {
    mark_partial(data)?;
    data.parent().map_or(Ok(()), remove_partial)
}

fn mark_partial(data: &Path) -> io::Result<()> {
    disk::File::update(&data.with_extension("partial"), 0o600)?.sync()?;
    data.parent().map_or(Ok(()), disk::sync_dir)
}

fn remove_partial(dir: &Path) -> io::Result<()> {
    for name in disk::names(dir)? {
        if let Some(data) = name
            .strip_suffix(".partial")
            .filter(|data| data.starts_with("data-"))
        {
            remove_tree(&dir.join(data))?;
            set_source(&dir.join(data), None)?;
            disk::sync_dir(dir)?;
            disk::remove(&dir.join(&name))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_directory_is_used_and_the_one_before_is_kept() {
        let temp = tempfile::tempdir().unwrap();
        let dir = &temp.path().join("bank");
        assert_eq!(current(dir), Ok(None));
        let first = create(dir, |new| Ok(new.to_owned())).unwrap();
        let interrupted = |_: &Path| {
            assert_eq!((current(dir), set_aside(dir)), (Ok(Some(first.clone())), None));
            Err::<(), _>(Failure::new("broken"))
        };
        create(dir, interrupted).unwrap_err();
        let second = create(dir, |new| Ok(new.to_owned())).unwrap();
        assert_eq!(
            (current(dir), set_aside(dir)),
            (Ok(Some(second)), Some(first.clone()))
        );
        remove(&first).unwrap();
        assert_eq!(disk::names(dir).unwrap(), ["data-2"]);
    }
}
