//! [`Cell`]: the stored form of a partition. Takes 64 bytes with up to three replicas and no move.

pub(super) mod condition;

use rivven_settings::MAX_REPLICATION_FACTOR;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{LeaderEpoch, PartitionEpoch, ids::position::Position};

/// Statement of one start of a node about its replica of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub(crate) by: Replica,
    pub(crate) condition: Condition,
}

/// Content of a [`Mark`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Condition {
    /// Position after a crash. Holds while the replica is unverified, until the next crash.
    Stored(Position),
    /// Holds until the repair, or until the node restarts.
    Failed { at_ms: u64 },
    /// Other replicas are preferred as leaders. Holds until this one leads again, or until the node restarts.
    Resigned,
    /// Acknowledged position of data that the replica had before a crash, and lacks. Holds as long as `Stored`.
    Lacks(Position),
    /// The failure has left the data intact, so the replica can be eligible. Holds at most as long as `Failed`.
    Suspended,
}

/// Index of a node in the node table; never reused for another node.
pub(crate) type Slot = u16;

/// Replica: its node, and the start of that node under which it was last in sync.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Replica {
    pub(crate) slot: Slot,
    /// Index of the node's data directory, counted from its first one.
    pub(crate) instance: u16,
    /// Boot epoch of that directory; 0 if the replica has never been in sync.
    pub(crate) boot: u32,
}

/// Replicas in order of preference: up to three inline, more on the heap.
#[derive(Clone, Debug)]
pub(crate) enum Replicas {
    Few { len: u8, replicas: [Replica; FEW] },
    Many(Box<[Replica]>),
}

/// Maximum number of inline replicas.
const FEW: usize = 3;

impl Replicas {
    pub(crate) fn as_slice(&self) -> &[Replica] {
        match self {
            Self::Few { len, replicas } => replicas.get(..usize::from(*len)).unwrap_or(replicas),
            Self::Many(replicas) => replicas,
        }
    }

    pub(crate) fn as_mut_slice(&mut self) -> &mut [Replica] {
        match self {
            Self::Few { len, replicas } => match replicas.get_mut(..usize::from(*len)) {
                Some(replicas) => replicas,
                None => &mut [],
            },
            Self::Many(replicas) => replicas,
        }
    }
}

impl From<&[Replica]> for Replicas {
    fn from(from: &[Replica]) -> Self {
        let mut replicas = [Replica::default(); FEW];
        match (u8::try_from(from.len()), replicas.get_mut(..from.len())) {
            (Ok(len), Some(place)) => {
                place.copy_from_slice(from);
                Self::Few { len, replicas }
            }
            _ => Self::Many(from.into()),
        }
    }
}

impl PartialEq for Replicas {
    fn eq(&self, other: &Self) -> bool {
        self.as_slice() == other.as_slice()
    }
}

impl Eq for Replicas {}

impl Serialize for Replicas {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.as_slice().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Replicas {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let replicas = Vec::<Replica>::deserialize(deserializer)?;
        Ok(Self::from(replicas.as_slice()))
    }
}

/// Progress of a partition's move to other replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MovePhase {
    /// Part of a rebalance, not started.
    Queued,
    /// New replicas were added and are catching up; none were removed.
    Adding,
    /// Part of a rebalance, completed. Recorded so that a cancelled rebalance can be undone.
    Done,
    /// Returning to the previous replicas, because the rebalance was cancelled.
    Undoing,
}

/// Move of a partition to other replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Move {
    pub(crate) phase: MovePhase,
    /// Whether the move is part of a rebalance, as opposed to a repair by the controller.
    pub(crate) planned: bool,
    /// Replicas before the move, in order.
    pub(crate) prior: Box<[Slot]>,
    /// Replicas after the move, in order.
    pub(crate) target: Box<[Slot]>,
}

/// Pending handover of leadership; the current leader has time to finish.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HandOver {
    pub(crate) to: Slot,
    /// Time at which the leader was asked, in milliseconds of the controller's wall clock.
    pub(crate) since_ms: u64,
    /// Whether the leader has released the partition.
    pub(crate) released: bool,
}

