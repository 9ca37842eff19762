//! Groups of workers on whole clusters with faults.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    reason = "written like a program of a user, which fails by panicking"
)]

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rivven_cluster::{Cluster, Consistency, StartError, TopicSpec};
use rivven_group::{Claim, GroupError, Groups, MemberId, PartitionId, Subscription};
use rivven_sim::{Faults, Host, World, run};
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const PARTITIONS: u32 = 4;

/// Last claim of a partition, and its last acknowledged offset.
#[derive(Default)]
struct Entry {
    claim: Weak<Claim>,
    token: u64,
    acknowledged: u64,
}

/// Observer of all workers.
#[derive(Clone, Default)]
struct Ledger(Arc<Mutex<BTreeMap<u32, Entry>>>);

impl Ledger {
    fn entry<T>(&self, number: u32, with: impl FnOnce(&mut Entry) -> T) -> T {
        with(self.0.lock().unwrap().entry(number).or_default())
    }

    fn tokens(&self) -> Vec<u64> {
        self.0.lock().unwrap().values().map(|entry| entry.token).collect()
    }

    /// Waits for further commits to a partition.
    async fn advances(&self, number: u32, commits: u64) {
        let before = self.entry(number, |entry| entry.acknowledged);
        while self.entry(number, |entry| entry.acknowledged) < before + commits {
            sleep(SECOND / 20).await;
        }
    }

    async fn all_advance(&self, within: Duration) {
        let all = futures_util::future::join_all((0..PARTITIONS).map(|number| self.advances(number, 2)));
        timeout(within, all).await.expect("a partition is idle");
    }

    async fn work(self, groups: Groups, name: String) {
        let group = groups.group("count").unwrap();
        let subscription = Subscription::topics(["jobs"]);
        loop {
            let Ok(mut worker) = group.join_as(&name, subscription.clone()).await else {
                continue;
            };
            let mut claims = FuturesUnordered::new();
            loop {
                tokio::select! {
                    biased;
                    claim = worker.next() => match claim {
                        Ok(claim) => claims.push(self.count(Arc::new(claim))),
                        Err(_) => return,
                    },
                    Some(_) = claims.next() => {}
                }
            }
        }
    }

    async fn count(&self, claim: Arc<Claim>) -> Result<(), GroupError> {
        let number = claim.partition().number;
        let acknowledged = self.entry(number, |entry| {
            assert!(
                entry.claim.upgrade().is_none_or(|other| other.check().is_err()),
                "two owners"
            );
            assert!(claim.token() >= entry.token, "a token went back");
            (entry.claim, entry.token) = (Arc::downgrade(&claim), claim.token());
            entry.acknowledged
        });
        let mut next = claim.offset().await?.unwrap_or_default().position;
        assert!(next >= acknowledged, "an offset went back");
        while timeout(SECOND / 4, claim.revoked()).await.is_err() {
            next += 1;
            claim.commit(next).await?;
            self.entry(number, |entry| entry.acknowledged = entry.acknowledged.max(next));
        }
        Ok(())
    }
}

/// Three nodes with a worker each, and a fourth worker on a client.
async fn start(world: &World) -> (Vec<Host<Cluster>>, Ledger) {
    let ledger = Ledger::default();
    let shared = ledger.clone();
    let nodes = world.cluster(3, move |node| {
        let ledger = shared.clone();
        async move {
            let cluster = Cluster::start(node.config()).await?;
            rivven_group::serve(&cluster).unwrap();
            node.spawn(ledger.work(Groups::from(&cluster), format!("node-{}", node.id())));
            Ok::<_, StartError>(cluster)
        }
    });
    let nodes = nodes.await;
    let topics = nodes[0].cluster().unwrap().partitions();
    topics
        .create_topic("jobs", TopicSpec::new(PARTITIONS))
        .await
        .unwrap();
    tokio::spawn(
        ledger
            .clone()
            .work(Groups::from(&world.client().await), "client".into()),
    );
    ledger.all_advance(10 * SECOND).await;
    (nodes, ledger)
}

/// Position of the coordinator among the nodes, which is the second byte of its key.
async fn coordinator(nodes: &[Host<Cluster>]) -> usize {
    let kv = nodes[0].cluster().unwrap().kv();
    let head = kv
        .get("rivven/group-coordinator", Consistency::Linearizable)
        .await;
    usize::from(head.unwrap().unwrap().value[1]) - 1
}

async fn survive_everything(world: World) {
    let (_, ledger) = start(&world).await;
    world
        .faults(Faults::everything().every(SECOND))
        .during(12 * SECOND)
        .await;
    ledger.all_advance(15 * SECOND).await;
}

