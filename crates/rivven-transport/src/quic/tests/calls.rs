//! Tests of calls: order, limits, trace contexts.

use futures_util::future::join_all;
use rivven_transport_rpc::{
    MethodSpec, Outcome, TraceContext,
    internal::{MAX_IN_FLIGHT, MAX_WAITING, PartReceiver, part_sender},
};

use super::*;

#[tokio::test]
async fn concurrent_calls_are_answered_in_any_order() {
    let (one, _two) = pair();
    let slow = one.call::<Sleep>(2, &60_000, ctx(60_000));
    let many = async {
        let texts: Vec<_> = (0..1_000).map(|n| format!("{n}{}", "x".repeat(n * 7))).collect();
        let calls = texts.iter().map(|text| one.call::<Echo>(2, text, ctx(30_000)));
        for (text, answer) in texts.iter().zip(join_all(calls).await) {
            assert_eq!(answer.unwrap().1, *text);
        }
        // Also on the call stream of the sleeping call.
        one.call::<Sleep>(2, &0, ctx(30_000)).await.unwrap();
    };
    tokio::select! {
        biased;
        slow = slow => panic!("the call that began first had its answer first: {slow:?}"),
        () = many => {}
    }
}

methods! {
    /// Waits, and then panics or returns. It has an id of this project.
    Core = 0x07ff, "core", Client, 16 => 16, bool => ();
    /// Waits, and then blocks its thread until the test releases it.
    Blocks = 0x8013, "blocks", Client, 16 => 16, () => ();
}

#[tokio::test]
async fn parts_arrive_while_their_handler_waits_and_only_if_the_caller_takes_them() {
    let ca = authority();
    let [one, two] = [1, 2].map(|node| Node::start(identity(&ca, node)));
    introduce(&one, &two);
    let arrived = Arc::new(tokio::sync::Notify::new());
    let awaited = Arc::clone(&arrived);
    two.router.register::<Core, _, _>(move |_, has_sender| {
        let awaited = Arc::clone(&awaited);
        async move {
            assert_eq!(part_sender().is_some(), has_sender);
            if let Some(sender) = part_sender() {
                let room = sender.room();
                sender.send("first".into());
                assert!(sender.room() < room);
                awaited.notified().await;
                assert_eq!(sender.room(), room);
                sender.send("last".into());
            }
            Ok(())
        }
    });
    let (sender, parts) = std::sync::mpsc::channel();
    let receiver = PartReceiver::new(move |part| {
        sender.send(part).unwrap();
        arrived.notify_one();
    });
    let call = one.call_with_parts::<Core>(2, &true, ctx(30_000), receiver);
    call.await.unwrap();
    assert_eq!(parts.try_iter().collect::<Vec<_>>(), ["first", "last"]);
    one.call::<Core>(2, &false, ctx(30_000)).await.unwrap();
}

