//! Reports of partition leaders, and unclean elections by operators.

use std::sync::Arc;

use super::{
    Effect, PartitionState,
    change::{illegal, stale},
};
use crate::{
    InSyncReport, LeaderEpoch, MAX_REASON_LEN, MAX_UNCLEAN_RECORDS, PartitionChange, PartitionError, Rule,
    Start, Step, TopicId, UncleanElection,
    cell::{Cell, HandOver, Slot},
    ids::PartitionKey,
    map::history::Changed,
};

impl PartitionState {
    /// Applies a leader's report of in-sync replicas.
    pub(super) fn report_in_sync(
        &mut self,
        leader: Start,
        starts: &[Start],
        reports: Vec<InSyncReport>,
    ) -> Result<Effect, PartitionError> {
        let slot = self.check_start(leader)?;
        let mut confirmed = self.confirm(starts)?;
        confirmed.verifies = true;
        let keys = self.check_batch(reports.iter().map(|report| (report.topic, report.partition)))?;
        let mut cells = Vec::with_capacity(reports.len());
        for (key, report) in keys.into_iter().zip(reports) {
            let cell = self.led_by(key, leader, slot, report.leader_epoch)?;
            if report.partition_epoch != cell.partition_epoch {
                return Err(stale(key));
            }
            let change = PartitionChange {
                topic: report.topic,
                partition: report.partition,
                leader_epoch: report.leader_epoch,
                partition_epoch: report.partition_epoch,
                in_sync: report.in_sync,
                leader: Some(leader.node),
                step: Step::Stay,
            };
            let next = self.next_cell(key, cell, &change, &confirmed);
            cells.push((key, next.map_err(|rule| illegal(key, rule))?));
        }
        Ok(Effect {
            changed: self.replace(cells),
            ..Effect::none()
        })
    }

    /// Records that a leader has released partitions that it was asked to hand over.
    pub(super) fn release(
        &mut self,
        leader: Start,
        released: &[(TopicId, u32, LeaderEpoch)],
    ) -> Result<Effect, PartitionError> {
        let slot = self.check_start(leader)?;
        let keys = self.check_batch(released.iter().map(|(topic, partition, _)| (*topic, *partition)))?;
        let mut cells = Vec::with_capacity(released.len());
        for (key, (_, _, epoch)) in keys.into_iter().zip(released) {
            let cell = self.led_by(key, leader, slot, *epoch)?;
            let asked = cell.hand_over().filter(|asked| !asked.released);
            let asked = asked.ok_or(illegal(key, Rule::StepInOrder))?;
            let mut next = cell.clone();
            next.set_hand_over(Some(HandOver {
                released: true,
                ..asked
            }));
            next.partition_epoch = next.partition_epoch.next();
            cells.push((key, next));
        }
        Ok(Effect {
            changed: self.replace(cells),
            ..Effect::none()
        })
    }

    /// Partition at `key`, provided that the process `leader` leads it in this epoch.
    fn led_by(
        &self,
        key: PartitionKey,
        leader: Start,
        slot: Slot,
        epoch: LeaderEpoch,
    ) -> Result<&Cell, PartitionError> {
        let cell = self.cell_at(key)?;
        let led = cell.leader().filter(|replica| replica.slot == slot);
        let led = led.and_then(|replica| self.map.nodes.start_of(replica));
        if led != Some(leader) {
            return Err(illegal(key, Rule::ByLeader));
        }
        if cell.leader_epoch != epoch {
            return Err(stale(key));
        }
        Ok(cell)
    }

    /// Elects a replica that is not in sync, and records the election.
    pub(super) fn elect_unclean(&mut self, election: UncleanElection) -> Result<Effect, PartitionError> {
        let topic = election.topic;
        let partition = election.partition;
        let unknown = PartitionError::UnknownPartition { topic, partition };
        let key = PartitionKey::new(topic, partition).ok_or(unknown)?;
        if election.reason.len() > MAX_REASON_LEN {
            return Err(PartitionError::ReasonTooLong);
        }
        let slot = self.check_start(election.leader)?;
        let cell = self.cell_at(key)?;
        if cell.partition_epoch != election.partition_epoch {
            return Err(stale(key));
        }
        let at = cell.index_of(slot);
        let at = at.ok_or(illegal(key, Rule::InSyncWithinReplicas))?;
        if cell.failed(&self.map.nodes) & (1 << at) != 0 {
            return Err(illegal(key, Rule::NotFailed));
        }
        let mut next = cell.clone();
        if let Some(replica) = next.replicas.as_mut_slice().get_mut(at) {
            *replica = self.map.nodes.current_replica(slot);
        }
        next.in_sync = 1 << at;
        next.set_eligible(0);
        next.set_leader(Some(at));
        next.cleared = self.no_earlier_leader(cell, next.leader());
        // The epoch must change even if the leader stays the same process, since the in-sync data has changed.
        next.end_epoch();
        next.drop_outdated_marks(&self.map.nodes);
        next.partition_epoch = next.partition_epoch.next();
        let mut changed = self.replace(vec![(key, next)]);
        let records = Arc::make_mut(&mut self.map.unclean);
        let surplus = (records.len() + 1).saturating_sub(MAX_UNCLEAN_RECORDS);
        records.drain(..surplus);
        records.push(election);
        changed.push(Changed::Settings);
        Ok(Effect {
            changed,
            ..Effect::none()
        })
    }
}