/// State that only few partitions have at a time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Extra {
    pub(crate) moving: Option<Move>,
    pub(crate) hand_over: Option<HandOver>,
    /// Replicas that are not in sync but have all acknowledged data: one bit per replica. Stored at the end of a
    /// snapshot, since earlier releases do not know them.
    #[serde(skip)]
    pub(crate) eligible: u32,
    /// Statements of nodes about their replicas. Stored at the end of a snapshot too.
    #[serde(skip)]
    pub(crate) marks: Vec<Mark>,
}

/// Stored state of one partition.
///
/// Invariants: the replicas are on distinct nodes, and there is at least one; `in_sync` has bits only for existing
/// replicas; `leader` is the index of an in-sync replica; both epochs only grow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cell {
    pub(crate) leader_epoch: LeaderEpoch,
    pub(crate) partition_epoch: PartitionEpoch,
    pub(crate) replicas: Replicas,
    /// One bit per replica.
    pub(crate) in_sync: u32,
    /// Index of the leader among the replicas.
    leader: u8,
    /// Whether the previous leader has released the partition, or its process is known to have ended.
    pub(crate) cleared: bool,
    pub(crate) extra: Option<Box<Extra>>,
}

/// Value of `leader` without a leader.
const NO_LEADER: u8 = u8::MAX;

/// Maximum number of replicas during a move: the old and the new ones.
pub(crate) const MAX_REPLICAS: usize = 2 * MAX_REPLICATION_FACTOR as usize;

const _: () = assert!(MAX_REPLICAS <= 32, "`in_sync` has a bit for each");

impl Cell {
    /// Creates a partition. All replicas are in sync, since all are empty; the first one leads.
    pub(crate) fn new(replicas: &[Replica]) -> Self {
        Self {
            leader_epoch: LeaderEpoch::FIRST,
            partition_epoch: PartitionEpoch::FIRST,
            replicas: replicas.into(),
            in_sync: all(replicas.len()),
            leader: if replicas.is_empty() { NO_LEADER } else { 0 },
            cleared: true,
            extra: None,
        }
    }

    pub(crate) fn replicas(&self) -> &[Replica] {
        self.replicas.as_slice()
    }

    pub(crate) fn index_of(&self, slot: Slot) -> Option<usize> {
        self.replicas().iter().position(|replica| replica.slot == slot)
    }

    pub(crate) const fn is_in_sync(&self, at: usize) -> bool {
        at < 32 && self.in_sync & (1 << at) != 0
    }

    /// In-sync replicas, in order.
    pub(crate) fn synced(&self) -> impl Iterator<Item = Replica> {
        self.among(self.in_sync)
    }

    /// Replicas whose bits are set, in order.
    pub(crate) fn among(&self, bits: u32) -> impl Iterator<Item = Replica> {
        let replicas = self.replicas().iter().zip(0..u32::BITS);
        replicas.filter_map(move |(replica, at)| (bits & (1 << at) != 0).then_some(*replica))
    }

    /// Bits of the replicas that `which` selects.
    pub(crate) fn bits(&self, which: impl Fn(Replica) -> bool) -> u32 {
        let replicas = self.replicas().iter().zip(0..u32::BITS);
        replicas.fold(0, |bits, (replica, at)| bits | u32::from(which(*replica)) << at)
    }

    pub(crate) fn leader(&self) -> Option<Replica> {
        self.replicas().get(usize::from(self.leader)).copied()
    }

    /// Whether `leader` is either [`NO_LEADER`] or the index of a replica.
    pub(crate) fn has_sound_leader(&self) -> bool {
        self.leader == NO_LEADER || usize::from(self.leader) < self.replicas().len()
    }

    /// Makes the replica at index `at` the leader.
    pub(crate) fn set_leader(&mut self, at: Option<usize>) {
        self.leader = at.and_then(|at| u8::try_from(at).ok()).unwrap_or(NO_LEADER);
    }

    /// Begins the next leader epoch, which ends a hand-over.
    pub(crate) fn end_epoch(&mut self) {
        self.leader_epoch = self.leader_epoch.next();
        self.set_hand_over(None);
    }

    /// State after a recovery of the cluster: no leader, and an earlier leader may still act. Epochs continue at `next`.
    pub(crate) fn refounded(&self, next: &dyn Fn(u64) -> u64) -> Self {
        let mut cell = self.clone();
        cell.set_leader(None);
        cell.set_hand_over(None);
        cell.set_eligible(0);
        cell.cleared = false;
        cell.leader_epoch.0 = next(cell.leader_epoch.0);
        cell.partition_epoch.0 = next(cell.partition_epoch.0);
        cell
    }

