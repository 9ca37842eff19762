//! Rules for the *source* of a refill: which replicas may send the image, and whose copy the new data is.

use rivven_cluster::NodeId;

use super::interruption::Interruption;
use crate::{local::Reports, state::planted::is_planted, wire::DataOrigin};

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
                !matches!(interruption, Interruption::Outvoted(majority) if !majority.contains(node))
                    || is_planted("state-outvoted-copies-anyone");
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

/// Node whose copy an image of `source` at `index` counts as in comparisons. `origin` is that of the source's data.
pub(super) fn copied_from(source: NodeId, origin: DataOrigin, index: u64) -> Option<NodeId> {
    // If the source is itself an unconfirmed copy, the new data counts as a copy of the original.
    let original = origin.copied_from;
    let witness = original
        .filter(|_| !is_planted("state-copy-of-copy-is-witness"))
        .unwrap_or(source);
    // Before its first command, the data cannot have drifted from that of the others.
    Some(witness).filter(|_| index > 0)
}
