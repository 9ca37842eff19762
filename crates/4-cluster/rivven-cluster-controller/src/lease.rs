//! [`LeaseKeeper`]: chooses the lease of partition leaders. Pure: state and time are arguments.

use std::time::Duration;

use rivven_partition::{LEADER_LEASE_MS, PartitionCommand, PartitionMap};
use tokio::time::Instant;

/// Slow answers of a quorum, less the fast ones, after which the lease is doubled.
const MAX_SLOW: u32 = 10;

/// Weight of an answer that takes more than half of the lease.
const VERY_SLOW: u32 = 4;

/// Interval at which a long round trip counts as a slow answer.
///
/// The controller decides many times a second after a fault. If each decision counted, the lease would double just when
/// the partitions of the distant node fail over, and delay that.
const ROUND_TRIP_INTERVAL: Duration = Duration::from_secs(1);

/// Longest lease that a slow quorum gets, in ms.
const MAX_DOUBLED_MS: u64 = 4 * LEADER_LEASE_MS;

/// Very fast answers in a row after which a lease beyond the default ends, since it delays every fail-over.
const MIN_FAST: u32 = 3;

/// Time after which a doubled lease ends.
const CALM: Duration = Duration::from_mins(10);

/// Shortest lease that survives an election: the longest election timeout and one renewal interval, which is a quarter
/// of that timeout.
pub const fn shortest_ms(election_timeout_max_ms: u64) -> u64 {
    election_timeout_max_ms.saturating_add(election_timeout_max_ms.div_ceil(4))
}

/// Time after which a lease that another node was granted has expired, although clocks run at different rates.
pub const fn outlast(lease_ms: u64) -> Duration {
    Duration::from_millis(lease_ms.saturating_add(lease_ms.div_ceil(10)))
}

/// Memory of the controller about leases. A new controller starts with an empty one, which only delays shorter leases.
#[derive(Debug, Default)]
pub struct LeaseKeeper {
    /// Generation of the last change of the lease, and the time at which this node learned of it.
    seen: Option<(u64, Instant)>,
    /// Slow answers of a quorum, less the fast ones.
    slow: u32,
    /// Very fast answers in a row.
    fast: u32,
    /// Time at which the lease was last too short, or of the first call.
    calm_since: Option<Instant>,
    /// Longest round trip from the controller to a node.
    round_trip: Duration,
    /// Time at which the round trip last counted as a slow answer.
    round_trip_counted: Option<Instant>,
}

impl LeaseKeeper {
    /// Sets the longest round trip from the controller to a node, for the next decisions.
    pub(crate) const fn set_round_trip(&mut self, round_trip: Duration) {
        self.round_trip = round_trip;
    }

    /// Next change of the lease, if one is due. `answered` is the time that a quorum took to confirm this controller,
    /// and `now` a time after `map` was read.
    pub fn decide(
        &mut self,
        map: &PartitionMap,
        shortest_ms: u64,
        (answered, now): (Duration, Instant),
    ) -> Option<PartitionCommand> {
        let Some(lease) = map.leader_lease() else {
            let minimum_ms = shortest_ms;
            let settled = None;
            return Some(PartitionCommand::SetLeaderLease { minimum_ms, settled });
        };
        let since = match self.seen {
            Some((changed, since)) if changed == lease.changed => since,
            _ => self.seen.insert((lease.changed, now)).1,
        };
        let longer = lease.longest_ms > map.leader_lease_ms();
        // Every lease that is longer than the current one was granted before the change, so it has expired.
        let expired = longer && now - since > outlast(lease.longest_ms);
        let settled = expired.then_some(lease.changed);
        let minimum_ms = self.minimum_ms(lease.minimum_ms, shortest_ms, (answered, now));
        let changes = settled.is_some() || minimum_ms != lease.minimum_ms;
        changes.then_some(PartitionCommand::SetLeaderLease { minimum_ms, settled })
    }

