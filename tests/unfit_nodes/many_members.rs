//! Large clusters: the calls and handshakes that a change of the Raft leader causes.

use std::{collections::BTreeMap, time::Duration};

use rivven_cluster::{Cluster, Profile};
use rivven_sim::{Host, World};
use tokio::time::{Instant, sleep};

use crate::fitness_simulation::ms;

const VOTERS: usize = 5;

/// Time over which calls are counted.
const PERIOD: Duration = ms(2_400);

/// Calls that are made at fixed intervals, which are longer than [`PERIOD`], and the greetings with which they begin if
/// the voter is dead.
const RARE_CALLS: [&str; 3] = ["cluster.introduce", "raft.digest", "cluster.greet"];

/// Cluster without partitions or clients. Its first nodes are the voters.
struct LargeCluster {
    world: World,
    hosts: Vec<Host<Cluster>>,
}

impl LargeCluster {
    async fn start(world: World, members: u64) -> Self {
        world.set_profile(Profile::Lan);
        let hosts = world.cluster(members, |node| Cluster::start(node.config())).await;
        world.end_history();
        // Only a node that has asked for its duties can have a lease.
        for host in &hosts {
            drop(host.cluster().unwrap().partitions().local());
        }
        // The first lease is longer than the lasting one, and so are the intervals that follow from it.
        let cluster = Self { world, hosts };
        let map = || cluster.learner().partitions().assignments();
        while map().leader_lease().is_none() || map().longest_leader_lease_ms() > map().leader_lease_ms() {
            sleep(ms(100)).await;
        }
        cluster
    }

    fn learners(&self) -> &[Host<Cluster>] {
        &self.hosts[VOTERS..]
    }

    fn learner(&self) -> Cluster {
        self.learners()[0].cluster().unwrap()
    }

    fn leader(&self) -> &Host<Cluster> {
        let leader = self.learner().status().controller;
        self.hosts.iter().find(|host| Some(host.id()) == leader).unwrap()
    }

    /// Calls that a learner starts in a second of the next [`PERIOD`] on average, by method.
    async fn calls_per_second(&self) -> BTreeMap<&'static str, f64> {
        let share = 1.0 / self.learners().len() as f64 / PERIOD.as_secs_f64();
        let mut rates = BTreeMap::new();
        let mut add = |share: f64| {
            let learners = self.learners().iter();
            for (method, count) in learners.flat_map(|host| self.world.network().calls_of(host.id())) {
                *rates.entry(method).or_default() += share * count as f64;
            }
        };
        add(-share);
        sleep(PERIOD).await;
        add(share);
        rates.retain(|method, rate| *rate > 0.001 && !RARE_CALLS.contains(method));
        self.world
            .trace()
            .event(format_args!("calls of a learner: {rates:.2?}"));
        rates
    }

    /// Runs `change`, and checks that it takes one term, and that only the new leader dials the learners.
    async fn check_change_of_leader(&self, change: impl Future<Output = ()>) {
        let handshakes = |host: &Host<Cluster>| self.world.network().handshakes_of(host.id());
        let voters = &self.hosts[..VOTERS];
        let before: Vec<u64> = voters.iter().map(handshakes).collect();
        let term = self.learner().status().term;
        change.await;
        sleep(ms(1_000)).await;
        let mut by_leader = 0;
        let mut by_others = 0;
        for (voter, before) in voters.iter().zip(before) {
            match voter.id() == self.leader().id() {
                true => by_leader += handshakes(voter) - before,
                false => by_others += handshakes(voter) - before,
            }
        }
        let counts = format!("{by_leader} handshakes of the leader, {by_others} of the other voters");
        self.world.trace().event(format_args!("{counts}"));
        assert!((1..=self.hosts.len() as u64).contains(&by_leader), "{counts}");
        // Gossip now and then dials a random member.
        assert!(by_others < VOTERS as u64, "{counts}");
        assert_eq!(self.learner().status().term, term + 1);
    }

    /// Kills the leader while the learners get no CPU time, as on a machine that they all share.
    async fn kill_leader_on_a_busy_machine(&self) {
        let leader = self.leader();
        let writer = self.hosts.iter().find(|host| host.id() != leader.id()).unwrap();
        let begun = Instant::now();
        self.learners().iter().for_each(Host::pause);
        let write = async {
            sleep(ms(400)).await;
            self.learners().iter().for_each(Host::resume);
            writer.cluster().unwrap().kv().put("k", "v").await.unwrap();
            assert!(begun.elapsed() < ms(1_000), "{:?}", begun.elapsed());
        };
        tokio::join!(biased; leader.kill(), write);
    }
}

/// The cluster is idle for `age` before the first change.
fn changes_of_leader_cause_no_storm(members: u64, age: Duration) {
    rivven_sim::run(0, move |world| async move {
        let cluster = LargeCluster::start(world, members).await;
        sleep(age).await;
        let with_leader = cluster.calls_per_second().await;
        // A lease would need four renewals a second.
        assert!(
            (2.0..3.0).contains(&with_leader["raft.control-read-index"]),
            "{with_leader:.2?}"
        );

        cluster
            .check_change_of_leader(cluster.kill_leader_on_a_busy_machine())
            .await;
        cluster.check_change_of_leader(cluster.leader().stop()).await;

        // The last leader still answers the learners, so nothing but their own pace slows their calls down.
        let leader = cluster.leader().id();
        let others: Vec<_> = (1..=VOTERS as u64).filter(|voter| *voter != leader).collect();
        cluster.world.network().partition(&[leader], &others);
        sleep(ms(1_000)).await;
        let without_leader = cluster.calls_per_second().await;
        assert_eq!(cluster.learner().status().controller, None);
        let total = |rates: &BTreeMap<_, f64>| rates.values().sum::<f64>();
        // The margin allows for a call at the edge of the period.
        assert!(
            total(&without_leader) <= total(&with_leader) * 1.2,
            "{without_leader:.2?}, and with a leader {with_leader:.2?}"
        );
    });
}

#[test]
fn changes_of_leader_cause_no_storm_among_14_members() {
    changes_of_leader_cause_no_storm(14, Duration::ZERO);
}

#[test]
#[ignore = "takes minutes unless it is optimised"]
fn changes_of_leader_cause_no_storm_among_128_members() {
    // By then, the voters have closed the connections that they dialled while the learners joined.
    changes_of_leader_cause_no_storm(128, ms(40_000));
}
