//! [`SimulatedFiles`]: a disk in memory whose syncs fail as they do on Linux.

mod guard;
mod state;
pub(crate) mod volume;

use std::{
    fs::TryLockError,
    io::{self, ErrorKind, SeekFrom},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

pub(crate) use self::state::Access;
pub use self::state::DiskCounts;
use rivven_types::internal::lock;

use self::{
    guard::Guard,
    state::{PAGE, State, Volume},
};

/// First byte of the path of a simulated disk. Real paths cannot contain it, so code that bypasses this crate fails
/// at its first call.
const MARK: u8 = 0;

/// Mounted simulated disks.
static MOUNTED: Mutex<Vec<(PathBuf, Weak<Mutex<State>>)>> = Mutex::new(Vec::new());

/// Whether a disk was ever [mounted at a real path](SimulatedFiles::mount_at).
static COVERS_REAL_PATHS: AtomicBool = AtomicBool::new(false);

/// In-memory disk with files and directories, for crash tests.
///
/// Behaves like Linux. Writes go to a cache, and reach the disk with a sync. A failed sync writes a random part to the
/// disk and marks everything as clean: reads return the new content, and later syncs have nothing to write. Killing the
/// process loses nothing; a power cut loses the cache. All random decisions derive from the seed. Clones share one
/// disk, which is unmounted when the last clone is dropped.
///
/// ```
/// use rivven_disk::{SimulatedFiles, replace};
///
/// let disk = SimulatedFiles::mount(42);
/// let path = disk.path().join("vote");
/// replace(&path, b"1", 0o600)?;
/// disk.fail_syncs(1);
/// assert!(replace(&path, b"2", 0o600).is_err());
/// disk.fail_syncs(0);
/// replace(&path, b"3", 0o600)?;
/// disk.cut_power();
/// assert_eq!(rivven_disk::read(&path, 10)?, b"3");
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct SimulatedFiles {
    path: PathBuf,
    state: Arc<Mutex<State>>,
}

impl SimulatedFiles {
    /// Creates an empty disk and mounts it at a unique path.
    #[must_use]
    pub fn mount(seed: u64) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        Self::add(format!("{}disk{number}", char::from(MARK)).into(), seed)
    }

    /// Creates an empty disk that covers the real directory `path` for the functions of this crate. `std::fs` still
    /// sees the real directory.
    #[must_use]
    pub fn mount_at(path: PathBuf, seed: u64) -> Self {
        COVERS_REAL_PATHS.store(true, Ordering::Relaxed);
        Self::add(path, seed)
    }

    fn add(path: PathBuf, seed: u64) -> Self {
        let state = Arc::new(Mutex::new(State::new(&path, seed)));
        let mut mounted = lock(&MOUNTED);
        mounted.retain(|(_, disk)| disk.strong_count() > 0);
        mounted.push((path.clone(), Arc::downgrade(&state)));
        Self { path, state }
    }

    /// Root directory of the disk.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Makes each sync fail with a probability of 1 in `one_in`; 0 lets all syncs succeed.
    pub fn fail_syncs(&self, one_in: u64) {
        self.state().fail_one_in = one_in;
    }

    /// Makes every write that needs space fail as on a full disk, until called with `false`.
    pub fn fill(&self, full: bool) {
        self.state().full = full;
    }

    /// Makes every sync of a file fail with this error, until called with `None`.
    pub fn fail_all_syncs(&self, error: Option<ErrorKind>) {
        self.state().sync_error = error;
    }

    /// Makes the 4 KiB page at `offset` of a file [unreadable](crate::is_unreadable). A write to a part of it fails too,
    /// because it needs the rest; a write of the whole page repairs it.
    ///
    /// # Errors
    /// The file does not exist.
    pub fn make_unreadable(&self, path: &Path, offset: u64) -> io::Result<()> {
        let mut state = self.state();
        let (file, _) = state.open(path, Access::Read)?;
        state.unreadable.insert((file, to_usize(offset)? / PAGE));
        Ok(())
    }

    /// Makes the disk ignore most syncs but report success, so that a power cut restores an older state. No program can
    /// survive that: for tests that must detect the damage.
    pub fn lie(&self) {
        self.state().lies = true;
    }

    /// Makes every write fail as on a full disk, also a write to existing bytes, after this many more writes, until
    /// [`Self::make_room`]. `None` removes the limit.
    pub fn refuse_writes_after(&self, writes: Option<u64>) {
        self.state().writes_left = writes;
    }

    /// Lets writes and syncs succeed again that failed because the disk was full.
    pub fn make_room(&self) {
        let mut state = self.state();
        (state.full, state.writes_left) = (false, None);
        state.sync_error.take_if(|kind| *kind == ErrorKind::StorageFull);
    }

    /// Returns whether the disk has space for another write.
    #[must_use]
    pub fn has_room(&self) -> bool {
        let state = self.state();
        !state.full && state.writes_left != Some(0) && state.sync_error != Some(ErrorKind::StorageFull)
    }

    /// Cuts the power at the `steps`-th write or sync of a file from now, counted from 1.
    pub fn cut_power_after(&self, steps: u64) {
        self.state().steps_left = Some(steps.max(1));
    }

    /// Removes all files and directories, as if the disk had been replaced. Open files return errors.
    pub fn clear(&self) {
        self.state().clear();
    }

    /// Closes all files and releases their locks, as at the end of a process. The cache stays.
    pub fn close_files(&self) {
        self.state().close_files();
    }

    /// Simulates a killed process: closes its files and releases its locks. The cache stays, but in every second case
    /// it loses a random part of its clean sectors.
    pub fn kill(&self) {
        self.state().kill();
    }

    /// Simulates a power cut: ends the process, and loses all unsynced content but a random part.
    pub fn cut_power(&self) {
        self.state().cut_power();
    }

    /// Number of syncs that have failed.
    #[must_use]
    pub fn failed_syncs(&self) -> u64 {
        self.counts().failed_syncs
    }

    /// Numbers of events so far.
    #[must_use]
    pub fn counts(&self) -> DiskCounts {
        self.state().counts
    }

    /// Calls `guard` before every change and every sync, with the path as the caller has spelled it. An error of the
    /// guard becomes the error of that call, which then has no effect.
    pub fn guard_writes(&self, guard: impl Fn(&Path) -> io::Result<()> + Send + Sync + 'static) {
        self.state().guard = Some(Guard(Arc::new(guard)));
    }

    fn check_guard(&self, path: &Path) -> io::Result<()> {
        let guard = self.state().guard.clone();
        guard.map_or(Ok(()), |Guard(check)| check(path))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn volume(&self) -> Option<Arc<Mutex<Volume>>> {
        self.state().volume.clone()
    }

    fn check_descriptor(&self) -> io::Result<()> {
        self.volume()
            .map_or(Ok(()), |volume| lock(&volume).check_descriptor())
    }

    /// Size of the disk's volume, if that has one.
    pub(crate) fn volume_size(&self) -> Option<u64> {
        lock(&*self.volume()?).size
    }

    /// Free bytes of the disk's volume, if that has a size.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        lock(&*self.volume()?).free_bytes()
    }

    pub(crate) fn open(self, path: &Path, access: Access) -> io::Result<OpenFile> {
        self.check_descriptor()?;
        if matches!(access, Access::Update | Access::New) {
            self.check_guard(path)?;
        }
        let (file, process) = self.state().open(path, access)?;
        Ok(OpenFile {
            disk: self,
            path: path.to_path_buf(),
            file,
            process,
            at: AtomicU64::new(0),
        })
    }

    pub(crate) fn make_dir(&self, path: &Path) -> io::Result<()> {
        self.check_guard(path)?;
        self.state().make_dir(path)
    }

    pub(crate) fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.state().remove_dir(path)
    }

    pub(crate) fn exists(&self, path: &Path) -> bool {
        self.state().exists(path)
    }

    pub(crate) fn names(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.state().names(dir)
    }

    pub(crate) fn remove(&self, path: &Path) -> io::Result<()> {
        self.check_guard(path)?;
        self.state().remove(path)
    }

    pub(crate) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.check_guard(to)?;
        self.state().rename(from, to)
    }

    pub(crate) fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.check_descriptor()?;
        self.check_guard(dir)?;
        self.state().sync_dir(dir)
    }
}

