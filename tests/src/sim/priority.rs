//! Leadership priorities, and the check that a member of the highest priority leads in the end.

use std::{collections::BTreeMap, time::Duration};

use rivven_raft::{
    NodeId,
    membership::{DEFAULT_PRIORITY, MAX_PRIORITY},
};
use tokio::time::sleep;

use super::{Chance, cluster::Cluster, run::CONVERGE_TIME};

/// Priority of each node; empty in runs without priorities.
pub type Priorities = BTreeMap<NodeId, u16>;

/// Time that a preferred node must be healthy before it is given leadership. It is as short as possible, for many
/// transfers during faults.
pub const HOLD: Duration = Duration::from_secs(1);

/// Priorities that are drawn: the limits, and values around the default.
const CHOICES: [u16; 5] = [
    0,
    DEFAULT_PRIORITY / 2,
    DEFAULT_PRIORITY,
    DEFAULT_PRIORITY * 2,
    MAX_PRIORITY,
];

/// Percentage of runs with priorities.
const PRIORITY_PERCENT: u64 = 40;

/// Time limit until a node of the highest priority leads, after all faults have ended: an election, the hold time,
/// and some failed transfers.
const LEAD_TIME: Duration = Duration::from_secs(30);

/// Time for which that leader must not change.
const STABLE_TIME: Duration = Duration::from_secs(5);

/// Random priorities for `nodes` nodes.
#[must_use]
pub fn draw(seed: u64, nodes: u64) -> Priorities {
    let mut chance = Chance::new(seed, 3);
    if !chance.percent(PRIORITY_PERCENT) {
        return Priorities::new();
    }
    let mut one = || chance.pick(&CHOICES).copied().unwrap_or(DEFAULT_PRIORITY);
    (1..=nodes).map(|node| (node, one())).collect()
}

/// Returns `true` if no other node has a higher priority than `leader`.
fn may_lead(priorities: &Priorities, leader: NodeId) -> bool {
    priorities.get(&leader) == priorities.values().max()
}

/// Restarts all machines, and checks that a node of the highest priority becomes and stays leader.
///
/// The restart is necessary because a leader remembers unstable members for its whole uptime, and may wait up to an
/// hour before it prefers them again.
pub async fn settle(cluster: &Cluster, chance: &mut Chance) {
    let world = cluster.world();
    let priorities = &world.priorities;
    if priorities.is_empty() {
        return;
    }
    cluster.kill_all().await;
    cluster.boot_all(chance).await;
    let preferred = |cluster: &Cluster| {
        let leader = cluster.leader().map(|host| host.id());
        leader.filter(|leader| may_lead(priorities, *leader))
    };
    cluster
        .until(LEAD_TIME, |cluster| preferred(cluster).is_some())
        .await;
    cluster.converge(CONVERGE_TIME).await;
    let leads = preferred(cluster);
    sleep(STABLE_TIME).await;
    if leads.is_none() || preferred(cluster) != leads {
        let leader = cluster.leader().map(|host| host.id());
        let text = format!("priority: {leads:?} led in peace, then {leader:?}, of {priorities:?}");
        world.trace.violation(text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_members_of_the_highest_priority_may_lead() {
        let priorities = Priorities::from([(1, 100), (2, 200), (3, 200)]);
        let may_lead = [1, 2, 3, 4].map(|leader| may_lead(&priorities, leader));
        assert_eq!(may_lead, [false, true, true, false]);
    }

    #[test]
    fn some_seeds_make_members_unequal_and_others_say_nothing() {
        let runs = (0..60).map(|seed| draw(seed, 3));
        let said: Vec<_> = runs.filter(|priorities| !priorities.is_empty()).collect();
        let unequal = said
            .iter()
            .filter(|said| said.values().min() != said.values().max());
        assert!((15..35).contains(&said.len()) && unequal.count() > 10, "{said:?}");
    }
}
