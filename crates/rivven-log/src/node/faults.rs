//! Reports storage faults to the cluster's health status: records that this node cannot store or serve, although no
//! replica has failed.

use rivven_cluster::{
    advice::{Action, ActionKind},
    monitoring::ProblemKind,
    topics::PartitionMap,
};
use rivven_types::internal::lock;
use tokio::time::Instant;

use super::{
    holes::{ACCEPTED_LOSS, accepted_losses, is_accepted},
    service::Advice,
    state::{Faults, Hole, Node},
};
use crate::store::Key;

/// Most holes that one message lists in its command to accept the loss.
const MAX_OFFERED: usize = 8;

impl Faults {
    /// Stops reporting the writes that a full disk has refused.
    pub(super) const fn end_refusals(&mut self) {
        self.refused_append = None;
        self.refused_piece = None;
    }
}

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
        let is_full = faults.refused_append.or(faults.refused_piece).is_some();
        let full = is_full.then(|| describe_full(&faults));
        let is_open = |((key, _), hole): &(&(Key, u64), &Hole)| {
            let (_, partition) = *key;
            hole.given_up.is_some() && !is_accepted(accepted_losses(&map, *key), partition, hole)
        };
        let holes = faults.holes.iter().filter(is_open);
        let mut holes: Vec<(Key, &Hole)> = holes.map(|((key, _), hole)| (*key, hole)).collect();
        let is_led = |(topic, partition): Key| {
            let leader = map.partition_of(topic, partition).and_then(|of| of.leader());
            leader == Some(self.cluster.me().node)
        };
        holes.sort_by_key(|(key, _)| !is_led(*key));
        let refuses = faults.refused_append.is_some()
            || holes.first().is_some_and(|(key, _)| is_led(*key))
            || faults.lost_files.keys().any(|key| self.is_last_copy(*key));
        let parts = [
            full,
            describe_lost_files(&map, &faults),
            describe_holes(&map, &holes),
            describe_not_set_aside(&map, &faults),
            describe_kept(&map, &faults),
        ];
        let mut advice = Advice::joined(parts.into_iter().flatten());
        self.service
            .note(ProblemKind::PlaneCannotServe, advice.take_if(|_| refuses));
        self.service.note(ProblemKind::PlaneImpaired, advice);
    }
}

fn describe_full(faults: &Faults) -> Advice {
    let mut advice = faults.warning.clone().unwrap_or_else(|| {
        let remedy = "free some space on its disk, or lower the retention of its topics. If `df -h` shows free space, \
                      check `df -i` and quotas";
        Advice::new(remedy.to_owned(), [Action::new(ActionKind::FreeSpace)])
    });
    advice.message.insert_str(0, "its store is full; ");
    advice
}

fn describe_lost_files(map: &PartitionMap, faults: &Faults) -> Option<Advice> {
    let name = faults.lost_files.keys().find_map(|key| name_of(map, *key))?;
    let count = faults.lost_files.len();
    let message = format!(
        "the files of its replica of {name} were deleted or replaced (such replicas: {count}), and it serves what it has \
         open. Keep it running until another replica is in sync. If none can be filled, stop the producers, copy the \
         records with a reader, and only then start the node again"
    );
    let give_up = Action::new(ActionKind::Restart).as_last_resort();
    Some(Advice::new(
        message,
        [Action::new(ActionKind::KeepRunning), give_up],
    ))
}

fn describe_not_set_aside(map: &PartitionMap, faults: &Faults) -> Option<Advice> {
    faults.not_set_aside.iter().find_map(|(key, attempt)| {
        let cause = &attempt.cause;
        let name = name_of(map, *key)?;
        let message = format!("{name} has records that its leader lacks, and stays out of sync: {cause}");
        Some(Advice::new(message, []))
    })
}

fn describe_kept(map: &PartitionMap, faults: &Faults) -> Option<Advice> {
    faults.kept.iter().find_map(|(key, remedy)| {
        let name = name_of(map, *key)?;
        let count = faults.kept.len();
        let message = format!(
            "its replica of {name} may have acknowledged records that the leader lacks (such replicas: {count}), and {}",
            remedy.message
        );
        Some(Advice::new(message, remedy.actions.clone()))
    })
}

fn name_of(map: &PartitionMap, (topic, partition): Key) -> Option<String> {
    Some(format!("{}/{partition}", map.topic_of(topic)?.name))
}

/// Advice about the first of `holes`. Its command accepts the loss of the holes in the same topic.
fn describe_holes(map: &PartitionMap, holes: &[(Key, &Hole)]) -> Option<Advice> {
    let &(key, Hole { offsets, cause, .. }) = holes.first()?;
    let (topic_id, partition) = key;
    let topic = &map.topic_of(topic_id)?.name;
    let accepted = accepted_losses(map, key);
    let of_topic = holes
        .iter()
        .filter(|((other_topic, _), _)| *other_topic == topic_id)
        .take(MAX_OFFERED);
    let entries = of_topic.map(|((_, partition), Hole { offsets, epoch, .. })| {
        format!("{partition}:{}-{}@{}", offsets.start, offsets.end - 1, epoch.0)
    });
    // Operators paste the command into a shell, so repeat only those parts of the setting that look like entries.
    let is_entry =
        |entry: &&str| !entry.is_empty() && entry.chars().all(|c| c.is_ascii_digit() || ":-@".contains(c));
    let earlier = accepted
        .split(',')
        .map(str::trim)
        .filter(is_entry)
        .map(str::to_owned);
    let entries: Vec<String> = earlier.chain(entries).collect();
    let accept = Action::new(ActionKind::ChangeTopic)
        .of_topic(topic.as_str())
        .setting(ACCEPTED_LOSS, entries.join(","));
    let message = format!(
        "{topic}/{partition} cannot be read at offset {} to {}, and no running replica has these records: {cause} \
         (unreadable ranges on this node: {}). Start or salvage the other replicas, or restore that file. Only if the \
         records are gone for good, accept the loss: `{}`",
        offsets.start,
        offsets.end - 1,
        holes.len(),
        accept.command().unwrap_or_default()
    );
    Some(Advice::new(message, [accept.as_last_resort()]))
}
