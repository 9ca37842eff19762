//! Election among replicas that may have lost data in a crash, when no intact one can lead.
//!
//! Follows the unclean recovery of Kafka's KIP-966, with one deviation: it does not wait for every replica that was in
//! sync. Two suffice, because one damaged disk leaves the other complete.

use std::cmp::Reverse;

use super::view::{Availability, View};
use crate::{
    NodeStatus, Position,
    cell::{Cell, Replica},
};

impl View<'_> {
    /// Index of the unverified replica with the most data, unless another replica must be heard first.
    ///
    /// The election waits for nodes that are not known to be gone. A single replica also waits for those that are gone
    /// or failed, unless its program reports no positions: then no later election would know more.
    ///
    /// A replica that lacks data counts as heard, but is not elected, nor is one that ends before data that another
    /// knows as acknowledged.
    pub(super) fn best_unverified(&self, cell: &Cell) -> Option<usize> {
        let nodes = &self.map.nodes;
        let failed = cell.failed(nodes);
        let is_member = |slot| {
            nodes
                .at(slot)
                .is_some_and(|node| node.status != NodeStatus::Removed)
        };
        let retained = cell.bits(|replica| nodes.is_same_disk(replica) && is_member(replica.slot));
        let witnesses = (cell.in_sync | cell.eligible()) & retained;
        // A node sends all its positions before it registers.
        let is_back =
            |replica: Replica| self.confirms(replica) && !nodes.is_unverified(self.of(replica.slot).replica);
        let heard = witnesses & cell.unverified(nodes) & !failed & cell.bits(is_back);
        let missing = witnesses & !heard;
        let gone = cell.bits(|replica| self.of(replica.slot).availability == Availability::Gone);
        if missing & !gone & !failed != 0 {
            return None;
        }
        let may_be_whole = |replica: &Replica| {
            let position = cell.position(replica.slot, nodes).unwrap_or(Position::EMPTY);
            cell.lacking(nodes)
                .all(|(slot, acknowledged)| slot != replica.slot && position >= acknowledged)
        };
        let best = cell.among(heard).filter(may_be_whole).min_by_key(|replica| {
            let slot = replica.slot;
            let is_leaving = self.of(slot).availability == Availability::Leaving;
            let has_led = cell.leader() == Some(*replica);
            let position = cell.position(slot, nodes);
            (Reverse(position), is_leaving, !has_led, self.leader_load(slot))
        })?;
        let waits = missing != 0 && heard.count_ones() == 1 && cell.position(best.slot, nodes).is_some();
        cell.index_of(best.slot).filter(|_| !waits)
    }
}
