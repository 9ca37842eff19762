//! Vote lease: a voter that has confirmed a leader grants no vote to another node until the lease expires. Lease
//! reads depend on it. Each voter names the length of its own lease, because the nodes' settings may differ.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use rivven_types::{NodeId, internal::lock};
use tokio::time::Instant;

use crate::{
    runtime::scope::ClockSpeed,
    types::{Membership, is_quorum},
    wire::WireVote,
};

/// Tenths of a lease that a leader uses. The rest allows for differences between clocks.
const SHARE: u32 = 9;

/// Vote lease of a node with lease reads enabled. A core that has just started does not know which leases were
/// granted before, so it assumes one that starts at that moment.
#[derive(Debug)]
pub(crate) struct VoteLease {
    lease: Duration,
    clock_speed: ClockSpeed,
    active_until: Mutex<Instant>,
    /// Latest answer of each follower to this node as its leader. Ended ones go when a new follower answers.
    grants: Mutex<BTreeMap<NodeId, Grant>>,
}

/// Lease that a follower has granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Grant {
    /// Vote of the leader that may rely on the lease.
    leader: WireVote,
    until: Instant,
}

impl VoteLease {
    /// Creates leases of this length, measured by a clock of this speed.
    pub(crate) fn new(lease: Duration, clock_speed: ClockSpeed) -> Self {
        Self {
            lease,
            clock_speed,
            active_until: Mutex::new(Instant::now() + clock_speed.real_time(lease)),
            grants: Mutex::default(),
        }
    }

    /// Records that `voter` granted `lease` in answer to a heartbeat that `leader` had `sent` then.
    pub(crate) fn record_grant(&self, voter: NodeId, leader: WireVote, sent: Instant, lease: Duration) {
        let until = sent + self.clock_speed.real_time(lease * SHARE / 10);
        let mut grants = self.grants();
        if grants.insert(voter, Grant { leader, until }).is_none() {
            grants.retain(|_, grant| Instant::now() < grant.until);
        }
    }

    /// Longest time since a quorum's confirmation for which `leader` may answer a lease read that has begun: the share
    /// of its own lease while the leases of a quorum run, otherwise zero.
    pub(crate) fn max_confirmation_age(&self, leader: WireVote, members: &Membership) -> Duration {
        let grants = self.grants();
        let now = Instant::now();
        let is_bound = |voter| {
            voter == leader.node
                || grants
                    .get(&voter)
                    .is_some_and(|grant| grant.leader == leader && now < grant.until)
        };
        if is_quorum(members, is_bound) {
            self.lease * SHARE / 10
        } else {
            Duration::ZERO
        }
    }

    /// Length of the leases that this node grants, in milliseconds.
    pub(crate) fn millis(&self) -> u32 {
        u32::try_from(self.lease.as_millis()).unwrap_or(u32::MAX)
    }

    /// Real duration of a lease, with regard to the speed of this node's clock.
    pub(crate) fn duration(&self) -> Duration {
        self.clock_speed.real_time(self.lease)
    }

    /// Starts the wait for earlier leases again, because a new core does not know of them.
    pub(crate) fn restart(&self) {
        let until = Instant::now() + self.duration();
        *lock(&self.active_until) = until;
    }

    /// Returns whether a lease from before the last start may still run.
    pub(crate) fn may_be_active(&self) -> bool {
        Instant::now() < *lock(&self.active_until)
    }

    fn grants(&self) -> MutexGuard<'_, BTreeMap<NodeId, Grant>> {
        lock(&self.grants)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        fabric,
        types::{self, Member},
    };

    #[tokio::test(start_paused = true)]
    async fn a_leader_relies_on_what_a_quorum_granted_to_it() {
        let ms = Duration::from_millis;
        let leases = VoteLease::new(ms(1_000), ClockSpeed::TRUE);
        let members = [1, 2, 3].map(|id| (id, Member::unbound(fabric::fabric_addr(id))));
        let members = Membership::new(vec![[1, 2, 3].into()], BTreeMap::from(members)).unwrap();
        let leader = |term| WireVote::from(types::vote(term, 1, true));
        let age = |term| leases.max_confirmation_age(leader(term), &members);
        assert_eq!(age(5), ms(0));
        leases.record_grant(2, leader(5), Instant::now(), ms(100));
        tokio::time::sleep(ms(89)).await;
        assert_eq!((age(5), age(6)), (ms(900), ms(0)));
        tokio::time::sleep(ms(1)).await;
        assert_eq!(age(5), ms(0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_promise_binds_for_one_lease_after_each_start() {
        let vote_lease = VoteLease::new(Duration::from_millis(100), ClockSpeed::TRUE);
        assert!(vote_lease.may_be_active());
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert!(!vote_lease.may_be_active());
        vote_lease.restart();
        tokio::time::sleep(Duration::from_millis(99)).await;
        assert!(vote_lease.may_be_active());
    }
}
