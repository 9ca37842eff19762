//! A protocol of a user that calls through a `Requester`, on nodes and in clients.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "written like a program of a user, which fails by panicking"
)]

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use rivven_cluster::{
    Cluster, NodeId, Outcome, TopicSpec,
    calls::{Requester, Retry},
    identity::Roles,
    transport::{CallCtx, CallError, Rejection, methods},
};
use rivven_sim::{Host, World, run};
use tokio::time::{Instant, sleep};

use crate::stock::{Stock, stock};

const TIMEOUT: Duration = Duration::from_secs(60);

methods! {
    /// Is refused twice with the code in the request, and then served.
    Busy = 0x8000, "test.busy", Client, 64 => 16, String => (), Roles::ANY;
    /// Is never answered.
    Hang = 0x8001, "test.hang", Client, 16 => 16, () => (), Roles::ANY;
}

async fn start(world: &World) -> Vec<Host<Cluster>> {
    let hosts = world.cluster(3, |node| Cluster::start(node.config())).await;
    let calls = Arc::new(AtomicU32::new(0));
    for host in &hosts {
        let router = host.cluster().unwrap().router();
        let calls = Arc::clone(&calls);
        router.register_guarded::<Busy, _, _>(move |_, code| {
            let is_served = calls.fetch_add(1, Ordering::Relaxed) % 3 == 2;
            async move { is_served.then_some(Ok(())).ok_or(Rejection::new(code, "busy")) }
        });
        router.register::<Hang, _, _>(|_, ()| pending());
    }
    hosts
}

#[test]
fn calls_that_a_node_refuses_for_its_load_are_repeated() {
    run(0, async |world| {
        let hosts = start(&world).await;
        let node = hosts[0].cluster().unwrap();
        node.partitions()
            .create_topic("t", TopicSpec::new(1))
            .await
            .unwrap();
        let client = world.client().await;
        let ctx = CallCtx::timeout(TIMEOUT);
        for code in ["request-quota", "overloaded"].map(str::to_owned) {
            client.call_any::<Busy>(&code, ctx).await.unwrap();
            for requester in [Requester::from(&node), Requester::from(&client)] {
                let id = requester.find_partition("t", 0).await.unwrap();
                assert_eq!(requester.partition_count("t", id).await, Ok(1));
                requester.call_leader::<Busy>("t", 0, &code, ctx).await.unwrap();
                let attempt = || requester.call::<Busy>(2, &code, ctx);
                requester
                    .retry(&mut Retry::until(ctx.deadline), attempt)
                    .await
                    .unwrap();
            }
        }
        let code = "sold-out".to_owned();
        let refused = Requester::from(&client)
            .call_leader::<Busy>("t", 0, &code, ctx)
            .await;
        assert_eq!(refused.unwrap_err().code(), code);
    });
}

#[test]
fn the_call_of_the_manual_is_repeated_after_its_own_code() {
    run(0, async |world| {
        let hosts = start(&world).await;
        let opens = Instant::now() + Duration::from_secs(2);
        for host in &hosts {
            let router = host.cluster().unwrap().router();
            router.register::<Stock, _, _>(move |_, _| async move {
                let closed = Rejection::new("stocktaking", "come back later");
                (Instant::now() >= opens).then_some(7).ok_or(closed)
            });
        }
        let node = hosts[0].cluster().unwrap();
        node.partitions()
            .create_topic("stock", TopicSpec::new(1))
            .await
            .unwrap();
        assert_eq!(stock(&Requester::from(&node), "tea").await.unwrap(), 7);
    });
}

/// Fate of a node that gets a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Survives,
    Ends,
    Restarts,
}

/// Sends a request to nodes 1 and 2, which do not answer it. Returns whether it is then sent to node 3.
async fn reaches_the_third_node(world: World, fate: Fate, change: fn(Retry) -> Retry) -> bool {
    let hosts = start(&world).await;
    let requester = Requester::from(&world.client().await);
    let deadline = Instant::now() + TIMEOUT;
    let mut retry = change(Retry::until(deadline).idempotent());
    let call = async |node: NodeId, host: &Host<Cluster>| {
        if node == 3 {
            return Ok(());
        }
        if node == 2 && fate == Fate::Restarts {
            hosts[0].boot().await;
        }
        let given_up = async {
            sleep(Duration::from_millis(500)).await;
            if fate != Fate::Survives {
                host.kill().await;
            }
            let cause = "it does not answer".to_owned();
            Err(CallError::MaybeExecuted { node, cause })
        };
        let hanging = async {
            let _ = requester.call::<Hang>(node, &(), CallCtx::until(deadline)).await;
            pending().await
        };
        tokio::select! {
            biased;
            result = given_up => result,
            result = hanging => result,
        }
    };
    let mut next = 0;
    let attempt = || {
        next += 1;
        call(hosts[next - 1].id(), &hosts[next - 1])
    };
    let result = requester.retry(&mut retry, attempt).await;
    assert_eq!(retry.outcome(), Outcome::Unknown);
    result.is_ok()
}

#[test]
fn a_request_with_which_two_nodes_have_ended_is_sent_to_no_other() {
    run(0, async |world| {
        assert!(!reaches_the_third_node(world, Fate::Ends, |retry| retry).await)
    });
}

#[test]
fn a_node_that_has_restarted_since_still_counts_as_lost() {
    run(0, async |world| {
        assert!(!reaches_the_third_node(world, Fate::Restarts, |retry| retry).await)
    });
}

#[test]
fn nodes_that_only_do_not_answer_a_request_do_not_stop_it() {
    run(0, async |world| {
        assert!(reaches_the_third_node(world, Fate::Survives, |retry| retry).await)
    });
}

#[test]
fn a_request_that_cannot_end_nodes_goes_on_without_them() {
    run(0, async |world| {
        assert!(reaches_the_third_node(world, Fate::Ends, Retry::despite_lost_nodes).await);
    });
}
