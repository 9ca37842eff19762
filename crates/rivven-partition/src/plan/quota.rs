//! Quotas of preferred leaders.

use super::{layout::Layout, options::Role};
use crate::place::apportion::{Part, apportion};

/// Leader quota per slot, limited by the number of partitions that each node could lead.
pub(super) fn leaders(layout: &Layout, leads: &[u64], could: &[u64], total: u64) -> Vec<u64> {
    let hosts = layout.hosts.iter().zip(could);
    let parts: Vec<Part> = hosts
        .map(|(host, could)| Part {
            weight: if host.role == Role::Recipient {
                host.weight
            } else {
                0
            },
            cap: *could,
        })
        .collect();
    apportion(&parts, total, |at, whole| {
        leads.get(at).is_none_or(|count| *count <= whole)
    })
}
