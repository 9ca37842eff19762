//! The rules of the cluster for one partition, as `docs/design/partition.md` states them.

use rivven_cluster::{LeaderEpoch, duties::Start, topics::PartitionEpoch};

/// `min-in-sync-replicas`.
pub(super) const MIN_IN_SYNC: usize = 2;

#[derive(Clone, Debug, PartialEq, Hash)]
pub(super) struct Map {
    pub(super) epoch: LeaderEpoch,
    pub(super) version: PartitionEpoch,
    pub(super) leader: Option<Start>,
    pub(super) in_sync: Vec<Start>,
    pub(super) eligible: Vec<Start>,
    /// Processes that the controller believes to run.
    pub(super) running: Vec<Start>,
}

impl Map {
    pub(super) fn new(starts: Vec<Start>) -> Self {
        Self {
            epoch: LeaderEpoch(1),
            version: PartitionEpoch(1),
            leader: Some(starts[0]),
            in_sync: starts.clone(),
            eligible: Vec::new(),
            running: starts,
        }
    }

    /// Applies a report, unless it is outdated.
    pub(super) fn report(&mut self, leader: Start, epoch: LeaderEpoch, followers: &[Start]) {
        let are_running = followers.iter().all(|start| self.running.contains(start));
        if (self.leader, self.epoch) == (Some(leader), epoch) && are_running {
            self.set_in_sync([&[leader], followers].concat());
        }
    }

    /// Notes the processes that run, and replaces a leader that does not. `choice` selects among the candidates.
    pub(super) fn observe(&mut self, running: Vec<Start>, choice: usize) {
        // A restarted replica stays in sync under its earlier start, until its leader reports.
        let current = |start: &Start| running.iter().copied().find(|other| other.node == start.node);
        let stays: Vec<Start> = self
            .in_sync
            .iter()
            .copied()
            .filter(|start| current(start).is_some())
            .collect();
        let eligible = self.eligible.iter().filter_map(current).take(1);
        let candidates: Vec<Start> = match stays.is_empty() {
            true => eligible.collect(),
            false => stays.iter().filter_map(current).collect(),
        };
        if self.leader.is_some_and(|leader| running.contains(&leader)) {
            self.set_in_sync(stays);
        } else if let Some(&next) = candidates.get(choice % candidates.len().max(1)) {
            let others = stays.into_iter().filter(|start| start.node != next.node);
            self.set_in_sync(others.chain([next]).collect());
            self.elect(Some(next));
        } else if self.leader.is_some() {
            self.elect(None);
        }
        self.running = running;
    }

    /// Hands the partition to another in-sync process, without a release.
    pub(super) fn move_leader(&mut self, choice: usize) {
        let next = self.in_sync[choice % self.in_sync.len()];
        if self.running.contains(&next) {
            self.elect(Some(next));
        }
    }

    /// Fails and repairs the replica of a follower. Returns whether it may delete its data.
    pub(super) fn discard(&mut self, follower: Start) -> bool {
        let is_other = |start: &Start| start.node != follower.node;
        if !self.leader.as_ref().is_some_and(is_other) {
            return false;
        }
        self.set_in_sync(self.in_sync.iter().copied().filter(is_other).collect());
        self.eligible.retain(is_other);
        self.elect(self.leader);
        true
    }

    /// Elects a replica that may lack committed records, as an operator can.
    pub(super) fn elect_unclean(&mut self, leader: Start) {
        self.in_sync = vec![leader];
        self.eligible.clear();
        self.elect(Some(leader));
    }

    fn elect(&mut self, leader: Option<Start>) {
        (self.leader, self.epoch.0, self.version.0) = (leader, self.epoch.0 + 1, self.version.0 + 1);
    }

    fn set_in_sync(&mut self, in_sync: Vec<Start>) {
        if in_sync == self.in_sync {
            return;
        }
        self.eligible.append(&mut self.in_sync);
        let has_left = |start: &Start| in_sync.iter().all(|other| other.node != start.node);
        self.eligible
            .retain(|start| in_sync.len() < MIN_IN_SYNC && has_left(start));
        (self.in_sync, self.version.0) = (in_sync, self.version.0 + 1);
    }
}
