//! State of a simulated disk: files, directories, locks and the cache.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, ErrorKind},
    ops::Range,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, Weak},
};

use rivven_types::internal::{SplitMix64, lock};

use super::guard::Guard;
use crate::{Pages, descriptors::PROCESS_LIMIT, unreadable::UNREADABLE};

/// Size in bytes of the unit that becomes unreadable.
pub(super) const PAGE: usize = 4096;

/// Mode in which a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Read only; the file must exist.
    Read,
    /// Read and write; the file must exist.
    Change,
    /// Read and write; a missing file is created.
    Update,
    /// Read and write; the file must not exist.
    New,
}

#[derive(Debug)]
pub(super) struct State {
    files: BTreeMap<u64, Pages>,
    dirs: BTreeMap<PathBuf, Dir>,
    /// Locked files.
    pub(super) locks: BTreeSet<u64>,
    /// Unreadable pages, by file and number.
    pub(super) unreadable: BTreeSet<(u64, usize)>,
    next_file: u64,
    /// Number of the running process; files that earlier processes opened are closed.
    pub(super) process: u64,
    pub(super) fail_one_in: u64,
    /// Error of every sync, if all syncs fail.
    pub(super) sync_error: Option<ErrorKind>,
    /// True if most syncs do nothing.
    pub(super) lies: bool,
    pub(super) full: bool,
    /// Remaining writes until every write fails as on a full disk.
    pub(super) writes_left: Option<u64>,
    /// Remaining writes and syncs until the power fails.
    pub(super) steps_left: Option<u64>,
    pub(super) guard: Option<Guard>,
    pub(super) volume: Option<Arc<Mutex<Volume>>>,
    pub(super) counts: DiskCounts,
    random: SplitMix64,
}

/// Limits that several disks share. Its lock is taken before the lock of any disk.
#[derive(Debug, Default)]
pub(super) struct Volume {
    pub(super) disks: Vec<Weak<Mutex<State>>>,
    pub(super) size: Option<u64>,
    /// Bytes that other programs have taken.
    pub(super) taken: u64,
    pub(super) lacks_descriptors: bool,
}

impl Volume {
    /// `None` if the volume has no size.
    pub(super) fn free_bytes(&self) -> Option<u64> {
        let size = self.size?;
        let disks = self.disks.iter().filter_map(Weak::upgrade);
        let used: u64 = disks.map(|disk| lock(&disk).used_bytes()).sum();
        Some(size.saturating_sub(used).saturating_sub(self.taken))
    }

    pub(super) fn check_growth(&self, bytes: u64) -> io::Result<()> {
        match self.free_bytes() {
            Some(free) if free < bytes => Err(ErrorKind::StorageFull.into()),
            Some(_) | None => Ok(()),
        }
    }

    pub(super) fn check_descriptor(&self) -> io::Result<()> {
        match self.lacks_descriptors {
            true => Err(io::Error::from_raw_os_error(PROCESS_LIMIT)),
            false => Ok(()),
        }
    }
}

/// Numbers of events on a [`SimulatedFiles`](crate::SimulatedFiles). A test that relies on faults should check that
/// they occurred.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskCounts {
    /// Successful syncs of files.
    pub syncs: u64,
    /// Failed syncs of files and directories.
    pub failed_syncs: u64,
    /// Writes rejected because the disk was full.
    pub refused: u64,
    /// Power cuts.
    pub cuts: u64,
    /// Power cuts with unsynced writes.
    pub torn: u64,
}

/// A disk that [lies](crate::SimulatedFiles::lie) executes only one of this many syncs.
const TRUE_SYNC_IN: u64 = 8;

/// File ids by name; `None` for a directory.
type Names = BTreeMap<String, Option<u64>>;

/// Directory. Syncs and changes apply to the complete list of names.
#[derive(Debug, Default)]
struct Dir {
    cached: Names,
    on_disk: Names,
    /// List of names after each change since the last sync.
    dirty: Vec<Names>,
}

impl Dir {
    fn change(&mut self, change: impl FnOnce(&mut Names)) {
        change(&mut self.cached);
        self.dirty.push(self.cached.clone());
    }

    fn sync(&mut self) {
        if let Some(newest) = self.dirty.pop() {
            self.on_disk = newest;
            self.dirty.clear();
        }
    }

    /// Writes a random number of the changes to the disk, oldest first.
    fn sync_some(&mut self, chance: u64) {
        let count = self.dirty.len() as u64;
        let reached = usize::try_from(chance % (count + 1)).unwrap_or_default();
        if let Some(newest) = reached.checked_sub(1).and_then(|at| self.dirty.get(at)) {
            self.on_disk = newest.clone();
        }
        self.dirty.clear();
    }
}

