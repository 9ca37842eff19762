//! [`Pages`]: content of one file in the page cache and on the disk.

use std::collections::BTreeSet;

/// Sector size in bytes: a power cut keeps or loses a sector as a whole.
const SECTOR: usize = 512;

/// Content of one file, cached and synced as Linux does it: reads return the cached content, even if the disk has other
/// bytes.
///
/// The caller's `coin` supplies random decisions.
///
/// ```
/// use rivven_disk::Pages;
///
/// let mut file = Pages::default();
/// file.write(0, b"old");
/// file.sync();
/// file.write(0, b"new");
/// file.fail_sync(&mut || false);
/// // All pages count as clean: reads return the new content, but another sync writes nothing.
/// assert_eq!(file.cached(), b"new");
/// file.sync();
/// file.cut_power(&mut || false);
/// assert_eq!(file.cached(), b"old");
/// ```
#[derive(Clone, Debug, Default)]
pub struct Pages {
    /// Content in the page cache, which reads return.
    cached: Vec<u8>,
    /// Content on the disk, which survives a power cut.
    on_disk: Vec<u8>,
    /// Sectors written since the last sync, whether it succeeded or not.
    dirty: BTreeSet<usize>,
}

impl Pages {
    /// Creates a file whose content is completely on the disk.
    #[must_use]
    pub fn synced(bytes: Vec<u8>) -> Self {
        Self {
            on_disk: bytes.clone(),
            cached: bytes,
            dirty: BTreeSet::new(),
        }
    }

    /// Content in the page cache, which reads return.
    #[must_use]
    pub fn cached(&self) -> &[u8] {
        &self.cached
    }

    /// Content that survives a power cut: everything synced.
    #[must_use]
    pub fn on_disk(&self) -> &[u8] {
        &self.on_disk
    }

    /// Returns whether anything was written since the last sync.
    #[must_use]
    pub(crate) fn is_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Writes `data` at `start`; the file grows as needed.
    pub fn write(&mut self, start: usize, data: &[u8]) {
        let end = start.saturating_add(data.len());
        if end > self.cached.len() {
            self.set_len(end);
        }
        if let Some(target) = self.cached.get_mut(start..end) {
            target.copy_from_slice(data);
        }
        self.dirty.extend(start / SECTOR..end.div_ceil(SECTOR));
    }

    /// Truncates the file, or extends it with zeroes.
    pub fn set_len(&mut self, len: usize) {
        // Bytes that were cut off and are added again are zeroes, even if they had been synced.
        let kept = self.cached.len().min(len);
        self.cached.resize(len, 0);
        self.dirty.extend(kept / SECTOR..len.div_ceil(SECTOR));
    }

    /// Writes all dirty sectors to the disk.
    pub fn sync(&mut self) {
        self.on_disk.resize(self.cached.len(), 0);
        for sector in std::mem::take(&mut self.dirty) {
            copy_sector(&self.cached, &mut self.on_disk, sector);
        }
    }

    /// Simulates a failed sync: a random part of the dirty sectors reaches the disk, and all count as clean.
    pub fn fail_sync(&mut self, coin: &mut dyn FnMut() -> bool) {
        self.on_disk = self.after_power_cut(coin);
        self.dirty.clear();
    }

    /// Drops random clean sectors from the cache, as under memory pressure; their content is read from the disk again.
    pub(crate) fn shrink_cache(&mut self, coin: &mut dyn FnMut() -> bool) {
        for sector in 0..self.cached.len().div_ceil(SECTOR) {
            if !self.dirty.contains(&sector) && coin() {
                copy_sector(&self.on_disk, &mut self.cached, sector);
            }
        }
    }

    /// Content after a power cut at this moment: the synced content, and a random part of the dirty sectors.
    pub fn after_power_cut(&self, coin: &mut dyn FnMut() -> bool) -> Vec<u8> {
        let mut left = self.on_disk.clone();
        if coin() {
            left.resize(self.cached.len(), 0);
        }
        for sector in &self.dirty {
            if coin() {
                copy_sector(&self.cached, &mut left, *sector);
            }
        }
        left
    }

    /// Simulates a power cut: only the content on the disk remains.
    pub fn cut_power(&mut self, coin: &mut dyn FnMut() -> bool) {
        *self = Self::synced(self.after_power_cut(coin));
    }
}

/// Copies a sector, as far as both buffers have it.
fn copy_sector(from: &[u8], to: &mut [u8], sector: usize) {
    let start = sector.saturating_mul(SECTOR);
    let end = start.saturating_add(SECTOR).min(from.len()).min(to.len());
    if let (Some(from), Some(to)) = (from.get(start..end), to.get_mut(start..end)) {
        to.copy_from_slice(from);
    }
}
