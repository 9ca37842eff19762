//! [`SimulatedVolume`]: limits that several simulated disks share.

use std::{
    path::Path,
    sync::{Arc, Mutex},
};

use rivven_types::internal::lock;

use super::{disk_of, state::Volume};

/// Space and file descriptors that [simulated disks](crate::SimulatedFiles) share, like the directories of one process
/// on one file system. Space and descriptors are unlimited at first. Clones refer to the same volume.
///
/// ```
/// use rivven_disk::{SimulatedFiles, SimulatedVolume, is_full, replace, space};
///
/// let log = SimulatedFiles::mount(1);
/// let records = SimulatedFiles::mount(2);
/// let volume = SimulatedVolume::of(&[log.path(), records.path()]);
/// volume.set_size(100);
/// replace(&records.path().join("a"), &[0; 60], 0o600)?;
/// assert_eq!(space(log.path())?.free, 40);
/// volume.fill(10);
/// assert!(is_full(&replace(&log.path().join("b"), &[0; 20], 0o600).unwrap_err()));
/// volume.make_room();
/// replace(&log.path().join("b"), &[0; 20], 0o600)?;
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct SimulatedVolume(Arc<Mutex<Volume>>);

impl SimulatedVolume {
    /// Puts the simulated disks that contain these paths on a new volume. Other paths are ignored.
    #[must_use]
    pub fn of(paths: &[&Path]) -> Self {
        let volume = Self(Arc::default());
        for disk in paths.iter().filter_map(|path| disk_of(path)?.ok()) {
            lock(&volume.0).disks.push(Arc::downgrade(&disk.state));
            disk.state().volume = Some(Arc::clone(&volume.0));
        }
        volume
    }

    /// Sets the size of the volume, which limits the total length of all files. [`space`](crate::space()) then reports
    /// this size.
    pub fn set_size(&self, bytes: u64) {
        lock(&self.0).size = Some(bytes);
    }

    /// Occupies free space until only `left` bytes remain, as another program would. Has no effect on a volume without
    /// a size.
    pub fn fill(&self, left: u64) {
        let mut volume = lock(&self.0);
        let free = volume.free_bytes().unwrap_or(0);
        volume.taken += free.saturating_sub(left);
    }

    /// Frees all space that [`Self::fill`] has occupied.
    pub fn make_room(&self) {
        lock(&self.0).taken = 0;
    }

    /// Makes every attempt to open a file or to sync a directory fail with `EMFILE`, until called with `false`. Open
    /// files stay usable.
    pub fn exhaust_descriptors(&self, is_exhausted: bool) {
        lock(&self.0).lacks_descriptors = is_exhausted;
    }
}
