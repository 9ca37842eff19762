//! Tests of the connections between nodes: calls in both directions, replacement, shutdown.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering},
};

use futures_util::future::join_all;
use rivven_transport_rpc::{Caller, Outcome};

use super::*;
use crate::quic::hello::Purpose;

methods! {
    /// Records and returns its number.
    Mark = 0x8020, "mark", Raft, 16 => 16, u64 => u64;
    /// [`Mark`] over the bulk connection.
    BulkMark = 0x8021, "bulk-mark", Bulk, 16 => 16, u64 => u64;
}

/// Node with a record of the calls that its handlers have executed.
struct Marked {
    node: Node,
    executed: Arc<Mutex<Vec<(NodeId, u64)>>>,
}

impl Marked {
    fn start(identity: NodeIdentity, boot_epoch: u64) -> Self {
        let node = Node::start_at(identity, boot_epoch);
        let executed = Arc::<Mutex<Vec<_>>>::default();
        let marks = Arc::clone(&executed);
        let mark = move |caller: Caller, number: u64| {
            lock(&marks).push((caller.peer.node, number));
            async move { Ok(number) }
        };
        node.router.register::<Mark, _, _>(mark.clone());
        node.router.register::<BulkMark, _, _>(mark);
        Self { node, executed }
    }

    async fn mark(&self, to: NodeId, number: u64, bulk: bool) {
        let ctx = ctx(20_000);
        let answer = if bulk {
            self.node.call::<BulkMark>(to, &number, ctx).await
        } else {
            self.node.call::<Mark>(to, &number, ctx).await
        };
        assert_eq!(answer.unwrap(), number);
    }
}

/// Number of nodes that call each other at the same time.
const NODES: usize = 5;

/// Number of calls from each node to each other one, for each purpose.
const CALLS: u64 = 3;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_between_nodes_that_connect_simultaneously_are_executed_once() {
    let ca = authority();
    let nodes: Vec<_> = (1..=NODES)
        .map(|node| Marked::start(identity(&ca, node as NodeId), 1))
        .collect();
    let ids = || 1..=NODES as NodeId;
    for one in &nodes {
        for two in &nodes {
            introduce(&one.node, &two.node);
        }
    }
    let calls = nodes.iter().flat_map(|from| {
        let others = ids().filter(|to| *to != from.node.local().node);
        others.flat_map(move |to| (0..2 * CALLS).map(move |number| from.mark(to, number, number % 2 == 1)))
    });
    join_all(calls).await;
    for node in &nodes {
        let marks = lock(&node.executed);
        let distinct: BTreeSet<_> = marks.iter().collect();
        assert_eq!(distinct.len(), marks.len(), "a call was executed twice");
        assert_eq!(marks.len() as u64, 2 * CALLS * (NODES as u64 - 1));
        for other in ids().filter(|other| *other != node.node.local().node) {
            let connections = (node.node.connections(other), node.node.dialled(other));
            assert_eq!(connections, (2, 2), "main and bulk");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shutdown_under_load_leaves_no_call_with_an_unknown_outcome() {
    let ca = authority();
    let one = Marked::start(identity(&ca, 1), 1);
    let mut next = 0..;
    for boot_epoch in 1..=5 {
        let two = Marked::start(identity(&ca, 2), boot_epoch);
        introduce(&one.node, &two.node);
        one.mark(2, next.next().unwrap(), false).await;
        let numbers: Vec<_> = next.by_ref().take(16).collect();
        let leaving = &AtomicBool::new(false);
        let load = numbers.into_iter().map(|first| {
            let one = &one;
            async move {
                // The last number belongs to the refused call.
                let mut number = first * 1_000_000;
                loop {
                    number += 1;
                    // Calls after the shutdown cannot succeed, so they use a short timeout.
                    let time_limit = if leaving.load(Ordering::SeqCst) {
                        1_000
                    } else {
                        10_000
                    };
                    match one.node.call::<Mark>(2, &number, ctx(time_limit)).await {
                        Ok(_) => {}
                        Err(error) => return (number, error),
                    }
                }
            }
        });
        let shutdown = async {
            sleep(Duration::from_millis(50)).await;
            leaving.store(true, Ordering::SeqCst);
            two.node.shutdown(Duration::from_secs(10)).await;
        };
        let (refused, ()) = tokio::join!(join_all(load), shutdown);
        let executed: BTreeSet<_> = lock(&two.executed).iter().map(|(_, number)| *number).collect();
        assert_eq!(executed.len(), lock(&two.executed).len());
        for (refused, error) in refused {
            assert_eq!(error.outcome(), Outcome::NotDone, "{error}");
            assert!(!executed.contains(&refused), "{error}");
            let began = refused - refused % 1_000_000;
            assert!((began + 1..refused).all(|number| executed.contains(&number)));
            assert!(refused > began + 1, "there was no load: {error}");
        }
    }
}

#[tokio::test]
async fn a_replaced_connection_answers_the_calls_in_flight_while_new_calls_use_another() {
    let ca = authority();
    let events = Events::default();
    let one = Node::start(identity(&ca, 1));
    let two = quic_at(identity(&ca, 2), 1, &events).start().unwrap();
    introduce(&one, &two);
    let slow = one.call::<Sleep>(2, &300, ctx(10_000));
    let leaving = async {
        events.wait_for(&["began"]).await;
        one.shared.peer(2).unwrap().outdate(Purpose::Main);
        while one.dialled(2) < 2 {
            sleep(Duration::from_millis(1)).await;
        }
        echo(&one, 2, ctx(5_000)).await.unwrap();
        // The handler is still sleeping.
        assert_eq!(events.all(), ["began"]);
        assert_eq!(one.connections(2), 2);
    };
    let (slow, ()) = tokio::join!(slow, leaving);
    slow.unwrap();
    until("the end of the replaced connection", || one.connections(2) == 1).await;
}
