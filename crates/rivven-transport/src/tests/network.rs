//! Tests of the behaviour that all networks share.

use std::{io, time::Duration};

use bytes::Bytes;
use rivven_transport_rpc::{
    CallError, MemoryNetwork, Method, Outcome, PeerStatus, Router, TransferCtx, Transport, methods,
};
use tokio::time::sleep;

use super::{
    BulkEcho, Echo, Events, Fail, Sleep, authority, ctx, echo, first_start, identity, introduce, quic,
    router, transfers,
};
use crate::{
    NodeId,
    identity::{Role, Roles},
};

/// Starts nodes 1 and 2 with these handlers on a new network.
pub(crate) type Start = fn([Router; 2]) -> [Transport; 2];

pub(crate) fn in_memory([one, two]: [Router; 2]) -> [Transport; 2] {
    let network = MemoryNetwork::new();
    [(1, one), (2, two)].map(|(node, router)| network.join(first_start(node), router).unwrap())
}

pub(crate) fn on_loopback([one, two]: [Router; 2]) -> [Transport; 2] {
    let ca = authority();
    let start = |node, router| quic(identity(&ca, node)).router(router).start().unwrap();
    let [one, two] = [start(1, one), start(2, two)];
    introduce(&one, &two);
    introduce(&two, &one);
    [one, two]
}

/// Makes two tests of each function: in memory with simulated time, and over QUIC on loopback.
macro_rules! on_both_networks {
    ($($check:ident)*) => {
        mod in_memory {$(
            #[tokio::test(start_paused = true)]
            async fn $check() {
                super::$check($crate::tests::network::in_memory).await;
            }
        )*}

        mod on_loopback {$(
            #[tokio::test]
            async fn $check() {
                super::$check($crate::tests::network::on_loopback).await;
            }
        )*}
    };
}
pub(crate) use on_both_networks;

on_both_networks! {
    every_class_is_answered_in_both_directions
    each_failure_tells_whether_the_peer_has_acted
    a_dropped_call_and_a_missed_deadline_end_the_handler
    a_shutdown_completes_the_calls_in_flight_and_refuses_new_ones
}

fn pair(start: Start) -> [Transport; 2] {
    start([(); 2].map(|()| router(&Events::default())))
}

async fn every_class_is_answered_in_both_directions(start: Start) {
    let [one, two] = pair(start);
    let long = vec![7; 1_000_000];
    for (from, to) in [(&one, 2), (&two, 1), (&one, 1)] {
        let caller = from.local().node;
        assert_eq!(echo(from, to, ctx(5_000)).await.unwrap(), (caller, "hi".into()));
        from.call::<Sleep>(to, &0, ctx(5_000)).await.unwrap();
        let echoed = from.call::<BulkEcho>(to, &long, ctx(5_000)).await;
        assert_eq!(echoed.unwrap(), long);
    }
    assert_eq!(one.status(2), PeerStatus::Up);
    assert_eq!(one.peer(2), Some(two.local().as_peer()));
}

methods! {
    /// Without a handler.
    Unknown = 0x8004, "unknown", Client, 16 => 16, () => ();
    /// [`Echo`] in another class, as a peer of another release may have it.
    RaftEcho = Echo::ID, "echo", Raft, 64 => 64, String => (NodeId, String);
}

async fn each_failure_tells_whether_the_peer_has_acted(start: Start) {
    async fn check<M: Method>(from: &Transport, to: NodeId, request: M::Request, ms: u64, code: &str) {
        let error = from.call::<M>(to, &request, ctx(ms)).await.err().unwrap();
        let outcome = match code {
            "maybe-executed" | "no-such-luck" => Outcome::Unknown,
            _ => Outcome::NotDone,
        };
        assert_eq!((error.code(), error.outcome()), (code, outcome), "{error}");
    }
    let [one, _two] = pair(start);
    for to in [1, 2] {
        check::<Fail>(&one, to, "panic".into(), 5_000, "maybe-executed").await;
        check::<Fail>(&one, to, "bad".into(), 5_000, "no-such-luck").await;
        check::<Fail>(&one, to, "x".repeat(65), 5_000, "not-sent").await;
        check::<Unknown>(&one, to, (), 5_000, "unknown-method").await;
    }
    check::<RaftEcho>(&one, 2, "x".into(), 5_000, "wrong-class").await;
    check::<Echo>(&one, 3, "x".into(), 5_000, "unreachable").await;
    check::<Echo>(&one, 2, "x".into(), 0, "not-sent").await;
}

