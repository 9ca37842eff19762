//! [`SimulatedDisk`]: in-memory disk with simulated latency, which loses unsynced data on a power cut.

use std::{
    io::{self, ErrorKind},
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use rivven_disk::SimulatedFiles;
use rivven_types::internal::SplitMix64;
use tokio::sync::watch;

/// Simulated disk with the files of one log. Clones share the disk.
///
/// Outlives the node that uses it: [`Self::cut_power`] disconnects the node and loses a random part of the unsynced
/// data; after [`Self::power_up`] the next node finds the rest. All random decisions derive from the seed.
///
/// ```
/// use rivven_raft_store::{DiskPace, SimulatedDisk};
/// use std::time::Duration;
///
/// let disk = SimulatedDisk::new(42);
/// disk.set_pace(DiskPace { sync: Duration::from_millis(2), jitter: Duration::from_millis(3) });
/// disk.cut_power();
/// assert!(disk.is_off());
/// disk.power_up();
/// ```
#[derive(Clone, Debug)]
pub struct SimulatedDisk(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    files: SimulatedFiles,
    state: Mutex<DiskState>,
    off: watch::Sender<bool>,
    hung: watch::Sender<bool>,
}

/// Latency of commits on a [`SimulatedDisk`]. Default: none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskPace {
    /// Fixed time per commit.
    pub sync: Duration,
    /// Additional random time per commit, uniformly distributed between zero and this value.
    pub jitter: Duration,
}

/// Statistics of a [`SimulatedDisk`]. A test that relies on faults should check that they occurred.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskStats {
    /// Successful syncs.
    pub syncs: u64,
    /// Failed syncs. Their data counts as written, but is lost at a power cut.
    pub failed_syncs: u64,
    /// Power cuts.
    pub cuts: u64,
    /// Power cuts during a commit, with some sectors written and not synced.
    pub torn: u64,
    /// Commits that were waiting for their simulated latency when the power was cut.
    pub forgotten: u64,
    /// Writes rejected because the disk was full.
    pub refused: u64,
    /// Number of times a log was opened on the disk.
    pub opened: u64,
}

#[derive(Debug)]
struct DiskState {
    pace: DiskPace,
    random: SplitMix64,
    /// Number of power cuts that this disk has noticed.
    cuts: u64,
    /// Commits waiting for their simulated latency.
    waiting: u64,
    forgotten: u64,
    opened: u64,
}

