//! [`Replica`]: the disk and the memory of one process, as a value that the model checker can copy and compare.

use std::time::Duration;

use rivven_cluster::{LeaderEpoch, duties::Start};
use tokio::time::Instant;

use crate::protocol::{
    Content, Leader, Piece, Storage, View,
    model::{
        controller::{MIN_IN_SYNC, Map},
        disk::{Contents, Disk},
        index,
    },
    storage::detached::Detached,
};

#[derive(Clone, PartialEq, Hash)]
pub(super) struct Replica {
    pub(super) me: Start,
    pub(super) disk: Contents,
    memory: Detached,
    pub(super) leading: Option<Leading>,
}

#[derive(Clone, PartialEq, Hash)]
pub(super) struct Leading {
    pub(super) core: Leader,
    /// This leader's view of the partition map.
    pub(super) map: Map,
    pub(super) report: Option<Report>,
    /// Serial number of the last message sent to each follower.
    ///
    /// Each follower has its own counter, to keep the model checker's state space small. With one shared counter, many
    /// equivalent states would differ only in their serial numbers, and the checker would visit them all.
    serials: [u64; 3],
}

/// Leader's report of its in-sync followers to the controller. The leader does not know the result yet.
#[derive(Clone, PartialEq, Hash)]
pub(super) struct Report {
    pub(super) followers: Vec<Start>,
    pub(super) has_arrived: bool,
}

impl Replica {
    /// Starts a process whose disk holds `contents`.
    pub(super) fn start(me: Start, contents: Contents) -> Self {
        let disk = Disk::default();
        *disk.contents() = contents;
        let memory = Detached::of(Storage::open(Box::new(disk.clone())).unwrap());
        let disk = disk.contents().clone();
        Self {
            me,
            disk,
            memory,
            leading: None,
        }
    }

    /// Runs `work` on the same `Storage` code that a real node uses. The `Storage` is built from this replica's
    /// simulated disk and memory, and its changes are copied back afterwards.
    pub(super) fn with<T>(&mut self, work: impl FnOnce(&mut Storage, &mut Option<Leading>) -> T) -> T {
        let disk = Disk::default();
        std::mem::swap(&mut *disk.contents(), &mut self.disk);
        let mut storage = self.memory.attach(Box::new(disk.clone()));
        let result = work(&mut storage, &mut self.leading);
        self.memory = Detached::of(storage);
        std::mem::swap(&mut *disk.contents(), &mut self.disk);
        result
    }

    /// Applies a partition map that names this process as the leader.
    pub(super) fn lead(&mut self, map: &Map) {
        self.step_down_before(map.epoch);
        let me = self.me;
        self.with(|storage, leading| {
            assert!(storage.enter(map.epoch));
            let leading = leading.get_or_insert_with(|| Leading {
                // All delays of the leader are multiples of its lag limit. Set that limit to zero, so that the leader
                // never waits for a timer.
                core: Leader::new(me, map.epoch, storage, Duration::ZERO),
                map: map.clone(),
                report: None,
                serials: [0; 3],
            });
            leading.map = map.clone();
            leading.report.take_if(|report| report.has_arrived);
            leading.core.handle_view(View {
                version: map.version,
                followers: map.running.iter().copied().filter(|start| *start != me).collect(),
            });
        });
    }

    pub(super) fn step_down_before(&mut self, epoch: LeaderEpoch) {
        if self
            .leading
            .take_if(|leading| leading.map.epoch < epoch)
            .is_some()
        {
            self.sync();
        }
    }

    pub(super) fn sync(&mut self) {
        self.with(|storage, leading| {
            storage.sync().unwrap();
            if let Some(leading) = leading {
                leading.core.handle_synced(storage.last().offset);
            }
        });
    }

    /// Simulates retention: removes all records that this replica knows to be committed.
    pub(super) fn trim(&mut self) {
        self.sync();
        self.with(|storage, leading| {
            storage.committed(
                leading
                    .as_ref()
                    .map_or(0, |leading| leading.core.watermark().offset),
            );
            storage.tidy(0, 0).unwrap();
            if let Some(leading) = leading {
                leading.core.handle_trimmed(storage.summary().start);
            }
        });
    }
}

impl Leading {
    /// Whether this leader's partition map lists enough in-sync replicas to commit. The model has no leader lease, so a
    /// deposed leader with an outdated map can keep acting as the leader indefinitely.
    pub(super) fn may_commit(&self) -> bool {
        self.map.in_sync.len() >= MIN_IN_SYNC
    }

    /// Advances the leader's state machine, as a real node does. Returns the replication messages that are due, each
    /// with the follower to send it to.
    pub(super) fn settle(&mut self, storage: &Storage, now: Instant) -> Vec<(Start, Piece)> {
        self.advance(now);
        if self.report.is_none() {
            let wanted = self.core.wanted_in_sync(!self.may_commit());
            self.report = wanted.map(|followers| Report {
                followers,
                has_arrived: false,
            });
            self.advance(now);
        }
        self.core.set_timers(now, None);
        let mut pieces = Vec::new();
        while let Some(to) = self.core.poll_due() {
            self.serials[index(to)] += 1;
            let (order, has_batches) = self.core.order(to, self.serials[index(to)]).unwrap();
            let Some(after) = order.after else {
                pieces.push((to, order.with(storage.beginning())));
                continue;
            };
            // Send only one batch per replication message. More messages let the model checker explore more
            // interleavings.
            let mut batches = storage.read(after.offset, 0).unwrap();
            batches.retain(|_| has_batches);
            if let Some(last) = batches.last() {
                self.core.stream(to, last.end());
            }
            pieces.push((to, order.with(Content::Batches { after, batches })));
        }
        pieces
    }

    fn advance(&mut self, now: Instant) {
        let mut in_sync = self.map.in_sync.clone();
        in_sync.extend(self.report.iter().flat_map(|report| &report.followers));
        self.core.advance(now, &in_sync, self.may_commit());
    }
}
