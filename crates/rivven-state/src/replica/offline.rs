//! [`check_files`]: verifies the files of the states of a stopped node.

use std::{io, path::Path};

use rivven_cluster::{
    disk::{self, File},
    raft::{NodeDir, recovery::check_dir},
};

use super::files;
use crate::{
    group::FOUNDING_FILE,
    local::STATES_DIR,
    machine::{IMAGE_FILE, image::ImageReader},
};

/// Result of [`check_files`] for one state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FileCheck {
    /// Name of the state.
    pub name: String,
    /// Number of entries in the state's log; `None` if the state has no usable log.
    pub log_entries: Option<u64>,
    /// Index of the last command in the state's image file. `None` for a state on disk, because only your program can
    /// read the files of such a state.
    pub image_index: Option<u64>,
    /// Files that are damaged or missing, each with its cause.
    pub faults: Vec<String>,
}

/// Verifies the files of all states in the data directory of a stopped node. It checks the log of every state. For a
/// state in memory, it also checks the image, which is the file with the state's content.
///
/// The check does not need the types of your program, and changes nothing. Blocks.
///
/// # Errors
/// The directory of the states cannot be listed.
pub fn check_files(data_dir: impl AsRef<Path>) -> io::Result<Vec<FileCheck>> {
    let states = data_dir.as_ref().join(STATES_DIR);
    if !disk::exists(&states)? {
        return Ok(Vec::new());
    }
    let mut names = disk::names(&states)?;
    names.retain(|name| disk::is_dir(&states.join(name)));
    names.sort();
    Ok(names.into_iter().map(|name| check_state(&states, name)).collect())
}

fn check_state(states: &Path, name: String) -> FileCheck {
    let dir = states.join(&name);
    let mut check = FileCheck {
        name,
        ..FileCheck::default()
    };
    // Between a restore from a backup and the next start of the node, the state has no log and no data directory. Its
    // data is in the file `restored`. If that file exists, check only that file.
    let restored = dir.join("restored");
    let (log, image) = match disk::exists(&restored).unwrap_or(false) {
        true => (Ok(None), check_image(&restored).map(Some)),
        false => (check_log(&dir).map(Some), check_data(&dir)),
    };
    match log {
        Ok(entries) => check.log_entries = entries,
        Err(fault) => check.faults.push(fault),
    }
    match image {
        Ok(index) => check.image_index = index,
        Err(fault) => check.faults.push(fault),
    }
    check
}

/// Checks the files of the state's newest Raft log. Returns the number of entries in that log.
fn check_log(dir: &Path) -> Result<u64, String> {
    let names = disk::names(dir).map_err(|error| format!("{}: {error}", dir.display()))?;
    let generation = |name: &String| {
        let (_id, generation) = name.strip_prefix("log-")?.split_once('-')?;
        generation.parse::<u64>().ok()
    };
    let is_complete = |name: &&String| disk::exists(&dir.join(name).join(FOUNDING_FILE)).unwrap_or(false);
    let logs = names.iter().filter(is_complete);
    let newest = logs.filter_map(|name| Some((generation(name)?, name))).max();
    let (_, name) = newest.ok_or_else(|| format!("{} has no log", dir.display()))?;
    let log = NodeDir::open_existing(dir.join(name)).map_err(|error| error.to_string())?;
    let checked = check_dir(&log).map_err(|error| error.to_string())?;
    Ok(checked.log.entries)
}

/// Checks the current data directory of a state in memory. The files of a state on disk are not checked.
fn check_data(dir: &Path) -> Result<Option<u64>, String> {
    let data = files::current(dir).map_err(|failure| failure.to_string())?;
    let data = data.ok_or_else(|| format!("{} has no data", dir.display()))?;
    let names = disk::names(&data).map_err(|error| format!("{}: {error}", data.display()))?;
    if names.is_empty() {
        return Err(format!("{} is empty", data.display()));
    }
    // After a crash, the next image may still lie beside the current image, with the suffix `.new`.
    let is_image = |name: &String| name.strip_suffix(".new").unwrap_or(name) == IMAGE_FILE;
    let is_in_memory = names.iter().all(is_image);
    is_in_memory
        .then(|| check_image(&data.join(IMAGE_FILE)))
        .transpose()
}

/// Reads the whole image file at `path` to verify it. Returns the index of the last command that the image includes.
fn check_image(path: &Path) -> Result<u64, String> {
    let read = || {
        let file = File::open(path)?;
        let mut input = &file;
        let mut image = ImageReader::new(&mut input)?;
        io::copy(&mut image, &mut io::sink())?;
        Ok(image.mark.index)
    };
    read().map_err(|error: io::Error| format!("{}: {error}", path.display()))
}
