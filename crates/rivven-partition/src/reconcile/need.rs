//! [`Need`]: the change that one partition needs, considered in isolation.

use super::view::{Availability, View};
use rivven_settings::InSyncRule;

use crate::{
    Step,
    cell::{Cell, Replica},
};

/// Change that a partition needs.
pub(super) enum Need {
    /// No change because of live or failed nodes.
    Settled,
    /// No change before some time has passed.
    Wait,
    /// A new leader, which is chosen once all partitions that need one are known.
    Elect {
        /// In-sync replicas, as bits of replica indexes.
        in_sync: u32,
    },
    /// The following change.
    Change {
        /// In-sync replicas, as bits of replica indexes.
        in_sync: u32,
        /// Index of the leader.
        leader: Option<usize>,
        /// Step of the replicas.
        step: Step,
    },
}

impl View<'_> {
    pub(super) fn need(&self, cell: &Cell) -> Need {
        if self.may_still_lead(cell) {
            return Need::Wait;
        }
        let in_sync = self.in_sync(cell);
        let same = in_sync == cell.in_sync && !self.needs_refresh(cell, in_sync);
        let leader = cell.leader();
        if let Some(kept) = leader.filter(|replica| self.keeps_leader(cell, *replica, in_sync)) {
            let at = cell.index_of(kept.slot);
            if !same {
                let step = Step::Stay;
                return Need::Change {
                    in_sync,
                    leader: at,
                    step,
                };
            }
            return self.hand_over(cell, kept);
        }
        // Without a leader and without a candidate. Many partitions may remain in this state for a long time.
        let hopeless = leader.is_none() && self.candidate(cell, in_sync).is_none();
        match (hopeless, same) {
            (true, true) => Need::Settled,
            (true, false) => Need::Change {
                in_sync,
                leader: None,
                step: Step::Stay,
            },
            (false, _) => Need::Elect { in_sync },
        }
    }

    /// Whether the leader failed so recently that it may still act.
    fn may_still_lead(&self, cell: &Cell) -> bool {
        let Some(replica) = cell.leader() else {
            return false;
        };
        let seen = self.of(replica.slot);
        seen.availability == Availability::Gone && !seen.expired && self.is_current(replica)
    }

    /// In-sync replicas as bits; if no intact one is left, the last known ones.
    fn in_sync(&self, cell: &Cell) -> u32 {
        let bits = self.survivors(cell);
        if bits & self.intact(cell) == 0 {
            cell.in_sync
        } else {
            bits
        }
    }

    /// In-sync and unverified replicas that are neither gone nor failed, as bits.
    fn survivors(&self, cell: &Cell) -> u32 {
        let mut bits = 0;
        for (at, replica) in cell.replicas().iter().enumerate() {
            let before = cell.is_in_sync(at);
            let seen = self.of(replica.slot);
            let is = match (self.policy.in_sync, seen.availability) {
                (_, Availability::Gone) => false,
                (InSyncRule::LiveReplica, Availability::Available | Availability::Leaving) => true,
                (InSyncRule::LiveReplica, Availability::Uncertain { .. }) => before,
                // A replica on a replaced disk does not have the data that was in sync.
                (InSyncRule::Reported, _) => before && self.map.nodes.is_same_disk(*replica),
            };
            bits |= u32::from(is) << at;
        }
        bits & !cell.failed(&self.map.nodes)
    }

    /// Whether an in-sync replica is recorded under an earlier start.
    fn needs_refresh(&self, cell: &Cell, in_sync: u32) -> bool {
        let mut replicas = cell.replicas().iter().enumerate();
        self.policy.in_sync == InSyncRule::LiveReplica
            && replicas.any(|(at, replica)| {
                let alive = matches!(
                    self.of(replica.slot).availability,
                    Availability::Available | Availability::Leaving
                );
                in_sync & (1 << at) != 0 && alive && !self.is_current(*replica)
            })
    }

    /// Whether the leader stays: the elected process is in sync and not known to be gone, and if it is leaving, no
    /// other replica can lead. With reported in-sync replicas, a live leader that is leaving is first asked to release
    /// the partition.
    fn keeps_leader(&self, cell: &Cell, replica: Replica, in_sync: u32) -> bool {
        let synced = in_sync & self.intact(cell) & bit(cell.index_of(replica.slot)) != 0;
        let asked = self.policy.in_sync == InSyncRule::Reported && self.policy.release_ms > 0;
        synced
            && self.is_current(replica)
            && match self.of(replica.slot).availability {
                Availability::Available | Availability::Uncertain { leaving: false } => true,
                Availability::Leaving if asked => true,
                Availability::Leaving | Availability::Uncertain { leaving: true } => {
                    self.least(cell, in_sync, Availability::Available).is_none()
                }
                Availability::Gone => false,
            }
    }

    /// Next step of a handover, if one is running or required.
    fn hand_over(&self, cell: &Cell, leader: Replica) -> Need {
        let in_sync = cell.in_sync;
        let others = in_sync & !bit(cell.index_of(leader.slot));
        let next = || self.least(cell, others, Availability::Available);
        let Some(asked) = cell.hand_over() else {
            if self.of(leader.slot).availability != Availability::Leaving {
                return Need::Settled;
            }
            return match next().and_then(|at| cell.replicas().get(at)) {
                Some(to) => Need::Change {
                    in_sync,
                    leader: cell.index_of(leader.slot),
                    step: self.request_release(*to),
                },
                None => Need::Settled,
            };
        };
        let due = asked.since_ms.saturating_add(self.policy.release_ms);
        if !asked.released && self.now_ms < due {
            return Need::Wait;
        }
        // After a resignation the state names any replica, whatever its load.
        let is_chosen = !cell.has_resigned(leader.slot, &self.map.nodes);
        let to = cell.index_of(asked.to);
        let to = to.filter(|at| is_chosen && self.can_lead(cell, *at, in_sync, Availability::Available));
        // Without a successor the leader continues, under a new epoch.
        let leader = to.or_else(next).or_else(|| cell.index_of(leader.slot));
        let step = Step::Stay;
        Need::Change {
            in_sync,
            leader,
            step,
        }
    }

    /// Step that asks the leader to release the partition to `to`.
    pub(super) fn request_release(&self, to: Replica) -> Step {
        Step::HandOver {
            to: self.map.nodes.id(to.slot),
            at_ms: self.now_ms,
        }
    }

    /// Whether live leaders are asked to release a partition before it moves.
    pub(super) const fn asks_leaders(&self) -> bool {
        matches!(self.policy.in_sync, InSyncRule::Reported) && self.policy.release_ms > 0
    }

    /// Elects a leader, counts its leadership and returns it with the in-sync replicas: the previous leader if it has
    /// only restarted, else the in-sync replica with the fewest leaderships for its weight, the first one among equals.
    ///
    /// A node that is leaving is elected only if no other is available: a short leadership is better than none. An
    /// eligible replica is elected only if no in-sync one can lead; it is then the only one in sync. Unverified
    /// replicas come last.
    pub(super) fn elect(&mut self, cell: &Cell, in_sync: u32) -> (Option<usize>, u32) {
        let Some(at) = self.candidate(cell, in_sync) else {
            return (None, in_sync);
        };
        if let Some(replica) = cell.replicas().get(at) {
            self.add_leader(replica.slot);
        }
        let elected = 1 << at;
        let others = if in_sync & elected == 0 {
            0
        } else {
            self.survivors(cell)
        };
        (Some(at), elected | others)
    }

    fn candidate(&self, cell: &Cell, in_sync: u32) -> Option<usize> {
        let before = cell.leader().and_then(|replica| cell.index_of(replica.slot));
        let again = before.filter(|at| self.can_lead(cell, *at, in_sync, Availability::Available));
        again
            .or_else(|| self.least(cell, in_sync, Availability::Available))
            .or_else(|| self.least(cell, in_sync, Availability::Leaving))
            .or_else(|| self.least(cell, cell.eligible(), Availability::Available))
            .or_else(|| self.least(cell, cell.eligible(), Availability::Leaving))
            .or_else(|| self.best_unverified(cell))
    }

    /// Index of the intact replica in `among` with the given state and the fewest leaderships for its weight. One that
    /// has resigned comes later, and one on a node that has failed to lead last.
    pub(super) fn least(&self, cell: &Cell, among: u32, wanted: Availability) -> Option<usize> {
        let places = 0..cell.replicas().len();
        let able = places.filter(|at| self.can_lead(cell, *at, among, wanted));
        able.min_by_key(|at| {
            cell.replicas().get(*at).map(|replica| {
                (
                    self.has_failed_to_lead(replica.slot),
                    cell.has_resigned(replica.slot, &self.map.nodes),
                    self.leader_load(replica.slot),
                )
            })
        })
    }

    fn can_lead(&self, cell: &Cell, at: usize, among: u32, wanted: Availability) -> bool {
        let metadata = self.policy.in_sync == InSyncRule::LiveReplica;
        among & self.intact(cell) & (1 << at) != 0
            && cell.replicas().get(at).is_some_and(|replica| {
                let same_disk = metadata || self.map.nodes.is_same_disk(*replica);
                self.of(replica.slot).availability == wanted && same_disk
            })
    }
}

/// Bit of a replica index.
fn bit(at: Option<usize>) -> u32 {
    at.map_or(0, |at| 1 << at)
}