/// Whether `path` is on a simulated disk, mounted or not.
#[must_use]
pub fn is_simulated(path: &Path) -> bool {
    let is_covered = || lock(&MOUNTED).iter().any(|(root, _)| path.starts_with(root));
    path.as_os_str().as_encoded_bytes().first() == Some(&MARK)
        || COVERS_REAL_PATHS.load(Ordering::Relaxed) && is_covered()
}

/// Simulated disk that contains `path`; `None` for real paths.
pub(crate) fn disk_of(path: &Path) -> Option<io::Result<SimulatedFiles>> {
    if !is_simulated(path) {
        return None;
    }
    let mounted = lock(&MOUNTED);
    let found = mounted.iter().find_map(|(root, disk)| {
        let state = path.starts_with(root).then(|| disk.upgrade()).flatten()?;
        let path = root.clone();
        Some(SimulatedFiles { path, state })
    });
    Some(found.ok_or_else(|| ErrorKind::NotFound.into()))
}

/// Open file on a simulated disk.
#[derive(Debug)]
pub(crate) struct OpenFile {
    disk: SimulatedFiles,
    /// Path by which the file was opened.
    path: PathBuf,
    file: u64,
    /// Number of the process that opened the file.
    process: u64,
    at: AtomicU64,
}

impl OpenFile {
    /// State of the disk; an error if the process that opened the file has ended.
    fn state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.disk.state();
        if state.process == self.process {
            return Ok(state);
        }
        Err(io::Error::other("the process that opened this file has ended"))
    }

    /// As [`Self::state`], for a write or sync; an error if the power fails at this step.
    fn step(&self) -> io::Result<MutexGuard<'_, State>> {
        self.disk.check_guard(&self.path)?;
        let mut state = self.state()?;
        if state.power_fails() {
            state.cut_power();
            return Err(io::Error::other("the power fails"));
        }
        Ok(state)
    }

    /// Checks that the volume has room for the file to reach `len` bytes.
    fn check_growth(&self, len: u64) -> io::Result<()> {
        match self.disk.volume() {
            Some(volume) if len > self.len()? => lock(&volume).check_growth(len - self.len()?),
            Some(_) | None => Ok(()),
        }
    }

    pub(crate) fn is_at(&self, path: &Path) -> io::Result<bool> {
        Ok(self.state()?.open(path, Access::Read)?.0 == self.file)
    }

    pub(crate) fn len(&self) -> io::Result<u64> {
        Ok(self.state()?.pages(self.file).cached().len() as u64)
    }

    pub(crate) fn set_len(&self, len: u64) -> io::Result<()> {
        self.check_growth(len)?;
        let len = to_usize(len)?;
        let mut state = self.step()?;
        if len > state.pages(self.file).cached().len() {
            state.check_space()?;
        }
        state.pages(self.file).set_len(len);
        Ok(())
    }

    pub(crate) fn read_at(&self, out: &mut [u8], offset: u64) -> io::Result<usize> {
        let start = to_usize(offset)?;
        let mut state = self.state()?;
        let there = state.pages(self.file).cached().get(start..).unwrap_or_default();
        let len = there.len().min(out.len());
        if let (Some(out), Some(there)) = (out.get_mut(..len), there.get(..len)) {
            out.copy_from_slice(there);
        }
        state.check_readable(self.file, start..start.saturating_add(len))?;
        Ok(len)
    }

    pub(crate) fn read(&self, out: &mut [u8]) -> io::Result<usize> {
        let at = self.at.load(Ordering::Relaxed);
        let read = self.read_at(out, at)?;
        self.at.store(at.saturating_add(read as u64), Ordering::Relaxed);
        Ok(read)
    }

    pub(crate) fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        // As on a real disk, a write of no bytes does not extend the file, whatever its offset.
        let offset = if bytes.is_empty() { 0 } else { offset };
        let start = to_usize(offset)?;
        self.check_growth(offset.saturating_add(bytes.len() as u64))?;
        let mut state = self.step()?;
        state.count_write()?;
        // Overwriting existing bytes needs no space.
        if start.saturating_add(bytes.len()) > state.pages(self.file).cached().len() {
            state.check_space()?;
        }
        state.overwrite_unreadable(self.file, start..start.saturating_add(bytes.len()))?;
        state.pages(self.file).write(start, bytes);
        Ok(())
    }

    pub(crate) fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        let at = self.at.load(Ordering::Relaxed);
        self.write_at(bytes, at)?;
        let behind = at.saturating_add(bytes.len() as u64);
        self.at.store(behind, Ordering::Relaxed);
        Ok(bytes.len())
    }

    pub(crate) fn seek(&self, to: SeekFrom) -> io::Result<u64> {
        let at = match to {
            SeekFrom::Start(at) => Some(at),
            SeekFrom::End(by) => self.len()?.checked_add_signed(by),
            SeekFrom::Current(by) => self.at.load(Ordering::Relaxed).checked_add_signed(by),
        };
        let at = at.ok_or(ErrorKind::InvalidInput)?;
        self.at.store(at, Ordering::Relaxed);
        Ok(at)
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.step()?.sync_file(self.file)
    }

    pub(crate) fn try_lock(&self) -> Result<(), TryLockError> {
        let mut state = self.state().map_err(TryLockError::Error)?;
        if state.locks.insert(self.file) {
            return Ok(());
        }
        Err(TryLockError::WouldBlock)
    }

    pub(crate) fn unlock(&self) {
        if let Ok(mut state) = self.state() {
            state.locks.remove(&self.file);
        }
    }
}

fn to_usize(offset: u64) -> io::Result<usize> {
    usize::try_from(offset).map_err(|_| ErrorKind::FileTooLarge.into())
}
