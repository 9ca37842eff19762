//! Rules for the *source* of a refill: which replicas may send the image, and whose copy the new data is.

use rivven_cluster::NodeId;

use super::interruption::Interruption;
use crate::{
    local::Reports,
    state::planted::is_planted,
    wire::{DataOrigin, LastHash},
};

/// Replica that needs an image.
pub(super) struct ImageReceiver {
    pub(super) node: NodeId,
    /// Version of its program.
    pub(super) version: u32,
    pub(super) generation: u64,
}

impl ImageReceiver {
    /// Nodes whose image would end the interruption. Those that serve come first, and of them the leader comes last, since
    /// it has other work.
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

/// Whether a replica without a source goes on with its own data, until a later comparison chooses a side again.
///
/// The side that an alignment has chosen may be a single node. If that node has lost its data, it needs an image of the
/// replicas that wait for it.
pub(super) const fn gives_up_alignment(
    interruption: &Interruption,
    is_upgrading: bool,
    sources: &[NodeId],
) -> bool {
    matches!(interruption, Interruption::Outvoted(_)) && is_upgrading && sources.is_empty()
}

/// Origin of the data in an image, from the answers of its source `before` and `after` it took that image. `None` if the
/// origin is in doubt, so that the image must not be used.
pub(super) fn origin_of_image(before: DataOrigin, after: Option<DataOrigin>) -> Option<DataOrigin> {
    (after == Some(before) || is_planted("state-origin-precedes-image")).then_some(before)
}

/// Image that a replica installs.
pub(super) struct ReceivedImage {
    pub(super) source: NodeId,
    /// Result of [`origin_of_image`].
    pub(super) origin: DataOrigin,
    pub(super) index: u64,
    /// Whether the image has an earlier version than the program of the receiver.
    pub(super) is_converted: bool,
}

impl ReceivedImage {
    /// Origin of the receiver's new data.
    pub(super) fn origin_of_copy(&self) -> DataOrigin {
        // If the source is itself an unconfirmed copy, the new data counts as a copy of the original.
        let original = self.origin.copied_from;
        let witness = original
            .filter(|_| !is_planted("state-copy-of-copy-is-witness"))
            .unwrap_or(self.source);
        DataOrigin {
            // Before its first command, the data cannot have drifted from that of the others.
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