async fn serve_while_sick(world: World) {
    let (_, ledger) = start(&world).await;
    let commit = move |_, _, number| {
        let ledger = ledger.clone();
        async move { timeout(10 * SECOND, ledger.advances(number, 1)).await }
    };
    world.faults(Faults::sick()).rounds(1, commit).await;
}

#[test]
fn a_partition_has_one_owner_and_keeps_its_offset_through_every_fault() {
    run(0..2, survive_everything);
}

#[test]
fn every_partition_is_worked_on_while_nodes_are_sick() {
    run(0..2, serve_while_sick);
}

#[test]
#[ignore = "takes many minutes without optimisation"]
fn groups_pass_more_seeds() {
    run(2..12, survive_everything);
    run(2..12, serve_while_sick);
}

#[test]
fn a_partition_moves_within_a_few_writes_or_after_one_session() {
    run(0, |world| async move {
        let (nodes, _) = start(&world).await;
        let join = async |groups: Groups| {
            let group = groups.group("timed").unwrap();
            group.join(Subscription::shards(2)).await.unwrap()
        };
        let mut stayer = join(Groups::from(&world.client().await)).await;
        let _kept = stayer.next().await.unwrap();
        let host = &nodes[(coordinator(&nodes).await + 1) % 3];
        for dies in [false, true] {
            let moving = stayer.next().await.unwrap();
            sleep(SECOND / 3).await;
            let began = Instant::now();
            tokio::spawn(async move { moving.revoked().await });
            let mut guest = join(Groups::from(&host.cluster().unwrap())).await;
            let claim = guest.next().await.unwrap();
            assert!(began.elapsed() < SECOND / 10, "joined in {:?}", began.elapsed());
            let began = Instant::now();
            let limit = if dies { 2 * SECOND } else { SECOND / 10 };
            if dies {
                host.kill().await;
            } else {
                tokio::spawn(async move { claim.revoked().await });
                guest.leave().await.unwrap();
            }
            let back = stayer.next().await.unwrap();
            assert!(began.elapsed() < limit, "replaced in {:?}", began.elapsed());
            // It is offered again for the next round.
            drop(back);
        }
    });
}

#[test]
fn a_cut_link_to_the_coordinator_interrupts_no_claim() {
    run(0, |world| async move {
        let (nodes, ledger) = start(&world).await;
        sleep(SECOND).await;
        let tokens = ledger.tokens();
        // Clients have the id 0.
        world
            .network()
            .partition(&[0], &[nodes[coordinator(&nodes).await].id()]);
        sleep(4 * SECOND).await;
        assert_eq!(ledger.tokens(), tokens);
        ledger.all_advance(10 * SECOND).await;
    });
}

#[test]
fn the_death_of_the_coordinator_moves_only_the_partition_of_its_own_worker() {
    run(0..2, |world| async move {
        let (nodes, ledger) = start(&world).await;
        sleep(SECOND).await;
        let before = ledger.tokens();
        let index = coordinator(&nodes).await;
        let killed = Instant::now();
        nodes[index].kill().await;
        ledger.all_advance(15 * SECOND).await;
        let moved = ledger
            .tokens()
            .into_iter()
            .zip(before)
            .filter(|(now, before)| now != before);
        assert_eq!(moved.count(), 1, "after {:?}", killed.elapsed());
    });
}

#[test]
fn a_join_that_began_at_a_silent_coordinator_is_answered_by_the_next() {
    run(0..2, |world| async move {
        let (mut nodes, _) = start(&world).await;
        let silent = nodes.remove(coordinator(&nodes).await);
        let groups = Groups::from(&nodes[0].cluster().unwrap());
        let group = groups.group("late").unwrap();
        silent.pause();
        let join = tokio::spawn(async move { group.join(Subscription::shards(1)).await });
        // Without a quorum nobody takes over, until the join has as many attempts in flight as it may.
        nodes[1].pause();
        sleep(3 * SECOND).await;
        nodes[1].resume();
        let kv = nodes[0].cluster().unwrap().kv();
        let is_replaced = async || {
            let head = kv.get("rivven/group-coordinator", Consistency::Stale).await;
            u64::from(head.unwrap().unwrap().value[1]) != silent.id()
        };
        while !is_replaced().await {
            sleep(SECOND / 20).await;
        }
        timeout(SECOND, join).await.unwrap().unwrap().unwrap();
    });
}

