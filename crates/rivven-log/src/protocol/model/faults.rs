//! Faults of the model.

use super::{Disk, World, index};

pub(super) const NAMES: [&str; 10] = [
    "power cut",
    "power cut in a write",
    "blackout",
    "pause",
    "cut from the controller",
    "cut from the replicas",
    "slow",
    "full disk",
    "damage",
    "moved leader",
];

impl World {
    /// Causes about two faults in a second, half of them at the leader.
    pub(super) fn draw_fault(&mut self) {
        if !self.random.happens(0.02) {
            return;
        }
        let any = self.choose(self.hosts.len());
        let choice = self.choose(60);
        let leader = self.map.leader.filter(|_| self.random.happens(0.5));
        let node = leader.map_or(any, index);
        let name = NAMES[self.choose(NAMES.len())];
        let until = self.step + self.random.below(150);
        let host = &mut self.hosts[node];
        match name {
            "power cut" => self.cut_power(node),
            "power cut in a write" => host.disk.contents().fails_after = Some(self.random.below(4)),
            "blackout" => (0..self.hosts.len()).for_each(|node| self.cut_power(node)),
            "pause" => host.paused = host.paused.max(until),
            "cut from the controller" => host.cut_from_controller = until,
            "cut from the replicas" => host.cut_from_replicas = until,
            "slow" => host.slow = until,
            "full disk" => host.full = until,
            "damage" => {
                if !self.map.discard(super::start(node as u64, host.boots)) {
                    return;
                }
                (host.disk, host.process) = (Disk::default(), None);
            }
            _ => self.map.move_leader(choice),
        }
        self.history.count(name);
    }

    pub(super) fn cut_power(&mut self, node: usize) {
        let host = &mut self.hosts[node];
        (host.process, host.paused, host.off) = (None, 0, self.step + self.random.below(100));
        host.disk.cut_power(&mut self.random);
    }
}