impl State {
    pub(super) fn new(root: &Path, seed: u64) -> Self {
        Self {
            files: BTreeMap::new(),
            dirs: BTreeMap::from([(root.to_path_buf(), Dir::default())]),
            locks: BTreeSet::new(),
            unreadable: BTreeSet::new(),
            next_file: 0,
            process: 0,
            fail_one_in: 0,
            sync_error: None,
            lies: false,
            full: false,
            writes_left: None,
            steps_left: None,
            guard: None,
            volume: None,
            counts: DiskCounts::default(),
            random: SplitMix64(seed),
        }
    }

    /// Applies `change` to every file, with random decisions.
    fn each_file(&mut self, change: impl Fn(&mut Pages, &mut dyn FnMut() -> bool)) {
        let mut files = std::mem::take(&mut self.files);
        for pages in files.values_mut() {
            change(pages, &mut || self.random.bits().is_multiple_of(2));
        }
        self.files = files;
    }

    /// Total length of the files that have a name.
    pub(super) fn used_bytes(&self) -> u64 {
        let named = self.dirs.values().flat_map(|dir| dir.cached.values().flatten());
        let files = named.filter_map(|file| self.files.get(file));
        files.map(|pages| pages.cached().len() as u64).sum()
    }

    pub(super) fn check_space(&self) -> io::Result<()> {
        if self.full {
            return Err(ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// An error if one of these bytes of a file is in an unreadable page.
    pub(super) fn check_readable(&self, file: u64, bytes: Range<usize>) -> io::Result<()> {
        let pages = (file, bytes.start / PAGE)..(file, bytes.end.div_ceil(PAGE));
        if !bytes.is_empty() && self.unreadable.range(pages).next().is_some() {
            return Err(io::Error::from_raw_os_error(UNREADABLE));
        }
        Ok(())
    }

    /// Repairs the unreadable pages that a write of these bytes covers; an error if it covers one in part.
    pub(super) fn overwrite_unreadable(&mut self, file: u64, bytes: Range<usize>) -> io::Result<()> {
        let whole = (file, bytes.start.div_ceil(PAGE))..(file, bytes.end / PAGE);
        self.unreadable.retain(|page| !whole.contains(page));
        self.check_readable(file, bytes)
    }

    /// Counts a write; an error if the disk accepts no more.
    pub(super) fn count_write(&mut self) -> io::Result<()> {
        match &mut self.writes_left {
            Some(0) => {
                self.counts.refused += 1;
                return Err(ErrorKind::StorageFull.into());
            }
            Some(left) => *left -= 1,
            None => {}
        }
        Ok(())
    }

    /// Counts a write or sync. Returns whether the power fails at this step.
    pub(super) fn power_fails(&mut self) -> bool {
        let left = self.steps_left.map(|left| left.saturating_sub(1));
        self.steps_left = left.filter(|left| *left > 0);
        left == Some(0)
    }

    /// Removes all files and directories, and closes the files.
    pub(super) fn clear(&mut self) {
        self.close_files();
        self.files.clear();
        let root = self.dirs.keys().next().cloned();
        self.dirs = root.into_iter().map(|root| (root, Dir::default())).collect();
    }

    /// Content of a file.
    pub(super) fn pages(&mut self, file: u64) -> &mut Pages {
        self.files.entry(file).or_default()
    }

    pub(super) fn open(&mut self, path: &Path, access: Access) -> io::Result<(u64, u64)> {
        let (dir, name) = self.dir_of(path)?;
        let found = dir.cached.get(&name).copied();
        let file = match (found, access) {
            (Some(_), Access::New) => return Err(ErrorKind::AlreadyExists.into()),
            (Some(None), _) => return Err(ErrorKind::IsADirectory.into()),
            (Some(Some(file)), _) => file,
            (None, Access::Read | Access::Change) => return Err(ErrorKind::NotFound.into()),
            (None, Access::New | Access::Update) => {
                self.check_space()?;
                let file = self.next_file;
                self.next_file += 1;
                let (dir, name) = self.dir_of(path)?;
                dir.change(|names| {
                    names.insert(name, Some(file));
                });
                file
            }
        };
        Ok((file, self.process))
    }

    /// Directory that contains `path`, and the file name in it.
    fn dir_of(&mut self, path: &Path) -> io::Result<(&mut Dir, String)> {
        let name = path.file_name().and_then(|name| name.to_str());
        let name = name.ok_or(ErrorKind::InvalidInput)?.to_owned();
        let dir = path.parent().and_then(|parent| self.dirs.get_mut(parent));
        Ok((dir.ok_or(ErrorKind::NotFound)?, name))
    }

    pub(super) fn make_dir(&mut self, path: &Path) -> io::Result<()> {
        self.check_space()?;
        let (dir, name) = self.dir_of(path)?;
        if dir.cached.contains_key(&name) {
            return Err(ErrorKind::AlreadyExists.into());
        }
        dir.change(|names| {
            names.insert(name, None);
        });
        self.dirs.insert(path.to_path_buf(), Dir::default());
        Ok(())
    }

    pub(super) fn remove_dir(&mut self, path: &Path) -> io::Result<()> {
        if !self.names(path)?.is_empty() {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
        let (dir, name) = self.dir_of(path)?;
        dir.change(|names| {
            names.remove(&name);
        });
        self.dirs.remove(path);
        Ok(())
    }

    pub(super) fn exists(&mut self, path: &Path) -> bool {
        self.dirs.contains_key(path)
            || matches!(self.dir_of(path), Ok((dir, name)) if dir.cached.contains_key(&name))
    }

    pub(super) fn names(&self, dir: &Path) -> io::Result<Vec<String>> {
        let dir = self.dirs.get(dir).ok_or(ErrorKind::NotFound)?;
        Ok(dir.cached.keys().cloned().collect())
    }

    pub(super) fn remove(&mut self, path: &Path) -> io::Result<()> {
        let (dir, name) = self.dir_of(path)?;
        if !matches!(dir.cached.get(&name), Some(Some(_))) {
            return Err(ErrorKind::NotFound.into());
        }
        dir.change(|names| {
            names.remove(&name);
        });
        Ok(())
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        if from.parent() != to.parent() {
            return Err(ErrorKind::Unsupported.into());
        }
        let (_, target) = self.dir_of(to)?;
        let (dir, name) = self.dir_of(from)?;
        let Some(Some(file)) = dir.cached.get(&name).copied() else {
            return Err(ErrorKind::NotFound.into());
        };
        dir.change(|names| {
            names.remove(&name);
            names.insert(target, Some(file));
        });
        Ok(())
    }

    /// Decides at random whether the next sync fails.
    fn fails(&mut self) -> bool {
        let fails = self.fail_one_in > 0 && self.random.bits().is_multiple_of(self.fail_one_in);
        self.counts.failed_syncs += u64::from(fails);
        fails
    }

    pub(super) fn sync_file(&mut self, file: u64) -> io::Result<()> {
        if let Some(kind) = self.sync_error {
            self.counts.failed_syncs += 1;
            self.lose_sync(file);
            return Err(io::Error::new(kind, "bad sectors"));
        }
        if !self.fails() {
            self.counts.syncs += 1;
            if !self.lies || self.counts.syncs.is_multiple_of(TRUE_SYNC_IN) {
                self.pages(file).sync();
            }
            return Ok(());
        }
        self.lose_sync(file);
        Err(io::Error::other("bad sectors"))
    }

    /// Writes a random part of a file's unsynced content to the disk, and forgets that the rest is unsynced.
    fn lose_sync(&mut self, file: u64) {
        let mut pages = std::mem::take(self.pages(file));
        pages.fail_sync(&mut || self.random.bits().is_multiple_of(2));
        *self.pages(file) = pages;
    }

    pub(super) fn sync_dir(&mut self, path: &Path) -> io::Result<()> {
        let fails = self.fails();
        let chance = self.random.bits();
        let dir = self.dirs.get_mut(path).ok_or(ErrorKind::NotFound)?;
        if fails {
            dir.sync_some(chance);
            return Err(io::Error::other("bad sectors"));
        }
        dir.sync();
        Ok(())
    }

    pub(super) fn close_files(&mut self) {
        self.process += 1;
        self.locks.clear();
    }

    pub(super) fn kill(&mut self) {
        self.close_files();
        if self.random.bits().is_multiple_of(2) {
            self.each_file(Pages::shrink_cache);
        }
    }

    pub(super) fn cut_power(&mut self) {
        self.close_files();
        self.steps_left = None;
        self.counts.cuts += 1;
        self.counts.torn += u64::from(self.files.values().any(Pages::is_dirty));
        if self.lies {
            // Only executed syncs survive.
            self.files
                .values_mut()
                .for_each(|pages| pages.cut_power(&mut || false));
        } else {
            self.each_file(Pages::cut_power);
        }
        let mut dirs = std::mem::take(&mut self.dirs);
        for dir in dirs.values_mut() {
            dir.sync_some(self.random.bits());
            dir.cached = dir.on_disk.clone();
        }
        self.dirs = dirs;
        // Remove directories whose name is lost, and their content. Parents sort before their children.
        for path in self.dirs.keys().skip(1).cloned().collect::<Vec<_>>() {
            if !matches!(self.dir_of(&path), Ok((dir, name)) if dir.cached.contains_key(&name)) {
                self.dirs.remove(&path);
            }
        }
        // A directory whose removal is lost returns, and it was empty.
        let listed = self.dirs.iter().flat_map(|(path, dir)| {
            let subdirs = dir.cached.iter().filter(|(_, file)| file.is_none());
            subdirs.map(|(name, _)| path.join(name))
        });
        for path in listed.collect::<Vec<_>>() {
            self.dirs.entry(path).or_default();
        }
        let names = self.dirs.values().flat_map(|dir| dir.cached.values());
        let named: BTreeSet<u64> = names.copied().flatten().collect();
        self.files.retain(|file, _| named.contains(file));
    }
}
