//! Tests of calls on the in-process network.

mod links;

use std::time::Duration;

use rivven_transport_rpc::{
    CallCtx, CallError, Class, LinkProfile, MAX_CALL_TIME, MemoryNetwork, MemoryNetworkError, Method,
    PeerStatus, Router, TaskGroup, Transport,
    identity::Role,
    internal::{MAX_IN_FLIGHT, MAX_WAITING},
};
use rivven_types::NodeId;
use tokio::time::{Instant, sleep};

use super::first_start;
use crate::tests::{
    self, Events, Sleep, ctx,
    network::{check_role, router_for_roles},
    router,
};

/// Numbers of [`Sleep`] handlers that were started, completed, and dropped early.
fn counts(events: &Events) -> [usize; 3] {
    ["began", "ended", "cancelled"].map(|event| events.count(event))
}

fn join_with(network: &MemoryNetwork, node: NodeId, events: &Events) -> Transport {
    network.join(first_start(node), router(events)).unwrap()
}

fn join(network: &MemoryNetwork, node: NodeId) -> Transport {
    join_with(network, node, &Events::default())
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

async fn echo(from: &Transport, to: NodeId, timeout_ms: u64) -> Result<(NodeId, String), CallError> {
    tests::echo(from, to, ctx(timeout_ms)).await
}

async fn said(from: &Transport, to: NodeId, timeout_ms: u64) -> String {
    match echo(from, to, timeout_ms).await {
        Ok(_) => "ok".into(),
        Err(error) => error.code().into(),
    }
}

#[tokio::test(start_paused = true)]
async fn calls_over_a_link_cut_in_either_direction_end_at_their_deadline() {
    let network = MemoryNetwork::new();
    let one = join(&network, 1);
    let _two = join(&network, 2);
    for (from, to) in [(1, 2), (2, 1)] {
        network.cut(from, to);
        assert_eq!(said(&one, 2, 1_000).await, "deadline");
        network.heal();
    }
    assert_eq!(said(&one, 2, 1_000).await, "ok");
    assert_eq!(
        network.stats().cut,
        3,
        "a request, its cancellation, and a response"
    );
}

#[tokio::test(start_paused = true)]
async fn a_connection_with_one_silent_direction_ends_and_returns_when_healed() {
    let network = MemoryNetwork::new();
    let events = Events::default();
    let one = join(&network, 1);
    let two = join_with(&network, 2, &events);
    let tasks = TaskGroup::current();
    let caller = one.clone();
    let in_flight = tasks.spawn(async move { caller.call::<Sleep>(2, &60_000, ctx(60_000)).await });
    sleep(ms(1_000)).await;
    network.cut(2, 1);
    assert_eq!(one.status(2), PeerStatus::Up);
    let start = Instant::now();
    let error = in_flight.await.unwrap().unwrap().unwrap_err();
    assert_eq!((error.code(), start.elapsed()), ("maybe-executed", ms(4_000)));
    sleep(ms(1)).await;
    assert_eq!(counts(&events), [1, 0, 1], "the handler ends with the connection");
    assert_eq!(one.status(2), PeerStatus::Down);

    let start = Instant::now();
    assert_eq!(said(&one, 2, 300).await, "unreachable");
    assert_eq!(said(&two, 1, 300).await, "unreachable");
    assert_eq!(
        start.elapsed(),
        ms(600),
        "a call waits for a connection until its deadline"
    );

    let caller = one.clone();
    let waiting = tasks.spawn(async move { said(&caller, 2, 5_000).await });
    sleep(ms(200)).await;
    network.heal_link(2, 1);
    assert_eq!(waiting.await.unwrap().unwrap(), "ok");
}

#[tokio::test(start_paused = true)]
async fn a_partition_separates_its_sides_and_nothing_else() {
    let network = MemoryNetwork::new();
    let nodes = [1, 2, 3, 4].map(|node| join(&network, node));
    network.partition(&[1, 2], &[3, 4]);
    for (at, one) in nodes.iter().enumerate() {
        for to in 1..=4 {
            let together = (at < 2) == (to <= 2);
            assert_eq!(said(one, to, 100).await, if together { "ok" } else { "deadline" });
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_handler_ends_when_the_cancellation_of_its_caller_arrives() {
    let network = MemoryNetwork::new();
    let events = Events::default();
    let one = join(&network, 1);
    let _two = join_with(&network, 2, &events);
    network.default_link(LinkProfile {
        delay: ms(50),
        ..LinkProfile::default()
    });
    let timed_out = tokio::time::timeout(ms(100), one.call::<Sleep>(2, &10_000, ctx(20_000))).await;
    assert!(timed_out.is_err());
    sleep(ms(40)).await;
    assert_eq!(counts(&events), [1, 0, 0]);
    sleep(ms(11)).await;
    assert_eq!(counts(&events), [1, 0, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_leaves_ends_the_calls_in_both_directions() {
    let network = MemoryNetwork::new();
    let events = Events::default();
    let one = join_with(&network, 1, &events);
    let two = join_with(&network, 2, &events);
    let tasks = TaskGroup::current();
    let calls = [(one.clone(), 2), (two.clone(), 1)]
        .map(|(from, to)| tasks.spawn(async move { from.call::<Sleep>(to, &60_000, ctx(60_000)).await }));
    sleep(ms(10)).await;
    let closing = two.clone();
    let closed = tasks.spawn(async move { closing.shutdown(ms(500)).await });
    sleep(ms(10)).await;
    assert_eq!(said(&one, 2, 100).await, "shutting-down");
    closed.await.unwrap();
    for call in calls {
        assert_eq!(call.await.unwrap().unwrap().unwrap_err().code(), "maybe-executed");
    }
    sleep(ms(1)).await;
    assert_eq!(counts(&events), [2, 0, 2]);
    assert_eq!(said(&one, 2, 100).await, "unreachable");
}

#[tokio::test(start_paused = true)]
async fn a_denied_node_immediately_loses_the_calls_in_flight_in_both_directions() {
    let network = MemoryNetwork::new();
    let events = Events::default();
    let one = join_with(&network, 1, &events);
    let two = join_with(&network, 2, &events);
    let three = join_with(&network, 3, &events);
    let tasks = TaskGroup::current();
    let calls = [(one.clone(), 2), (two.clone(), 1)]
        .map(|(from, to)| tasks.spawn(async move { from.call::<Sleep>(to, &60_000, ctx(60_000)).await }));
    let other = three.clone();
    let other = tasks.spawn(async move { other.call::<Sleep>(2, &50, ctx(1_000)).await });
    sleep(ms(10)).await;
    let start = Instant::now();
    one.deny(2);
    for call in calls {
        let error = call.await.unwrap().unwrap().unwrap_err();
        assert_eq!(error.code(), "maybe-executed");
        assert!(error.to_string().contains("denies"), "{error}");
    }
    assert_eq!(start.elapsed(), ms(0));
    for (from, to, code) in [(&one, 2, "unreachable"), (&two, 1, "member-removed")] {
        assert_eq!(said(from, to, 100).await, code);
    }
    assert!(
        other.await.unwrap().unwrap().is_ok(),
        "a third node is not concerned"
    );
    assert_eq!(counts(&events), [3, 1, 2], "the handlers end with the connection");
    one.allow(2);
    assert_eq!(said(&one, 2, 100).await, "ok");
}

#[tokio::test(start_paused = true)]
async fn a_method_can_be_called_by_the_roles_it_names() {
    let network = MemoryNetwork::new();
    let one = network.join(first_start(1), router_for_roles()).unwrap();
    for (node, role) in (2..).zip(Role::ALL) {
        let identity = first_start(if role.is_member() { node } else { 0 });
        let peer = network.join_as(identity, role, Router::new()).unwrap();
        check_role(&peer, role).await;
        // Members can be found; operators and clients cannot.
        assert_eq!(one.peer(peer.local().node).is_some(), role.is_member(), "{role}");
    }
}

/// Reaches the limit "calls of one method and key to one node".
#[tokio::test(start_paused = true)]
async fn calls_over_the_limits_wait_and_then_fail_unsent() {
    let network = MemoryNetwork::new();
    let events = Events::default();
    let one = join(&network, 1);
    let _two = join_with(&network, 2, &events);
    let calls = (0..MAX_IN_FLIGHT + MAX_WAITING + 1).map(|_| one.call::<Sleep>(2, &1_000, ctx(500)));
    let calls = async {
        let mut codes = std::collections::BTreeMap::new();
        for call in futures_util::future::join_all(calls).await {
            *codes.entry(call.unwrap_err().code().to_owned()).or_insert(0) += 1;
        }
        codes
    };
    // Another class has its own limits.
    let (codes, other) = tokio::join!(calls, said(&one, 2, 100));
    assert_eq!(codes["deadline"], MAX_IN_FLIGHT);
    assert_eq!(codes["overloaded"], MAX_WAITING + 1);
    assert_eq!(other, "ok");
    assert_eq!(counts(&events)[0], MAX_IN_FLIGHT);
}

/// Answers after the requested number of milliseconds, and one more. Returns that number.
struct Poll<const ID: u16>;

impl<const ID: u16> Method for Poll<ID> {
    const ID: u16 = ID;
    const NAME: &'static str = "poll";
    const CLASS: Class = Class::Client;
    const MAX_REQUEST: usize = 16;
    const MAX_RESPONSE: usize = 16;
    type Request = u64;
    type Response = u64;

    fn without_wait(_: &u64) -> Option<u64> {
        Some(0)
    }
}

/// Reaches the limit "long polls that wait at one node".
#[tokio::test(start_paused = true)]
async fn long_polls_beyond_their_limit_are_answered_at_once_and_delay_no_other_call() {
    async fn held<const ID: u16>(from: &Transport, to: NodeId) -> usize {
        let polls = (0..2 * MAX_WAITING).map(|_| from.call::<Poll<ID>>(to, &5_000, ctx(9_000)));
        let waits = futures_util::future::join_all(polls).await.into_iter();
        waits.map(Result::unwrap).filter(|wait| *wait > 0).count()
    }
    let network = MemoryNetwork::new();
    let [one, _two, _three] = [1, 2, 3].map(|node| {
        let router = router(&Events::default());
        let answer = async |_, wait| {
            sleep(ms(wait + 1)).await;
            Ok(wait)
        };
        router.register::<Poll<0x8100>, _, _>(answer);
        router.register::<Poll<0x8101>, _, _>(answer);
        network.join(first_start(node), router).unwrap()
    });
    let others = async {
        for _ in 0..100 {
            sleep(ms(10)).await;
            assert_eq!(said(&one, 2, 5).await, "ok");
        }
    };
    let (first, second, elsewhere, here, ()) = tokio::join!(
        held::<0x8100>(&one, 2),
        held::<0x8101>(&one, 2),
        held::<0x8100>(&one, 3),
        held::<0x8100>(&one, 1),
        others
    );
    assert!(first.max(second) <= 128);
    assert_eq!([first + second, elsewhere, here], [160, 128, 2 * MAX_WAITING]);
    assert_eq!(held::<0x8101>(&one, 2).await, 128, "the permits have returned");
}

#[tokio::test]
async fn a_dropped_node_frees_its_id_and_a_live_one_keeps_it() {
    let network = MemoryNetwork::new();
    let one = join(&network, 1);
    let again = network.join(one.local().clone(), Router::new());
    assert_eq!(again.unwrap_err(), MemoryNetworkError::DuplicateNode(1));
    drop(one);
    join(&network, 1);
}

#[tokio::test(start_paused = true)]
async fn a_call_that_waits_for_a_connection_fails_unsent_on_shutdown() {
    let network = MemoryNetwork::new();
    let one = join(&network, 1);
    let _two = join(&network, 2);
    assert_eq!(said(&one, 2, 100).await, "ok");
    network.cut(1, 2);
    sleep(ms(10_000)).await;
    let begun = Instant::now();
    let (waited, ()) = tokio::join!(said(&one, 2, 60_000), async {
        sleep(ms(500)).await;
        one.shutdown(ms(5_000)).await;
    });
    assert_eq!((waited.as_str(), begun.elapsed()), ("not-sent", ms(500)));
}

#[tokio::test(start_paused = true)]
async fn a_call_may_have_any_timeout_and_none_lasts_longer_than_its_handler_may() {
    let network = MemoryNetwork::new();
    let one = join(&network, 1);
    let _two = join(&network, 2);
    let begun = Instant::now();
    for to in [1, 2] {
        let ctx = CallCtx::timeout(Duration::MAX);
        let error = one.call::<Sleep>(to, &7_300_000, ctx).await.unwrap_err();
        assert_eq!(error.code(), "deadline");
    }
    assert_eq!(begun.elapsed(), 2 * MAX_CALL_TIME);
}
