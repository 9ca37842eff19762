//! Tests of overload: many deadlines at the same time, and answers that the caller does not read.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures_util::future::join_all;
use rivven_transport_rpc::{
    TransferCtx,
    internal::{Load, MAX_IN_FLIGHT},
};
use tokio::time::timeout;

use super::*;

methods! {
    /// Returns a text of the requested length.
    Fill = 0x8010, "fill", Client, 16 => 2 << 20, usize => String;
}

#[tokio::test]
async fn thousands_of_calls_that_expire_together_leave_no_handler_running() {
    let ca = authority();
    let events = Events::default();
    let one = start(identity(&ca, 1));
    let two = quic_at(identity(&ca, 2), 1, &events).start().unwrap();
    introduce(&one, &two);
    one.call::<Sleep>(2, &0, ctx(5000)).await.unwrap();
    let mut round = 0;
    // On a busy machine, some calls of a round expire before their handlers begin.
    while events.count("cancelled") < 3 * MAX_IN_FLIGHT {
        round += 1;
        assert!(
            round <= 20,
            "{} handlers were cancelled",
            events.count("cancelled")
        );
        let ctx = ctx(400);
        let calls = (0..4_000).map(|_| one.call::<Sleep>(2, &60_000, ctx));
        let ended = timeout(Duration::from_secs(20), join_all(calls)).await.unwrap();
        let late = ctx.deadline.elapsed();
        assert!(late < Duration::from_secs(5), "round {round}: {late:?} too late");
        for result in ended {
            let code = result.unwrap_err().code().to_owned();
            // The last ones may have got a slot when no time was left.
            assert!(["deadline", "overloaded", "not-sent"].contains(&&*code), "{code}");
        }
        one.call::<Sleep>(2, &0, CallCtx::timeout(Duration::from_secs(5)))
            .await
            .unwrap();
    }
    until("the end of all handlers", || {
        events.count("began") == events.count("cancelled") + events.count("ended")
    })
    .await;
    assert_eq!(events.count("ended"), 1 + round);
}

/// A peer with a blocked runtime reads no answers. It still acknowledges packets, so it counts as alive.
#[tokio::test]
async fn requests_of_a_peer_that_reads_no_answers_are_not_read_and_others_are_not_delayed() {
    const ANSWER: usize = 1 << 20;
    const CALLS: usize = 200;
    let ca = authority();
    let begun = Arc::new(AtomicUsize::new(0));
    let router = router(&Events::default());
    let counter = Arc::clone(&begun);
    router.register::<Fill, _, _>(move |_, len| {
        counter.fetch_add(1, Ordering::SeqCst);
        async move { Ok("x".repeat(len)) }
    });
    let two = quic(identity(&ca, 2)).router(router).start().unwrap();
    let three = start(identity(&ca, 3));
    introduce(&three, &two);
    echo(&three, 2, ctx(5000)).await.unwrap();
    let one = identity(&ca, 1);
    let address = two.local_addr().unwrap();
    let (blocked, unblocked) = std::sync::mpsc::channel::<()>();
    let (ready, is_ready) = tokio::sync::oneshot::channel();
    let greedy = std::thread::Builder::new().name("greedy".into()).spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.unwrap().block_on(async move {
            let one = start(one);
            one.set_address(2, address.into());
            echo(&one, 2, ctx(5000)).await.unwrap();
            let calls = (0..CALLS).map(|_| one.call::<Fill>(2, &ANSWER, ctx(60_000)));
            let send_and_block = async {
                // Lets the transport send the requests.
                for _ in 0..5 {
                    tokio::task::yield_now().await;
                }
                ready.send(()).unwrap();
                unblocked.recv().unwrap();
            };
            let (answers, ()) = tokio::join!(join_all(calls), send_and_block);
            answers.into_iter().filter(Result::is_ok).count()
        })
    });
    let greedy = greedy.unwrap();
    is_ready.await.unwrap();
    let mut last = 0;
    let end = Instant::now() + Duration::from_secs(20);
    // Waits until no further handler starts.
    while last == 0 || begun.load(Ordering::SeqCst) != last {
        assert!(
            Instant::now() < end,
            "further handlers start although the peer reads nothing"
        );
        last = begun.load(Ordering::SeqCst);
        sleep(Duration::from_millis(700)).await;
    }
    // Buffers of the call stream, of QUIC's retransmission, and of the peer's receive window.
    let bytes = Load::MAX_OF_CORE.bytes + (limits::CONNECTION_WINDOW + limits::STREAM_WINDOW) as usize;
    assert!(last <= bytes / ANSWER + 2, "{last} answers of {ANSWER} bytes");
    echo(&three, 2, ctx(5000)).await.unwrap();
    blocked.send(()).unwrap();
    let waiting = TaskGroup::current().blocking(move || greedy.join().unwrap());
    assert_eq!(waiting.await.unwrap(), CALLS);
}