    /// Minimum of the lease. If a quorum answers slowly most of the time, it is doubled: leases that expire before they
    /// are renewed are worse than a slower fail-over.
    fn minimum_ms(&mut self, current_ms: u64, shortest_ms: u64, (answered, now): (Duration, Instant)) -> u64 {
        let current = Duration::from_millis(current_ms);
        let default_ms = LEADER_LEASE_MS.max(shortest_ms);
        let is_first = self.calm_since.is_none();
        let calm_since = *self.calm_since.get_or_insert(now);
        let latency = answered.max(self.round_trip_as_answer());
        self.fast = if latency * 16 < current {
            self.fast.saturating_add(1)
        } else {
            0
        };
        // An earlier controller may also have had a longer election timeout.
        if current_ms > default_ms && self.fast >= if is_first { 1 } else { MIN_FAST } {
            self.slow = 0;
            return shortest_ms.max((latency * 8).as_millis().try_into().unwrap_or(current_ms));
        }
        self.count_slow(current, answered, now);
        if self.slow >= MAX_SLOW {
            self.slow = 0;
            self.calm_since = Some(now);
            return current_ms.saturating_mul(2).min(MAX_DOUBLED_MS.max(shortest_ms));
        }
        if now - calm_since > CALM {
            return shortest_ms;
        }
        current_ms.max(shortest_ms)
    }

    /// Counts the answer of a quorum, and the round trip if it is due.
    fn count_slow(&mut self, lease: Duration, answered: Duration, now: Instant) {
        // A partition leader needs a round trip to the controller besides, and two renewals may follow each other.
        let weight = |latency: Duration| match latency {
            _ if latency * 2 > lease => VERY_SLOW,
            _ if latency * 4 > lease => 1,
            _ => 0,
        };
        let of_answer = weight(answered);
        let of_round_trip = weight(self.round_trip_as_answer());
        let is_due = self
            .round_trip_counted
            .is_none_or(|counted| now - counted >= ROUND_TRIP_INTERVAL);
        if of_round_trip > of_answer && is_due {
            self.round_trip_counted = Some(now);
            self.slow += of_round_trip;
        } else if of_round_trip > 0 || of_answer > 0 {
            self.slow += of_answer;
        } else {
            self.slow = self.slow.saturating_sub(1);
        }
    }

    /// Latency of an answer that needs as long a lease as the most distant node. That node needs a lease of two round
    /// trips, and an answer one of four times its latency.
    fn round_trip_as_answer(&self) -> Duration {
        self.round_trip / 2
    }
}

#[cfg(test)]
mod tests {
    use rivven_partition::{MAX_LEADER_LEASE_MS, PartitionState};

    use super::*;

    const SHORTEST: u64 = shortest_ms(300);
    const FAST: Duration = Duration::from_millis(1);

    /// Controller that applies its own decisions.
    struct World {
        state: PartitionState,
        keeper: LeaseKeeper,
        now: Instant,
    }

    impl World {
        /// Lets the controller decide after `passed`. Returns the lease, and the longest one that a leader may hold.
        fn after(&mut self, passed: Duration, answered: Duration) -> (u64, u64) {
            self.now += passed;
            let time = (answered, self.now);
            if let Some(command) = self.keeper.decide(self.state.map(), SHORTEST, time) {
                self.state.apply(self.state.generation() + 1, command).unwrap();
            }
            let map = self.state.map();
            (map.leader_lease_ms(), map.longest_leader_lease_ms())
        }

        fn configure(&mut self, value: Option<&str>) {
            let changes = [("leader-lease-ms".to_owned(), value.map(str::to_owned))].into();
            let command = PartitionCommand::Configure { topic: None, changes };
            self.state.apply(self.state.generation() + 1, command).unwrap();
        }
    }

