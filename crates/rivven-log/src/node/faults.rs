//! Reports to the health of the cluster what this node cannot store or serve although no replica has failed.

use std::io;

use rivven_cluster::HealthState;
use tokio::time::Instant;

use super::state::{Faults, Key, Node, lock};

impl Node {
    pub(super) fn note_refused_append(&self) {
        self.change_faults(|faults| faults.refused_append = Some(Instant::now()));
    }

    pub(super) fn note_refused_piece(&self) {
        self.change_faults(|faults| faults.refused_piece = Some(Instant::now()));
    }

    pub(super) fn note_unreadable(&self, key: Key, offset: u64, error: &io::Error) {
        self.change_faults(|faults| {
            let fault = || (offset, error.to_string());
            faults.unreadable.entry(key).or_insert_with(fault);
        });
    }

    pub(super) fn change_faults(&self, change: impl FnOnce(&mut Faults)) {
        let (mut faults, map) = (lock(&self.faults), self.partitions.assignments());
        change(&mut faults);
        let full = faults.refused_append.or(faults.refused_piece).map(|_| {
            "the disk of its logs is full; free some space there, or lower `x-retention-ms` of its topics"
                .to_owned()
        });
        let damaged = faults.unreadable.iter().find_map(|((topic, partition), (offset, error))| {
            let (topic, count) = (&map.topic_of(*topic)?.name, faults.unreadable.len());
            Some(format!(
                "the last copy of {topic}/{partition} cannot be read at offset {offset}: {error}; restore that file \
                 (unreadable replicas on this node: {count})"
            ))
        });
        let state = match (
            damaged.is_some() || faults.refused_append.is_some(),
            full.is_some(),
        ) {
            (true, _) => HealthState::Unhealthy,
            (false, true) => HealthState::Degraded,
            (false, false) => HealthState::Healthy,
        };
        let messages: Vec<String> = full.into_iter().chain(damaged).collect();
        self.cluster.set_plane_health(state, &messages.join("; "));
    }
}
