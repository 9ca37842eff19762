//! Directories with the data of a replica. The complete one with the highest number is in use; lower ones are set aside.
//! All functions block.

use std::{
    io,
    path::{Path, PathBuf},
};

use rivven_cluster::{NodeId, disk};

use crate::{local::remove_tree, machine::Failure};

/// Data directories of a replica.
struct Listing {
    /// Complete directories, oldest first.
    complete: Vec<PathBuf>,
    /// Number for a new directory.
    next_number: u64,
}

/// Lists the data directories in `dir`. One is incomplete while a file `data-N.partial` stands beside it.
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

/// Directory that is in use.
pub(super) fn current(dir: &Path) -> Result<Option<PathBuf>, Failure> {
    let mut listing = list(dir).map_err(|error| Failure::of_file(dir, error))?;
    Ok(listing.complete.pop())
}

/// Oldest directory that is no longer in use.
pub(super) fn set_aside(dir: &Path) -> Option<PathBuf> {
    let mut complete = list(dir).ok()?.complete;
    complete.pop();
    complete.into_iter().next()
}

/// Has `fill` write a new directory, which is in use once that has succeeded.
pub(super) fn create<T>(dir: &Path, fill: impl FnOnce(&Path) -> Result<T, Failure>) -> Result<T, Failure> {
    let begin = || {
        disk::create_dir(dir)?;
        remove_partial(dir)?;
        let new = dir.join(format!("data-{}", list(dir)?.next_number));
        // The marker is durable before the directory exists, so a crash never leaves one that passes for complete.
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

/// Records that the directory `data` is a copy of the data of `node`; with `None`, that it counts by itself.
pub(super) fn set_source(data: &Path, node: Option<NodeId>) -> io::Result<()> {
    let path = data.with_extension("source");
    match node {
        Some(node) => disk::replace(&path, node.to_string().as_bytes(), 0o600),
        None => disk::remove(&path),
    }
}

/// Node that [`set_source`] has recorded.
pub(super) fn source(data: &Path) -> Option<NodeId> {
    let bytes = disk::read(&data.with_extension("source"), 20).ok()?;
    str::from_utf8(&bytes).ok()?.parse().ok()
}

/// Removes data that a refill has made useless.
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