async fn a_dropped_call_and_a_missed_deadline_end_the_handler(start: Start) {
    let events = Events::default();
    let [one, _two] = start([Router::new(), router(&events)]);
    tokio::select! {
        biased;
        _ = one.call::<Sleep>(2, &60_000, ctx(60_000)) => unreachable!("the handler sleeps for a minute"),
        () = events.wait_for(&["began"]) => {}
    }
    events.wait_for(&["began", "cancelled"]).await;
    let late = one.call::<Sleep>(2, &60_000, ctx(100)).await.unwrap_err();
    assert_eq!((late.code(), late.outcome()), ("deadline", Outcome::Unknown));
    events.wait_for(&["began", "cancelled"].repeat(2)).await;
    one.call::<Sleep>(2, &0, ctx(5_000)).await.unwrap();
}

async fn a_shutdown_completes_the_calls_in_flight_and_refuses_new_ones(start: Start) {
    let [one, two] = pair(start);
    // Connected in both directions, so that calls begin at once.
    echo(&one, 2, ctx(5_000)).await.unwrap();
    echo(&two, 1, ctx(5_000)).await.unwrap();
    let later = async {
        sleep(Duration::from_millis(100)).await;
        one.call::<Sleep>(2, &0, ctx(5_000)).await
    };
    let shutdown = async {
        sleep(Duration::from_millis(50)).await;
        two.shutdown(Duration::from_secs(5)).await;
    };
    let (served, made, later, ()) = tokio::join!(
        one.call::<Sleep>(2, &300, ctx(5_000)),
        two.call::<Sleep>(1, &300, ctx(5_000)),
        later,
        shutdown
    );
    served.unwrap();
    made.unwrap();
    let later = later.unwrap_err();
    assert_eq!(later.outcome(), Outcome::NotDone);
    assert!(later.to_string().contains("shutting down"), "{later}");
    assert_eq!(echo(&two, 1, ctx(100)).await.unwrap_err().code(), "not-sent");
    two.shutdown(Duration::from_secs(5)).await;
}

methods! {
    /// For operators and clients only.
    Report = 0x8010, "report", Client, 16 => 16, () => NodeId, Roles::of(&[Role::Operator, Role::Client]);
}

transfers! {
    /// For operators only.
    Import = 0x8010, "import", 16 => 16, () => NodeId, Roles::of(&[Role::Operator]);
}

/// Handlers for [`check_role`].
pub(crate) fn router_for_roles() -> Router {
    let router = router(&Events::default());
    router.register::<Report, _, _>(|caller, ()| async move { Ok(caller.peer.node) });
    router.register_transfer::<Import, _, _>(|caller, (), _| async move { Ok(caller.peer.node) });
    router
}

/// Checks that `peer` may use exactly the methods and transfers of node 1 that name its role.
pub(crate) async fn check_role(peer: &Transport, role: Role) {
    let node = peer.local().node;
    let code = |error: CallError| error.code().to_owned();
    let echoed = echo(peer, 1, ctx(5_000)).await.map(|(caller, _)| caller);
    let reported = peer.call::<Report>(1, &(), ctx(5_000)).await;
    let source = async |_| io::Result::Ok(Bytes::new());
    let imported = peer
        .send_stream::<Import, _, _>(1, &(), source, TransferCtx::new())
        .await;
    for (allowed, answer) in [
        (role == Role::Node, echoed.map_err(code)),
        (!role.is_member(), reported.map_err(code)),
        (
            role == Role::Operator,
            imported.map_err(|error| error.code().to_owned()),
        ),
    ] {
        let expected = if allowed {
            Ok(node)
        } else {
            Err("role-not-allowed".into())
        };
        assert_eq!(answer, expected, "{role}");
    }
}
