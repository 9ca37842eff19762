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
    /// Returns the nodes whose data this replica may copy, in order of preference. `interruption` is the reason why
    /// this replica needs a copy.
    ///
    /// Nodes that serve requests are preferred. Among those nodes, followers come before the leader, which has other
    /// work.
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

/// Whether this replica should stop waiting for another replica's data, and continue with its own data.
///
/// During an upgrade, the replicas compare their data, and choose one variant that all of them must copy. A replica
/// whose variant was not chosen gives up if no node can supply the chosen variant. A later comparison then chooses
/// again.
///
/// Giving up avoids a deadlock. Suppose that only one node has the chosen variant, and then loses its data. That node
/// waits for a copy from the other replicas, while the other replicas wait for a copy from that node.
pub(super) const fn gives_up_alignment(
    interruption: &Interruption,
    is_upgrading: bool,
    sources: &[NodeId],
) -> bool {
    matches!(interruption, Interruption::Outvoted(_)) && is_upgrading && sources.is_empty()
}

/// Returns the origin of a received image (a full copy of the data). The origin says whether the sender had itself
/// copied its data from another node.
///
/// `before` and `after` are the origins that the sender reported before and after it captured the image. If `after` is
/// missing or differs from `before`, the origin is uncertain. The result is then `None`, and the image must not be
/// used.
pub(super) fn origin_of_image(before: DataOrigin, after: Option<DataOrigin>) -> Option<DataOrigin> {
    (after == Some(before) || is_planted("state-origin-precedes-image")).then_some(before)
}

/// Image (a full copy of the data) that a replica has received and is installing.
pub(super) struct ReceivedImage {
    pub(super) source: NodeId,
    /// Where the sender's own data came from, as returned by [`origin_of_image`].
    pub(super) origin: DataOrigin,
    pub(super) index: u64,
    /// Whether the receiver must convert the data, because an earlier version of the program has written it.
    pub(super) is_converted: bool,
}

impl ReceivedImage {
    /// Returns the `DataOrigin` that the receiver records for the installed image: the node that the data came from,
    /// and the last hash of the data.
    pub(super) fn origin_of_copy(&self) -> DataOrigin {
        // The sender's data may itself be a copy from a third node, which no comparison of hashes has confirmed yet. In
        // that case, record the third node as the origin instead of the sender.
        let original = self.origin.copied_from;
        let witness = original
            .filter(|_| !is_planted("state-copy-of-copy-is-witness"))
            .unwrap_or(self.source);
        DataOrigin {
            // Do not record the data as a copy if its index is 0. No command has been applied to such data, so it
            // cannot have diverged from the other replicas.
            copied_from: (self.index > 0).then_some(witness),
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
        for last_hash in [LastHash::Known { id: 1, state: 7 }, LastHash::Missing] {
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
