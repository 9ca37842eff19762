//! Calls that call back, calls across shards, and hot keys.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    reason = "written like a program of a user, which fails by panicking"
)]

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures_util::future::join_all;
use rivven_cluster::{
    Cluster, NodeId, StartError,
    calls::Requester,
    identity::Roles,
    shards::OwnerMethod,
    transport::{CallCtx, Rejection, methods},
};
use rivven_sim::{Host, World, run};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

/// Time after which the handler of a key that hangs ends.
const HANG: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Hops {
    /// Node that the handler calls, unless no hop is left.
    next: NodeId,
    left: u8,
    /// Whether each handler calls from a task that it spawns.
    spawns: bool,
}

methods! {
    /// Waits a moment, and calls its caller back.
    Hop = 0x8000, "test.hop", Client, 16 => 0, Hops => ();
    /// Takes a key, and whether its handler hangs.
    Take = 0x8001, "test.take", Client, 64 => 0, (String, bool) => (), Roles::ANY;
    /// Takes a key. Its owner calls 1,000 keys that hang.
    Announce = 0x8002, "test.announce", Client, 64 => 0, String => ();
}

impl OwnerMethod for Take {
    fn key((key, _): &Self::Request) -> impl AsRef<[u8]> {
        key
    }
}

impl OwnerMethod for Announce {
    fn key(key: &String) -> impl AsRef<[u8]> {
        key
    }
}

fn within(time: Duration) -> CallCtx {
    CallCtx::timeout(time)
}

async fn hop(here: NodeId, requester: Requester, hops: Hops) -> Result<(), Rejection> {
    sleep(SECOND / 10).await;
    let Some(left) = hops.left.checked_sub(1) else {
        return Ok(());
    };
    let back = Hops {
        next: here,
        left,
        ..hops
    };
    let call = async move { requester.call::<Hop>(hops.next, &back, within(60 * SECOND)).await };
    let answer = match hops.spawns {
        true => tokio::spawn(call).await.unwrap(),
        false => call.await,
    };
    answer.map_err(Rejection::maybe_executed)
}

/// Starts `count` chains of calls on each of two nodes at once. Returns how many have succeeded. The others must have been
/// refused before they began.
async fn bursts(world: &World, count: usize, left: u8, spawns: bool) -> usize {
    let hosts = world.cluster(3, |node| Cluster::start(node.config())).await;
    let nodes = [0, 1].map(|at| hosts[at].cluster().unwrap());
    for node in &nodes {
        let here = node.node_id();
        let handler = move |requester, hops| hop(here, requester, hops);
        node.router().serve(Hop, &Requester::from(node), handler);
    }
    let chain = async |number: usize| {
        let from = &nodes[number % 2];
        let next = from.node_id();
        let hops = Hops { next, left, spawns };
        from.call::<Hop>(3 - next, &hops, within(60 * SECOND)).await
    };
    let answers = join_all((0..2 * count).map(chain)).await;
    for error in answers.iter().filter_map(|answer| answer.as_ref().err()) {
        assert_eq!(error.code(), "overloaded");
    }
    answers.iter().flatten().count()
}

#[test]
fn long_chains_of_calls_back_do_not_deadlock() {
    run(0, async |world| {
        assert_eq!(bursts(&world, 400, 6, false).await, 800)
    });
}

#[test]
fn calls_back_from_spawned_tasks_do_not_deadlock() {
    run(0, async |world| {
        assert_eq!(bursts(&world, 400, 3, true).await, 800)
    });
}

#[test]
fn beyond_the_limits_only_outermost_calls_are_refused() {
    run(0, async |world| {
        let done = bursts(&world, 3_000, 1, false).await;
        assert!((2 * (256 + 1_024)..6_000).contains(&done), "{done}");
    });
}

/// Starts nodes that serve `Take` and `Announce`. Returns them with the number of handlers that have begun to hang.
async fn with_shards(world: &World, count: u64) -> (Vec<Host<Cluster>>, Arc<AtomicUsize>) {
    let hanging = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&hanging);
    let hosts = world.cluster(count, move |node| {
        let counter = Arc::clone(&counter);
        async move {
            let cluster = Cluster::start(node.config()).await?;
            let set = cluster.shards("set", 6, async |_| Ok(()))?;
            set.serve(Take, move |_, (_, hangs): (String, bool)| {
                counter.fetch_add(usize::from(hangs), Ordering::Relaxed);
                async move {
                    if hangs {
                        sleep(HANG).await;
                    }
                    Ok(())
                }
            })?;
            let requester = Requester::from(&cluster);
            set.serve(Announce, move |_, _| announce(requester.clone()))?;
            Ok::<_, StartError>(cluster)
        }
    });
    let hosts = hosts.await;
    // Lets the shards spread.
    sleep(20 * SECOND).await;
    (hosts, hanging)
}

async fn announce(requester: Requester) -> Result<(), Rejection> {
    let requests: Vec<_> = (0..1_000).map(|member| (member.to_string(), true)).collect();
    let mut calls = Vec::new();
    for request in &requests {
        calls.push(requester.call_owner::<Take>("set", request, within(5 * HANG)));
    }
    let answers: Result<Vec<()>, _> = join_all(calls).await.into_iter().collect();
    answers.map(drop).map_err(Rejection::maybe_executed)
}

#[test]
fn calls_between_shards_leave_each_node_its_own_calls() {
    run(0, async |world| {
        let (hosts, hanging) = with_shards(&world, 2).await;
        let nodes = [0, 1].map(|at| hosts[at].cluster().unwrap());
        // These rooms reach both nodes, so one handler calls the leader.
        let rooms = ["a", "b", "c", "d"].map(str::to_owned);
        let announcements = rooms
            .iter()
            .map(|room| nodes[0].call_owner::<Announce>("set", room, within(6 * HANG)));
        let writes = async {
            sleep(3 * SECOND).await;
            assert!(hanging.load(Ordering::Relaxed) > 2_000);
            for node in &nodes {
                node.kv()
                    .with_timeout(5 * SECOND)
                    .put("topic", "tea")
                    .await
                    .unwrap();
            }
        };
        let (answers, ()) = tokio::join!(join_all(announcements), writes);
        answers.into_iter().for_each(Result::unwrap);
    });
}

#[test]
fn a_hot_key_has_its_calls_in_flight_together_and_delays_no_other_key() {
    run(0, async |world| {
        let (_hosts, hanging) = with_shards(&world, 1).await;
        let client = world.client().await;
        let hot = ("hot".to_owned(), true);
        let hot_calls = (0..600).map(|_| client.call_owner::<Take>("set", &hot, within(10 * SECOND)));
        let others = async {
            sleep(2 * SECOND).await;
            assert_eq!(hanging.load(Ordering::Relaxed), 256);
            for key in 0..12 {
                let request = (key.to_string(), false);
                client
                    .call_owner::<Take>("set", &request, within(SECOND))
                    .await
                    .unwrap();
            }
        };
        tokio::join!(join_all(hot_calls), others);
    });
}