    fn world() -> World {
        World {
            state: PartitionState::default(),
            keeper: LeaseKeeper::default(),
            now: Instant::now(),
        }
    }

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn successors_wait_for_an_earlier_lease_until_it_has_expired() {
        let mut world = world();
        assert_eq!(world.state.map().leader_lease_ms(), LEADER_LEASE_MS);
        assert_eq!(world.after(ms(0), FAST), (375, 2_000));
        assert_eq!(world.after(ms(0), FAST), (375, 2_000));
        assert_eq!(world.after(ms(2_200), FAST), (375, 2_000));
        assert_eq!(world.after(ms(1), FAST), (375, 375));
        world.configure(Some("5000"));
        assert_eq!(world.after(ms(0), FAST), (5_000, 5_000));
        world.configure(Some("1"));
        assert_eq!(
            world.after(ms(0), FAST),
            (375, 5_000),
            "never shorter than an election"
        );
        // A new controller does not know how long ago the change was.
        world.keeper = LeaseKeeper::default();
        assert_eq!(world.after(ms(5_501), FAST), (375, 5_000));
        assert_eq!(world.after(ms(5_501), FAST), (375, 375));
    }

    #[test]
    fn a_change_in_the_meantime_starts_the_wait_again() {
        let mut world = world();
        world.after(ms(0), FAST);
        world.after(ms(2_000), FAST);
        world.configure(Some("3000"));
        world.configure(Some("auto"));
        let outdated = PartitionCommand::SetLeaderLease {
            minimum_ms: SHORTEST,
            settled: Some(1),
        };
        world.state.apply(9, outdated).unwrap();
        assert_eq!(world.state.map().longest_leader_lease_ms(), 3_000);
        assert_eq!(world.after(ms(300), FAST), (375, 3_000));
        assert_eq!(world.after(ms(3_301), FAST), (375, 375));
    }

    #[test]
    fn a_slow_quorum_gets_longer_leases_until_it_is_fast_again() {
        let mut world = world();
        world.after(ms(0), FAST);
        let mut leases = |answers: u32, answered| {
            let leases = (0..answers).map(|_| world.after(ms(1_000), answered).0);
            leases.last().unwrap()
        };
        assert_eq!(leases(9, ms(150)), 375);
        assert_eq!(leases(1, FAST), 375);
        assert_eq!(leases(1, ms(150)), 375);
        assert_eq!(leases(1, ms(150)), 750);
        assert_eq!(leases(10, ms(200)), 1_500);
        assert_eq!(leases(10, ms(200)), 1_500, "long enough");
        assert_eq!(leases(3, ms(900)), 3_000);
        assert_eq!(leases(20, ms(5_000)), 8_000, "the longest");
        assert_eq!(leases(2, ms(400)), 8_000);
        assert_eq!(leases(1, ms(400)), 3_200, "still long enough");
        assert_eq!(leases(1, FAST), 375, "a long lease ends soon");
        assert_eq!(leases(3, ms(200)), 750);
        assert_eq!(leases(600, FAST), 750);
        assert_eq!(leases(1, FAST), 375);
    }

    #[test]
    fn a_distant_node_doubles_the_lease_after_nine_seconds_however_often_the_controller_decides() {
        for interval_ms in [10, 1_000] {
            let mut world = world();
            world.after(ms(0), FAST);
            world.keeper.set_round_trip(ms(250));
            let is_doubled = |_: &u64| world.after(ms(interval_ms), FAST).0 == 750;
            let earlier_decisions = (0..10_000).find(is_doubled).unwrap();
            assert_eq!(earlier_decisions * interval_ms, 9_000);
        }
    }

    #[test]
    fn the_lease_of_a_controller_with_longer_timeouts_ends_with_its_term() {
        let mut world = world();
        let time = (FAST, world.now);
        let wan = LeaseKeeper::default().decide(world.state.map(), shortest_ms(4_000), time);
        world.state.apply(1, wan.unwrap()).unwrap();
        assert_eq!(world.after(ms(0), FAST), (375, 5_000));
        world.after(ms(0), FAST);
        assert_eq!(world.after(ms(5_501), FAST), (375, 375));
    }

    #[test]
    fn every_election_timeout_has_a_lease() {
        assert_eq!(shortest_ms(4_000), 5_000);
        assert!(shortest_ms(60_000) <= MAX_LEADER_LEASE_MS);
    }
}