    pub(crate) fn moving(&self) -> Option<&Move> {
        self.extra.as_ref()?.moving.as_ref()
    }

    pub(crate) fn hand_over(&self) -> Option<HandOver> {
        self.extra.as_ref()?.hand_over
    }

    /// Replicas that are not in sync but have all acknowledged data, as bits of replica indexes.
    pub(crate) fn eligible(&self) -> u32 {
        self.extra.as_ref().map_or(0, |extra| extra.eligible)
    }

    pub(crate) fn is_eligible(&self, at: usize) -> bool {
        at < 32 && self.eligible() & (1 << at) != 0
    }

    pub(crate) fn set_moving(&mut self, moving: Option<Move>) {
        self.change_extra(|extra| extra.moving = moving);
    }

    /// Next version of the partition, without its move. Unlike a clone, it seldom allocates.
    pub(crate) fn without_move(&self) -> Self {
        let extra = self.extra.as_deref().map(|extra| Extra {
            moving: None,
            marks: extra.marks.clone(),
            ..*extra
        });
        Self {
            partition_epoch: self.partition_epoch.next(),
            replicas: self.replicas.clone(),
            extra: extra.filter(|extra| *extra != Extra::default()).map(Box::new),
            ..*self
        }
    }

    pub(crate) fn set_hand_over(&mut self, hand_over: Option<HandOver>) {
        self.change_extra(|extra| extra.hand_over = hand_over);
    }

    pub(crate) fn set_eligible(&mut self, eligible: u32) {
        if eligible != self.eligible() {
            self.change_extra(|extra| extra.eligible = eligible);
        }
    }

    pub(crate) fn change_extra(&mut self, change: impl FnOnce(&mut Extra)) {
        let mut extra = self.extra.take().unwrap_or_default();
        change(&mut extra);
        self.extra = Some(extra).filter(|extra| **extra != Extra::default());
    }

    /// Replicas being added.
    pub(crate) fn adding(&self) -> impl Iterator<Item = Slot> {
        let active = self.active_move();
        let target = active.map_or(&[][..], |moving| &moving.target);
        let prior = active.map_or(&[][..], |moving| &moving.prior);
        target.iter().copied().filter(|slot| !prior.contains(slot))
    }

    /// Replicas to remove once the added ones are in sync.
    pub(crate) fn removing(&self) -> impl Iterator<Item = Slot> {
        let active = self.active_move();
        let target = active.map_or(&[][..], |moving| &moving.target);
        let prior = active.map_or(&[][..], |moving| &moving.prior);
        prior.iter().copied().filter(|slot| !target.contains(slot))
    }

    /// Move whose new replicas are catching up.
    pub(crate) fn active_move(&self) -> Option<&Move> {
        self.moving().filter(|moving| match moving.phase {
            MovePhase::Adding | MovePhase::Undoing => true,
            MovePhase::Queued | MovePhase::Done => false,
        })
    }

    /// Heap usage in bytes.
    pub(crate) fn heap_size(&self) -> usize {
        let replicas = match &self.replicas {
            Replicas::Few { .. } => 0,
            Replicas::Many(replicas) => size_of_val(&**replicas),
        };
        let moving = self.moving().map_or(0, |moving| {
            size_of_val(&*moving.prior) + size_of_val(&*moving.target)
        });
        let extra = self.extra.as_ref().map_or(0, |_| size_of::<Extra>());
        replicas + moving + extra + size_of_val(self.marks())
    }
}

/// Bit mask with the lowest `replicas` bits set.
pub(crate) const fn all(replicas: usize) -> u32 {
    if replicas >= 32 {
        u32::MAX
    } else {
        (1 << replicas) - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_of_three_replicas_fits_a_cache_line() {
        assert_eq!(size_of::<Cell>(), 64);
        let cell = Cell::new(&[Replica::default(); 3]);
        assert_eq!(cell.heap_size(), 0);
        assert!(Cell::new(&[Replica::default(); 4]).heap_size() > 0);
    }
}