impl SimulatedDisk {
    /// Creates an empty disk; `seed` determines all random decisions.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let state = DiskState {
            pace: DiskPace::default(),
            random: SplitMix64(seed),
            cuts: 0,
            waiting: 0,
            forgotten: 0,
            opened: 0,
        };
        Self(Arc::new(Inner {
            files: SimulatedFiles::mount(seed),
            state: Mutex::new(state),
            off: watch::Sender::new(false),
            hung: watch::Sender::new(false),
        }))
    }

    /// Directory with the files of the log. [`verify`](crate::verify) and [`inspect`](crate::inspect) can read them,
    /// also while the power is off.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.0.files.path()
    }

    /// Sets the latency of later commits.
    pub fn set_pace(&self, pace: DiskPace) {
        self.state().pace = pace;
    }

    /// Makes every commit wait until [`Self::unhang`], as on a frozen volume. A power cut does not end that.
    pub fn hang(&self) {
        self.0.hung.send_replace(true);
    }

    /// Reverts [`Self::hang`].
    pub fn unhang(&self) {
        self.0.hung.send_replace(false);
    }

    /// Returns whether the disk [hangs](Self::hang).
    #[must_use]
    pub fn is_hung(&self) -> bool {
        *self.0.hung.borrow()
    }

    /// Waits until the disk does not [hang](Self::hang).
    pub async fn responds(&self) {
        if self.is_hung() {
            // Cannot fail: `self` owns the sender.
            let _ = self.0.hung.subscribe().wait_for(|hung| !*hung).await;
        }
    }

    /// Waits for as long as a sync would, without writing.
    pub async fn probe(&self) {
        self.responds().await;
        let sync = self.state().pace.sync;
        if !sync.is_zero() {
            tokio::time::sleep(sync).await;
        }
    }

    /// Makes the disk ignore most syncs but report success, so that a power cut restores an older state of the whole
    /// disk. No log can survive that: for tests that must detect the damage.
    pub fn lie(&self) {
        self.0.files.lie();
    }

    /// Cuts the power: the node that uses the disk gets errors. [`Self::power_up`] restores the synced data and a
    /// random part of the unsynced data.
    pub fn cut_power(&self) {
        if !self.is_off() {
            self.0.files.cut_power();
            self.notice_power_cut();
        }
    }

    /// Cuts the power in the middle of a commit: at the `steps`-th write or sync from now, counted from 1.
    pub fn cut_power_after(&self, steps: u64) {
        self.0.files.cut_power_after(steps);
    }

    /// Makes the disk full after this many more writes, until [`Self::make_room`].
    pub fn fill_after(&self, writes: u64) {
        self.0.files.refuse_writes_after(Some(writes));
    }

    /// Makes the disk full, but reports it only at the next sync, as a thin volume does. Lasts until
    /// [`Self::make_room`].
    pub fn fill_silently(&self) {
        self.0.files.fail_all_syncs(Some(ErrorKind::StorageFull));
    }

    /// Reverts [`Self::fill_after`] and [`Self::fill_silently`].
    pub fn make_room(&self) {
        self.0.files.make_room();
    }

    /// Returns whether the disk has space for another write.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.0.files.has_room()
    }

    /// Makes every later sync fail, as on a disk with bad sectors.
    pub fn fail_syncs(&self) {
        self.0.files.fail_all_syncs(Some(ErrorKind::Other));
    }

    /// Makes the page at `offset` of one of its files unreadable, like a bad sector.
    ///
    /// # Errors
    /// The file does not exist.
    pub fn make_unreadable(&self, path: &Path, offset: u64) -> io::Result<()> {
        self.0.files.make_unreadable(path, offset)
    }

    /// Returns whether the power is off.
    #[must_use]
    pub fn is_off(&self) -> bool {
        self.notice_power_cut();
        *self.0.off.borrow()
    }

    /// Waits until the power is off.
    pub async fn power_lost(&self) {
        let mut off = self.0.off.subscribe();
        // Cannot fail: `self` owns the sender.
        let _ = off.wait_for(|off| *off).await;
    }

    /// Turns the power on again, so that the next node can open the disk.
    pub fn power_up(&self) {
        self.notice_power_cut();
        self.0.off.send_replace(false);
    }

    /// Empties the disk, as if it had been replaced. The node that uses it gets errors.
    pub fn wipe(&self) {
        self.0.files.clear();
    }

    /// Returns whether the disk is empty: nothing was written, or a power cut has lost it.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        rivven_disk::names(self.path()).is_ok_and(|names| names.is_empty())
    }

    /// Statistics of the disk.
    #[must_use]
    pub fn stats(&self) -> DiskStats {
        self.notice_power_cut();
        let counts = self.0.files.counts();
        let state = self.state();
        DiskStats {
            syncs: counts.syncs,
            failed_syncs: counts.failed_syncs,
            cuts: counts.cuts,
            torn: counts.torn,
            forgotten: state.forgotten,
            refused: counts.refused,
            opened: state.opened,
        }
    }

    /// Connects the disk to its next user; earlier users get errors.
    pub(crate) fn attach(&self) -> io::Result<()> {
        if self.is_off() {
            return Err(io::Error::other("the power is off"));
        }
        self.0.files.close_files();
        self.state().opened += 1;
        Ok(())
    }

    /// Random latency of the next commit, as two parts: before the write and after the sync.
    pub(crate) fn draw_waits(&self) -> (Duration, Duration) {
        let mut state = self.state();
        let DiskPace { sync, jitter } = state.pace;
        let whole = sync + state.up_to(jitter);
        let before = state.up_to(whole);
        (before, whole.saturating_sub(before))
    }

    /// Counts a waiting commit until the returned guard is dropped.
    pub(crate) fn commit_waits(&self) -> impl Drop + use<> {
        self.state().waiting += 1;
        Commit(self.clone())
    }

    /// Reports a power cut that happened during a write or sync.
    pub(crate) fn notice_power_cut(&self) {
        let cuts = self.0.files.counts().cuts;
        let mut state = self.state();
        if state.cuts != cuts {
            state.cuts = cuts;
            state.forgotten += state.waiting;
            drop(state);
            self.0.off.send_replace(true);
        }
    }

    fn state(&self) -> MutexGuard<'_, DiskState> {
        // No code panics in the middle of a state change.
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Commit(SimulatedDisk);

impl Drop for Commit {
    fn drop(&mut self) {
        self.0.state().waiting -= 1;
    }
}

impl DiskState {
    fn up_to(&mut self, most: Duration) -> Duration {
        let nanos = u64::try_from(most.as_nanos()).unwrap_or(u64::MAX);
        Duration::from_nanos(self.random.bits() % nanos.saturating_add(1).max(1))
    }
}
