//! Rules for copying the data of one replica to another replica. Such a copy is called a *refill*, and the sending
//! replica is its *source*.
//!
//! The rules decide which replicas may be the source. They also decide which node is recorded as the origin of the
//! copied data.

use rivven_cluster::NodeId;

use super::interruption::Interruption;
use crate::{
    local::Reports,
    state::planted::is_planted,
    wire::{DataOrigin, LastHash},
};

/// Replica that needs an image (a full copy of the data) from another replica.
pub(super) struct ImageReceiver {
    pub(super) node: NodeId,
    /// Version of the program on the receiving node.
    pub(super) version: u32,
    pub(super) generation: u64,
}

impl ImageReceiver {
    /// Returns the nodes from which this replica can copy data to end the interruption. Serving replicas come first.
    /// Among them the leader comes last, because the leader has other work.
    pub(super) fn sources(&self, interruption: &Interruption, reports: &Reports) -> Vec<NodeId> {
        let needed = interruption.failed_index().unwrap_or(0);
        let able = reports.iter().filter(|(node, report)| {
            let is_trusted =
                !matches!(interruption, Interruption::Outvoted(majority) if !majority.contains(node));
            let is_readable =
                report.version <= self.version || matches!(interruption, Interruption::TooOld(_));
            let has_data = report.generation == self.generation && report.index >= Some(needed);
            **node != self.node && is_trusted && is_readable && has_data
        });
        let mut able: Vec<_> = able.collect();
        able.sort_by_key(|(node, report)| (!report.is_serving, report.leader == Some(**node)));
        able.into_iter().map(|(node, _)| *node).collect()
    }
}

/// Whether an outvoted replica should stop waiting for a copy of other data. That is the case during an upgrade, if no
/// node can supply the copy. The replica then continues with its own data, until a later comparison chooses again which
/// data to copy.
///
/// This avoids a deadlock. The data that all replicas are to copy may exist on a single node. If that node loses its
/// data, it needs a copy from the other replicas, while they wait for a copy from that node.
pub(super) const fn gives_up_alignment(
    interruption: &Interruption,
    is_upgrading: bool,
    sources: &[NodeId],
) -> bool {
    matches!(interruption, Interruption::Outvoted(_)) && is_upgrading && sources.is_empty()
}

/// Returns the origin of the data that a source node has sent.
///
/// The source reports its origin twice: `before` and `after` it captures the data. Returns `None` if the second report
/// is missing or differs from the first. The received data must then not be used.
pub(super) fn origin_of_image(before: DataOrigin, after: Option<DataOrigin>) -> Option<DataOrigin> {
    (after == Some(before) || is_planted("state-origin-precedes-image")).then_some(before)
}

/// Image (a full copy of the data) that a replica has received and is installing.
pub(super) struct ReceivedImage {
    pub(super) source: NodeId,
    /// Result of [`origin_of_image`].
    pub(super) origin: DataOrigin,
    pub(super) index: u64,
    /// Whether the received data has an earlier version than the receiver's program, so that the receiver converts the
    /// data.
    pub(super) is_converted: bool,
}

impl ReceivedImage {
    /// Origin of the receiver's new data.
    pub(super) fn origin_of_copy(&self) -> DataOrigin {
        // The source may itself have copied its data from a third node. Unless that copy was confirmed, record the
        // third node as the origin.
        let original = self.origin.copied_from;
        let witness = original
            .filter(|_| !is_planted("state-copy-of-copy-is-witness"))
            .unwrap_or(self.source);
        DataOrigin {
            // If no command has been applied yet, do not record the data as a copy. Such data cannot have diverged from
            // the other replicas.
            copied_from: Some(witness).filter(|_| self.index > 0),
            last_hash: match self.is_converted {
                true => LastHash::Missing,
                false => self.origin.last_hash,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Report;

    #[test]
    fn an_outvoted_replica_copies_only_from_the_side_that_has_won() {
        let report = Report {
            index: Some(1),
            ..Report::default()
        };
        let reports = Reports::from([1, 2, 3].map(|node| (node, report.clone())));
        let receiver = ImageReceiver {
            node: 1,
            version: 0,
            generation: 0,
        };
        assert_eq!(receiver.sources(&Interruption::Gap, &reports), [2, 3]);
        assert_eq!(receiver.sources(&Interruption::Outvoted(vec![3]), &reports), [3]);
    }

    #[test]
    fn a_copy_inherits_the_last_hash_unless_it_converts_the_image() {
        for last_hash in [LastHash::Known { id: 1, state: 7 }, LastHash::Untold] {
            for (is_converted, expected) in [(false, last_hash), (true, LastHash::Missing)] {
                let image = ReceivedImage {
                    source: 2,
                    origin: DataOrigin {
                        copied_from: None,
                        last_hash,
                    },
                    index: 1,
                    is_converted,
                };
                assert_eq!(image.origin_of_copy().last_hash, expected);
            }
        }
    }
}
