//! Reports to the health of the cluster what this node cannot store or serve although no replica has failed.

use rivven_cluster::{HealthState, PartitionMap};
use tokio::time::Instant;

use super::{
    holes::{ACCEPTED_LOSS, accepted_losses, is_accepted},
    state::{Faults, Hole, Key, Node, lock},
};

/// Maximum number of holes that one message offers to accept.
const MAX_OFFERED: usize = 8;

impl Node {
    pub(super) fn note_refused_append(&self) {
        self.change_faults(|faults| faults.refused_append = Some(Instant::now()));
    }

    pub(super) fn note_refused_piece(&self) {
        self.change_faults(|faults| faults.refused_piece = Some(Instant::now()));
        self.begin_upkeep_early();
    }

    pub(super) fn change_faults(&self, change: impl FnOnce(&mut Faults)) {
        let mut faults = lock(&self.faults);
        let map = self.partitions.assignments();
        change(&mut faults);
        let full = faults.refused_append.or(faults.refused_piece).map(|_| {
            let remedy = "free some space on its disk, or lower the retention of its topics";
            format!(
                "its store is full; {}",
                faults.warning.as_deref().unwrap_or(remedy)
            )
        });
        let is_open = |((key, _), hole): &(&(Key, u64), &Hole)| {
            hole.given_up.is_some() && !is_accepted(accepted_losses(&map, *key), key.1, hole)
        };
        let holes = faults.holes.iter().filter(is_open);
        let mut holes: Vec<(Key, &Hole)> = holes.map(|((key, _), hole)| (*key, hole)).collect();
        let is_led = |(topic, partition): Key| {
            let leader = map.partition_of(topic, partition).and_then(|of| of.leader());
            leader == Some(self.cluster.me().node)
        };
        holes.sort_by_key(|(key, _)| !is_led(*key));
        let kept = faults
            .not_set_aside
            .iter()
            .find_map(|((topic, partition), (_, cause))| {
                let topic = &map.topic_of(*topic)?.name;
                Some(format!(
                    "{topic}/{partition} has records that its leader lacks, and stays out of sync: {cause}"
                ))
            });
        let undeleted = faults.kept.iter().find_map(|((topic, partition), remedy)| {
            let topic = &map.topic_of(*topic)?.name;
            let count = faults.kept.len();
            Some(format!(
                "its replica of {topic}/{partition} may have acknowledged records that the leader lacks (such replicas: \
                 {count}), and {remedy}"
            ))
        });
        let deleted = faults.lost_files.keys().find_map(|(topic, partition)| {
            let topic = &map.topic_of(*topic)?.name;
            let count = faults.lost_files.len();
            Some(format!(
                "the files of its replica of {topic}/{partition} were deleted or replaced (such replicas: {count}), and it \
                 serves what it has open. Keep it running until another replica is in sync. If none can be filled, stop \
                 the producers, copy the records with a reader, and only then start the node again"
            ))
        });
        let refuses = faults.refused_append.is_some()
            || holes.first().is_some_and(|(key, _)| is_led(*key))
            || faults.lost_files.keys().any(|key| self.is_last_copy(*key));
        let messages: Vec<String> = [full, deleted, describe(&map, &holes), kept, undeleted]
            .into_iter()
            .flatten()
            .collect();
        let state = match (refuses, messages.is_empty()) {
            (true, _) => HealthState::Unhealthy,
            (false, false) => HealthState::Degraded,
            (false, true) => HealthState::Healthy,
        };
        self.cluster.set_plane_health(state, &messages.join("; "));
    }
}

/// Message about the first of these holes, with the command that accepts the loss of those in its topic.
fn describe(map: &PartitionMap, holes: &[(Key, &Hole)]) -> Option<String> {
    let &(key, Hole { offsets, cause, .. }) = holes.first()?;
    let topic = &map.topic_of(key.0)?.name;
    let partition = key.1;
    let accepted = accepted_losses(map, key);
    let of_topic = holes
        .iter()
        .filter(|(other, _)| other.0 == key.0)
        .take(MAX_OFFERED);
    let entries = of_topic.map(|((_, partition), Hole { offsets, epoch, .. })| {
        format!("{partition}:{}-{}@{}", offsets.start, offsets.end - 1, epoch.0)
    });
    // The command is copied to a shell, so it repeats only what looks like an entry.
    let is_entry =
        |entry: &&str| !entry.is_empty() && entry.chars().all(|c| c.is_ascii_digit() || ":-@".contains(c));
    let earlier = accepted
        .split(',')
        .map(str::trim)
        .filter(is_entry)
        .map(str::to_owned);
    let entries: Vec<String> = earlier.chain(entries).collect();
    Some(format!(
        "{topic}/{partition} cannot be read at offset {} to {}, and no running replica has these records: {cause} \
         (unreadable ranges on this node: {}). Start or salvage the other replicas, or restore that file. Only if the \
         records are gone for good, accept the loss: `rivven-node topic change {topic} --set {ACCEPTED_LOSS}={}`",
        offsets.start,
        offsets.end - 1,
        holes.len(),
        entries.join(",")
    ))
}
