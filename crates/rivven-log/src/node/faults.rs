//! Reports to the health of the cluster what this node cannot serve although no replica has failed.

use std::io;

use tokio::time::Instant;

use super::state::{Faults, Key, Node, lock};

impl Node {
    pub(super) fn note_full_disk(&self) {
        self.change_faults(|faults| faults.refused_at = Some(Instant::now()));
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
        let full = faults.refused_at.map(|_| {
            "the disk of its logs is full, so it refuses appends; free some space, or lower the retention"
                .to_owned()
        });
        let damaged = faults.unreadable.iter().find_map(|((topic, partition), (offset, error))| {
            let (topic, count) = (&map.topic_of(*topic)?.name, faults.unreadable.len());
            Some(format!(
                "the last copy of {topic}/{partition} cannot be read at offset {offset}: {error}; restore that file \
                 (unreadable replicas on this node: {count})"
            ))
        });
        let messages = full.into_iter().chain(damaged);
        self.cluster
            .set_plane_problem(messages.reduce(|first, second| format!("{first}; {second}")));
    }
}
