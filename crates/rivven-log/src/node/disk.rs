//! Calls of the store, on threads that may block, and the watchdog for those that do not return.

use std::{
    io,
    pin::pin,
    slice,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use rivven_types::internal::lock;
use tokio::{
    sync::{OwnedRwLockWriteGuard, OwnedSemaphorePermit},
    time::timeout,
};

use super::state::{Node, Replica};
use crate::protocol::Storage;

/// Number of periods into which the stall limit is divided, so that a suspension of the process counts as only one.
const STALL_PERIODS: u32 = 4;

/// Exclusive access to the storage of a replica, which may be closed.
pub(super) type Slot = OwnedRwLockWriteGuard<Option<Storage>>;

impl Node {
    /// Changes a replica, and fails it after an error. `None` if it is closed or has failed.
    ///
    /// `work` must sync what it writes. Cancel safety: once begun, it is completed.
    pub(super) async fn change<T: Send + 'static>(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        work: impl FnOnce(&mut Storage) -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        let change = |node: &Arc<Self>, replica: &Arc<Replica>, mut slot: Slot| {
            let storage = slot.as_mut().filter(|_| replica.is_intact())?;
            let done = work(storage)
                .inspect_err(|error| node.fail(replica, error))
                .ok()?;
            lock(&replica.state).summary = Some(storage.summary());
            Some(done)
        };
        self.exclusively(replica, change).await?
    }

    /// Runs `write`, which sets [`Storage::is_at_limit`], and counts its bytes towards the limit of the store. Blocks.
    pub(super) fn metered<T>(
        &self,
        replica: &Replica,
        storage: &mut Storage,
        write: impl FnOnce(&mut Storage) -> T,
    ) -> T {
        let bytes_before = storage.summary().bytes;
        if self.options.max_bytes.is_none() {
            self.usage.follow_volume(|| self.replicas.store.space());
        }
        let written = write(storage);
        storage.is_at_limit = false;
        let bytes = storage.summary().bytes;
        self.usage.add(bytes.saturating_sub(bytes_before), || {
            if let Some(summary) = &mut lock(&replica.state).summary {
                summary.bytes = bytes;
            }
        });
        written
    }

    /// Reads a replica, and leaves an error to the caller. `None` if it is closed or has failed.
    pub(super) async fn inspect<T: Send + 'static>(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        work: impl FnOnce(&Storage) -> T + Send + 'static,
    ) -> Option<T> {
        let _turn = replica.reads.acquire().await.ok()?;
        let slot = Arc::clone(&replica.storage).read_owned();
        let read = self.run(replica, slot, |_, replica, slot| {
            slot.as_ref().filter(|_| replica.is_intact()).map(work)
        });
        read.await?
    }

    /// Runs `work` while no other call uses the replica. `None` after a panic, which fails the replica.
    pub(super) async fn exclusively<T: Send + 'static>(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        work: impl FnOnce(&Arc<Self>, &Arc<Replica>, Slot) -> T + Send + 'static,
    ) -> Option<T> {
        self.run(replica, Arc::clone(&replica.storage).write_owned(), work)
            .await
    }

    /// Like [`Self::exclusively`], for work that takes long on a healthy disk too. The cluster limits its time.
    pub(super) async fn exclusively_untimed<T: Send + 'static>(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        work: impl FnOnce(&Arc<Self>, &Arc<Replica>, Slot) -> T + Send + 'static,
    ) -> Option<T> {
        let slot = Arc::clone(&replica.storage).write_owned().await;
        let thread = Arc::clone(&self.threads).acquire_owned().await.ok()?;
        let of = Arc::clone(replica);
        self.on_thread(slice::from_ref(replica), thread, move |node| {
            work(node, &of, slot)
        })
        .await
    }

    /// Runs `work` for replicas that it has locked already. It counts its steps, which show that the disk answers.
    pub(super) async fn together(
        self: &Arc<Self>,
        replicas: &[Arc<Replica>],
        work: impl FnOnce(&Arc<Self>, &AtomicU64) + Send + 'static,
    ) -> Option<()> {
        let thread = self.thread(replicas).await?;
        let steps = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&steps);
        let done = self.on_thread(replicas, thread, move |node| work(node, &counted));
        self.watch(replicas, done, || steps.load(Ordering::Relaxed)).await
    }

    async fn run<G: Send + 'static, T: Send + 'static>(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        slot: impl Future<Output = G>,
        work: impl FnOnce(&Arc<Self>, &Arc<Replica>, G) -> T + Send + 'static,
    ) -> Option<T> {
        let replicas = slice::from_ref(replica);
        let of = Arc::clone(replica);
        let thread = self.thread(replicas).await?;
        let done = async {
            let slot = slot.await;
            self.on_thread(replicas, thread, move |node| work(node, &of, slot))
                .await
        };
        self.watch(replicas, done, || 0).await
    }

    /// Waits for a thread. A long queue is no stall as long as calls return.
    async fn thread(&self, replicas: &[Arc<Replica>]) -> Option<OwnedSemaphorePermit> {
        let finished = || self.finished.load(Ordering::Relaxed);
        let thread = Arc::clone(&self.threads).acquire_owned();
        self.watch(replicas, thread, finished).await.ok()
    }

    async fn on_thread<T: Send + 'static>(
        self: &Arc<Self>,
        replicas: &[Arc<Replica>],
        thread: OwnedSemaphorePermit,
        work: impl FnOnce(&Arc<Self>) -> T + Send + 'static,
    ) -> Option<T> {
        let node = Arc::clone(self);
        let done = self.tasks.blocking(move || {
            let done = work(&node);
            node.finished.fetch_add(1, Ordering::Relaxed);
            drop(thread);
            done
        });
        let fail = |error| {
            let error = io::Error::other(format!("the store has ended: {error}"));
            replicas.iter().for_each(|replica| self.fail(replica, &error));
        };
        done.await.map_err(fail).ok()
    }

    /// Awaits `work`, and fails the replicas if `progress` stays the same for the stall limit.
    async fn watch<T>(
        &self,
        replicas: &[Arc<Replica>],
        work: impl Future<Output = T>,
        progress: impl Fn() -> u64,
    ) -> T {
        let limit = self.options.stall_limit;
        let mut work = pin!(work);
        let mut last = progress();
        let mut periods = 0_u32;
        loop {
            if let Ok(done) = timeout(limit / STALL_PERIODS, &mut work).await {
                return done;
            }
            let before = std::mem::replace(&mut last, progress());
            periods = if before == last {
                periods.saturating_add(1)
            } else {
                0
            };
            for replica in replicas.iter().filter(|_| periods >= STALL_PERIODS) {
                if replica.is_intact() && !self.is_last_copy(replica.key) {
                    let cause = format!("its disk has not answered for {limit:?}, the `stall_limit`");
                    self.fail(replica, &io::Error::new(io::ErrorKind::TimedOut, cause));
                }
            }
        }
    }
}