#[test]
fn the_worker_of_a_node_with_a_hung_disk_gives_way() {
    run(0, |world| async move {
        let (nodes, ledger) = start(&world).await;
        let index = (coordinator(&nodes).await + 1) % 3;
        nodes[index].hang_disk();
        let client = world.client().await;
        let group = Groups::from(&client).group("count").unwrap();
        let name = format!("node-{}", nodes[index].id());
        let gives_way = async {
            while group
                .describe()
                .await
                .unwrap()
                .iter()
                .any(|member| member.name == name)
            {
                sleep(SECOND / 4).await;
            }
        };
        timeout(15 * SECOND, gives_way).await.expect("the worker stays");
        ledger.all_advance(10 * SECOND).await;
    });
}

#[test]
fn a_dead_member_expires_although_the_coordinator_restarts_within_each_session() {
    run(0, |world| async move {
        let nodes = world.cluster(1, |node| async move {
            let cluster = Cluster::start(node.config()).await?;
            rivven_group::serve(&cluster).unwrap();
            Ok::<_, StartError>(cluster)
        });
        let node = nodes.await.remove(0);
        let group = Groups::from(&world.client().await).group("stalls").unwrap();
        let wanted = Subscription::shards(2).session(10 * SECOND);
        let dead = MemberId::new("dead");
        let alive = MemberId::new("alive");
        group.heartbeat(&dead, 0, Some(&wanted), None).await.unwrap();
        let mut seen = group.heartbeat(&alive, 0, Some(&wanted), None).await.unwrap();
        for _ in 0..4 {
            // The singleton loses its lease, and starts again on the same node.
            node.pause();
            sleep(2 * SECOND).await;
            node.resume();
            // A member keeps a quarter of its session after each start, which takes half a second.
            sleep(3 * SECOND + SECOND / 4).await;
            seen = group.heartbeat(&alive, seen.epoch, None, None).await.unwrap();
        }
        assert_eq!(seen.partitions.len(), 2, "{:?}", group.describe().await);
    });
}

#[test]
fn offsets_go_with_their_topic_and_idle_groups_expire_once_an_operator_opts_in() {
    run(0, |world| async move {
        let nodes = world.cluster(3, |node| async move {
            let cluster = Cluster::start(node.config()).await?;
            rivven_group::serve(&cluster).unwrap();
            Ok::<_, StartError>(cluster)
        });
        let nodes = nodes.await;
        let topics = nodes[0].cluster().unwrap().partitions();
        let groups = Groups::from(&world.client().await);
        let group = |name: &str| groups.group(name).unwrap();
        let kept = topics.create_topic("kept", TopicSpec::new(1)).await.unwrap();
        let gone = topics.create_topic("gone", TopicSpec::new(1)).await.unwrap();
        let offsets = [kept, gone].map(|topic| (PartitionId::of(topic, 0), 7.into()));
        for name in ["idle", "nightly", "reset", "running"] {
            group(name).reset(&offsets).await.unwrap();
        }
        group("orphan").reset(&offsets[1..]).await.unwrap();
        let mut running = group("running")
            .join(Subscription::topics(["kept"]))
            .await
            .unwrap();
        let _claim = running.next().await.unwrap();

        topics.delete_topic("gone").await.unwrap();
        sleep(15 * SECOND).await;
        let all = ["idle", "nightly", "reset", "running"];
        assert_eq!(groups.list().await.unwrap(), all);
        for name in all {
            assert_eq!(Vec::from_iter(group(name).offsets().await.unwrap()), offsets[..1]);
        }

        let setting = ("group-retention-time".to_owned(), Some("30s".to_owned()));
        topics.configure([setting].into()).await.unwrap();
        sleep(10 * SECOND).await;
        // The next coordinator continues with the marks, and one wrong clock expires nothing.
        let first = coordinator(&nodes).await;
        nodes[first].kill().await;
        nodes[first].boot().await;
        sleep(10 * SECOND).await;
        nodes[coordinator(&nodes).await].set_clock_offset_ms(3_600_000);
        sleep(6 * SECOND).await;
        assert_eq!(groups.list().await.unwrap(), all);
        nodes.iter().for_each(|node| node.set_clock_offset_ms(0));
        let nightly = group("nightly")
            .join(Subscription::topics(["kept"]))
            .await
            .unwrap();
        nightly.leave().await.unwrap();
        group("reset").reset(&offsets[..1]).await.unwrap();
        sleep(20 * SECOND).await;
        assert_eq!(groups.list().await.unwrap(), ["nightly", "reset", "running"]);
        sleep(25 * SECOND).await;
        assert_eq!(groups.list().await.unwrap(), ["running"]);
    });
}