#[tokio::test]
async fn the_handlers_of_this_project_need_no_task_and_a_panic_ends_only_its_call() {
    let ca = authority();
    let [one, two] = [1, 2].map(|node| Node::start(identity(&ca, node)));
    introduce(&one, &two);
    let tasks = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&tasks);
    two.router.register::<Core, _, _>(move |_, panics| {
        let seen = Arc::clone(&seen);
        async move {
            sleep(Duration::from_millis(10)).await;
            lock(&seen).push(tokio::task::id());
            assert!(!panics, "planted");
            Ok(())
        }
    });
    let requests = [false, true, false];
    let answers = join_all(
        requests
            .iter()
            .map(|panics| one.call::<Core>(2, panics, ctx(30_000))),
    )
    .await;
    let codes = answers
        .iter()
        .map(|answer| answer.as_ref().err().map(CallError::code));
    assert!(codes.eq([None, Some("maybe-executed"), None]));
    lock(&tasks).dedup();
    assert_eq!(lock(&tasks).len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_of_a_program_that_computes_after_a_wait_holds_up_no_other_call() {
    let ca = authority();
    let [one, two] = [1, 2].map(|node| Node::start(identity(&ca, node)));
    introduce(&one, &two);
    let (release, released) = std::sync::mpsc::channel::<()>();
    let released = Arc::new(Mutex::new(released));
    let blocking = Arc::clone(&released);
    two.router.register::<Blocks, _, _>(move |_, ()| {
        let released = Arc::clone(&blocking);
        async move {
            sleep(Duration::from_millis(10)).await;
            // Blocks this task, and lets the other tasks of its thread go on.
            tokio::task::block_in_place(|| lock(&released).recv().unwrap_err());
            Ok(())
        }
    });
    let other = async {
        until("the handler blocks", || released.try_lock().is_err()).await;
        let answer = echo(&one, 2, ctx(10_000)).await;
        drop(release);
        answer.unwrap();
    };
    let (blocked, ()) = tokio::join!(one.call::<Blocks>(2, &(), ctx(60_000)), other);
    blocked.unwrap();
}

methods! {
    /// [`Echo`] with a longer request, as a peer of another release may have it.
    LongEcho = Echo::ID, "echo", Client, 4 << 20 => 1 << 20, String => (NodeId, String);
    /// [`Echo`] with a shorter response.
    ShortEcho = Echo::ID, "echo", Client, 64 => 1, String => (NodeId, String);
}

#[tokio::test]
async fn oversize_bodies_are_refused() {
    let (one, _two) = pair();
    let long = "x".repeat(Echo::MAX_REQUEST);
    let own_limit = one.call::<Echo>(2, &long, ctx(5000)).await.unwrap_err();
    assert_eq!(own_limit.code(), "not-sent");
    let peers_limit = one.call::<LongEcho>(2, &long, ctx(5000)).await.unwrap_err();
    assert_eq!(peers_limit.code(), "request-too-large");
    // The network layer does not ensure that a method's limits fit its class.
    let spec = MethodSpec {
        max_request: usize::MAX,
        ..MethodSpec::of::<LongEcho>()
    };
    let body = vec![0; 8 << 20].into();
    let class_limit = one.network().call(2, spec, body, ctx(5000)).await.unwrap_err();
    assert_eq!(class_limit.code(), "not-sent");
    let response = one
        .call::<ShortEcho>(2, &"hi".into(), ctx(5000))
        .await
        .unwrap_err();
    assert_eq!(
        (response.code(), response.outcome()),
        ("maybe-executed", Outcome::Unknown)
    );
    // The connection was closed because of the long response; the next call establishes a new one.
    echo(&one, 2, ctx(5000)).await.unwrap();
}

#[tokio::test]
async fn the_number_of_calls_that_wait_for_a_connection_is_limited() {
    let one = start(identity(&authority(), 1));
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    one.set_address(2, silent.local_addr().unwrap().into());
    let calls = (0..=MAX_WAITING).map(|_| echo(&one, 2, ctx(300)));
    let codes = join_all(calls).await;
    let overloaded = codes.iter().flat_map(|call| call.as_ref().err());
    let overloaded = overloaded.filter(|error| error.code() == "overloaded").count();
    assert_eq!(overloaded, 1, "the last one");
    // Calls that have timed out free their slots.
    assert_eq!(echo(&one, 2, ctx(50)).await.unwrap_err().code(), "unreachable");
}

#[tokio::test]
async fn calls_over_the_limit_in_flight_wait_and_then_fail_as_overloaded() {
    let (one, _two) = pair();
    one.call::<Sleep>(2, &0, ctx(5000)).await.unwrap();
    let ctx = ctx(500);
    let calls = (0..MAX_IN_FLIGHT + 5).map(|_| one.call::<Sleep>(2, &60_000, ctx));
    let mut codes: Vec<_> = join_all(calls)
        .await
        .into_iter()
        .map(|result| result.unwrap_err().code().to_owned())
        .collect();
    codes.sort_unstable();
    let overloaded = codes.iter().filter(|code| *code == "overloaded").count();
    assert_eq!((overloaded, codes[0].as_str()), (5, "deadline"));
}

methods! {
    /// Returns the caller's trace context.
    Traced = 0x8011, "traced", Raft, 16 => 128, () => Option<String>;
}

#[tokio::test]
async fn a_trace_context_reaches_only_the_handler_of_its_call() {
    let router = Router::new();
    router.register::<Traced, _, _>(
        |caller, ()| async move { Ok(caller.trace.map(|trace| trace.to_string())) },
    );
    let [one, two] = on_loopback([Router::new(), router]);
    let trace = TraceContext::new([7; 16], [8; 8], 1).unwrap();
    for to in [2, 2] {
        let traced = one.call::<Traced>(to, &(), ctx(5000).with_trace(trace)).await;
        assert_eq!(traced.unwrap(), Some(trace.to_string()));
        assert_eq!(one.call::<Traced>(to, &(), ctx(5000)).await.unwrap(), None);
    }
    let own = two.call::<Traced>(2, &(), ctx(5000).with_trace(trace)).await;
    assert_eq!(own.unwrap(), Some(trace.to_string()));
}

methods! {
    /// Makes another node answer [`Traced`].
    Relayed = 0x8012, "relayed", Client, 16 => 128, NodeId => Option<String>;
}

#[tokio::test]
async fn only_a_sampled_trace_is_passed_on_with_the_calls_of_a_handler() {
    let ca = authority();
    let nodes = [1, 2, 3].map(|node| Node::start(identity(&ca, node)));
    for one in &nodes {
        one.router.register::<Traced, _, _>(|caller, ()| async move {
            // Waiting moves the handler to its own task.
            sleep(Duration::from_millis(1)).await;
            assert_eq!(caller.trace, TraceContext::current());
            Ok(caller.trace.map(|trace| trace.to_string()))
        });
        for two in &nodes {
            introduce(one, two);
        }
    }
    let middle = nodes[1].transport.clone();
    nodes[1].router.register::<Relayed, _, _>(move |_, to| {
        let middle = middle.clone();
        async move {
            let relayed = middle.call::<Traced>(to, &(), ctx(5000)).await;
            relayed.map_err(|error| Rejection::new(error.code(), error.to_string()))
        }
    });
    for (flags, to) in [(1, 3), (1, 2), (0, 3)] {
        let trace = TraceContext::new([7; 16], [8; 8], flags).unwrap();
        let called = trace.scope(nodes[0].call::<Relayed>(2, &to, ctx(5000))).await;
        let expected = trace.is_sampled().then(|| trace.to_string());
        assert_eq!(called.unwrap(), expected, "{trace} to {to}");
    }
    nodes[1].router.clear();
}
