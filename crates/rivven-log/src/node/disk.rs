//! Calls of the store, on threads that may block, and the watchdog for those that do not return.

use std::{
    io,
    pin::pin,
    sync::{Arc, atomic::Ordering},
};

use tokio::{
    sync::{OwnedRwLockWriteGuard, OwnedSemaphorePermit},
    time::timeout,
};

use super::state::{Node, Replica, lock};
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
    pub(super) async fn patiently<T: Send + 'static>(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        work: impl FnOnce(&Arc<Self>, &Arc<Replica>, Slot) -> T + Send + 'static,
    ) -> Option<T> {
        let slot = Arc::clone(&replica.storage).write_owned().await;
        let thread = Arc::clone(&self.threads).acquire_owned().await.ok()?;
        self.on_thread(replica, (thread, slot), work).await
    }

    async fn run<G: Send + 'static, T: Send + 'static>(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        slot: impl Future<Output = G>,
        work: impl FnOnce(&Arc<Self>, &Arc<Replica>, G) -> T + Send + 'static,
    ) -> Option<T> {
        // A long queue is no stall as long as calls return.
        let finished = || self.finished.load(Ordering::Relaxed);
        let thread = Arc::clone(&self.threads).acquire_owned();
        let thread = self.watch(replica, thread, finished).await.ok()?;
        let done = async { self.on_thread(replica, (thread, slot.await), work).await };
        self.watch(replica, done, || 0).await
    }

    async fn on_thread<G: Send + 'static, T: Send + 'static>(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        (thread, slot): (OwnedSemaphorePermit, G),
        work: impl FnOnce(&Arc<Self>, &Arc<Replica>, G) -> T + Send + 'static,
    ) -> Option<T> {
        let (node, of) = (Arc::clone(self), Arc::clone(replica));
        let done = self.tasks.blocking(move || {
            let done = work(&node, &of, slot);
            node.finished.fetch_add(1, Ordering::Relaxed);
            drop(thread);
            done
        });
        let fail = |error| {
            self.fail(
                replica,
                &io::Error::other(format!("the store has ended: {error}")),
            )
        };
        done.await.map_err(fail).ok()
    }

    /// Awaits `work`, and fails the replica if `progress` stays the same for the stall limit.
    async fn watch<T>(
        &self,
        replica: &Replica,
        work: impl Future<Output = T>,
        progress: impl Fn() -> u64,
    ) -> T {
        let limit = self.options.stall_limit;
        let (mut work, mut last, mut periods) = (pin!(work), progress(), 0_u32);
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
            if periods >= STALL_PERIODS && replica.is_intact() && !self.is_last_copy(replica.key) {
                let cause = format!("its disk has not answered for {limit:?}, the `stall_limit`");
                self.fail(replica, &io::Error::other(cause));
            }
        }
    }
}