/// Heartbeats in both directions while all cores are overloaded, by a transfer in each direction and by
/// client calls. The benchmark measures their latency; here none may fail, and none may wait for the end of
/// the transfers.
#[tokio::test]
async fn heartbeats_are_answered_during_transfers_and_calls() {
    const CHUNK: usize = 256 << 10;
    const CHUNKS: u64 = 32;
    let (one, two) = pair();
    let chunk = bytes::Bytes::from(vec![7; CHUNK]);
    let send = |from: &Transport, to| {
        let from = from.clone();
        let chunk = chunk.clone();
        async move {
            let source = move |offset: u64| {
                let left = offset < CHUNKS * CHUNK as u64;
                std::future::ready(Ok(if left { chunk.clone() } else { bytes::Bytes::new() }))
            };
            let ctx = TransferCtx::new().idle_timeout(Duration::from_secs(60));
            let received = from.send_stream::<Count, _, _>(to, &(), source, ctx).await;
            assert_eq!(received.unwrap(), CHUNKS * CHUNK as u64);
        }
    };
    let over = AtomicBool::new(false);
    let load = async {
        tokio::join!(send(&one, 2), send(&two, 1));
        over.store(true, Ordering::SeqCst);
    };
    let busy = async {
        while !over.load(Ordering::SeqCst) {
            join_all((0..32).map(|_| echo(&one, 2, ctx(60_000)))).await;
        }
    };
    let beats = |from: Transport, to| {
        let over = &over;
        async move {
            let mut answered = 0;
            while !over.load(Ordering::SeqCst) {
                from.call::<Sleep>(to, &0, ctx(10_000)).await.unwrap();
                answered += 1;
                sleep(Duration::from_millis(10)).await;
            }
            answered
        }
    };
    let ((), (), forth, back) = tokio::join!(load, busy, beats(one.clone(), 2), beats(two.clone(), 1));
    // At least one at the start, one that ends after the load, and some in between.
    assert!(forth >= 5 && back >= 5, "{forth} forth, {back} back");
}

#[tokio::test]
async fn the_first_client_learns_that_many_have_come_and_a_member_does_not() {
    let ca = authority();
    let one = start(identity(&ca, 1));
    let two = start(identity(&ca, 2));
    let addr = one.local_addr().unwrap();
    let mut clients = Vec::new();
    introduce(&two, &one);
    echo(&two, 1, ctx(30_000)).await.unwrap();
    for _ in 0..40 {
        let client = quic(identity_of(&ca, &client("many")));
        let client = client.runtime(Handle::current()).start().unwrap();
        client.discover(addr.into(), ctx(30_000)).await.unwrap();
        clients.push(client);
    }
    let queue = |of: &Transport| of.link(1).unwrap().queue.as_millis();
    until("the notice", || {
        queue(&clients[0]) == 64 && queue(&clients[39]) == 64
    })
    .await;
    assert_eq!(queue(&two), 0);
}
