//! [`Pace`]: splits the controller's large commands into log entries that the links carry quickly.
//!
//! Writes and lease renewals wait behind each entry. On a slow link a whole command takes longer than a lease lasts, so
//! one failed node would take healthy ones down with it.

use std::time::Duration;

use rivven_partition::{MAX_CHANGES_PER_COMMAND, PartitionCommand};
use tokio::time::Instant;

/// Changes in the first entry, and the smallest size that a command is split into: about 14 kB.
const MIN_CHANGES: usize = 1024;

/// Time that the commit of an entry should take at most.
const TARGET: Duration = Duration::from_millis(200);

/// Size of the next entry, from the commits of consecutive rounds.
#[derive(Debug)]
pub struct Pace {
    changes: usize,
    /// Fastest commit. Round trips and syncs take their time at any size, so twice as long is always allowed.
    fastest: Duration,
}

impl Default for Pace {
    fn default() -> Self {
        Self {
            changes: MIN_CHANGES,
            fastest: Duration::MAX,
        }
    }
}

impl Pace {
    /// Commits `command` in parts, up to the first error. Each change is valid without the others.
    ///
    /// # Errors
    /// The error of `commit`.
    pub async fn propose<T, E, F: Future<Output = Result<T, E>>>(
        &mut self,
        command: PartitionCommand,
        commit: impl Fn(PartitionCommand) -> F,
    ) -> Result<(), E> {
        let PartitionCommand::ChangePartitions { starts, changes } = command else {
            return commit(command).await.map(drop);
        };
        let mut rest = changes.into_iter();
        while rest.len() > 0 {
            let changes: Vec<_> = rest.by_ref().take(self.changes).collect();
            let starts = starts.clone();
            let count = changes.len();
            let began = Instant::now();
            commit(PartitionCommand::ChangePartitions { starts, changes }).await?;
            self.observe(count, began.elapsed());
        }
        Ok(())
    }

    fn observe(&mut self, count: usize, took: Duration) {
        self.fastest = self.fastest.min(took);
        let allowed = TARGET.max(self.fastest.saturating_mul(2));
        let fit = count as u128 * allowed.as_micros() / took.as_micros().max(1);
        let fit = usize::try_from(fit).unwrap_or(usize::MAX);
        // The short rest of a command is no reason to shrink.
        let least = if took <= allowed {
            self.changes
        } else {
            MIN_CHANGES
        };
        // A link may pass a short burst faster than its rate.
        self.changes = fit.clamp(least, MAX_CHANGES_PER_COMMAND.min(self.changes * 4));
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::RefCell, collections::BTreeMap};

    use rivven_partition::{
        Liveness, NORMAL_WEIGHT, NodeAddrs, PartitionState, Registration, TopicSpec, place, reconcile,
    };
    use rivven_types::{BootEpoch, InstanceId, NodeId};
    use tokio::time::sleep;

    use super::*;

    /// Three live nodes, and a topic with `partitions` partitions on all of them.
    fn cluster(partitions: u32) -> (PartitionState, BTreeMap<NodeId, Liveness>) {
        let mut state = PartitionState::default();
        let apply = |state: &mut PartitionState, command| {
            state.apply(state.generation() + 1, command).unwrap();
        };
        for node in 1..=3_u8 {
            let addr = |port| format!("node{node}:{port}").parse().unwrap();
            let registration = Registration {
                node: node.into(),
                instance: InstanceId::from_random([node; 16]),
                boot_epoch: BootEpoch(1),
                addrs: NodeAddrs {
                    quic: addr(9093),
                    gossip: addr(7946),
                    admin: None,
                },
                zone: None,
                weight: NORMAL_WEIGHT,
                endpoints: BTreeMap::new(),
            };
            apply(&mut state, PartitionCommand::RegisterNode(registration));
        }
        let members = (1..=3).map(|node| (node, Liveness::Alive)).collect();
        for _round in 0..3 {
            for command in reconcile(&state, &members, 0) {
                apply(&mut state, command);
            }
        }
        let spec = TopicSpec::new(partitions).replication_factor(3);
        let command = place(&state, &members, "orders", &spec).unwrap();
        apply(&mut state, command);
        (state, members)
    }

    /// Commit times of a fail-over among 16,384 partitions, in ms. Asserts that the parts have the effect of the whole.
    async fn fail_over(latency_ms: u64, changes_per_ms: u64) -> Vec<u64> {
        let (mut whole, mut members) = cluster(16_384);
        members.insert(3, Liveness::Dead);
        let split = RefCell::new(whole.clone());
        let times = RefCell::new(Vec::new());
        let commit = async |part| {
            if let PartitionCommand::ChangePartitions { changes, .. } = &part {
                let ms = latency_ms + changes.len() as u64 / changes_per_ms;
                times.borrow_mut().push(ms);
                sleep(Duration::from_millis(ms)).await;
            }
            split.borrow_mut().apply(1000, part)
        };
        let mut pace = Pace::default();
        for _round in ["leaders", "in-sync replicas"] {
            for command in reconcile(&whole, &members, 0) {
                whole.apply(1000, command.clone()).unwrap();
                pace.propose(command, &commit).await.unwrap();
            }
        }
        assert_eq!(whole.map().leaders_of(3), 0);
        assert!(split.borrow().map() == whole.map());
        times.take()
    }

    #[tokio::test(start_paused = true)]
    async fn no_entry_occupies_a_slow_link_for_long() {
        let times = fail_over(5, 8).await;
        assert!(times.iter().all(|ms| *ms < 300), "{times:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn fast_links_get_few_entries_also_beside_a_slow_disk() {
        for (latency_ms, most) in [(5, 4), (400, 6)] {
            let times = fail_over(latency_ms, 1000).await;
            assert!(times.len() <= most, "{times:?}");
        }
    }
}
