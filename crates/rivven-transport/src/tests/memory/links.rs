//! Tests of link profiles: delay, order, loss, and reproducible traces.

use std::sync::Mutex;

use rivven_transport_rpc::{LinkProfile, MemoryNetwork, MemoryStats, Outcome};

use super::*;

#[tokio::test(start_paused = true)]
async fn calls_take_the_time_of_delay_and_bandwidth() {
    let network = MemoryNetwork::new();
    let one = join(&network, 1);
    let _two = join(&network, 2);
    let delay = LinkProfile {
        delay: ms(20),
        ..LinkProfile::default()
    };
    network.link(1, 2, delay);
    network.link(
        2,
        1,
        LinkProfile {
            delay: ms(30),
            ..delay
        },
    );
    let start = Instant::now();
    echo(&one, 2, 1_000).await.unwrap();
    assert_eq!(start.elapsed(), ms(50));

    // Four requests of 20 + 3 bytes over 1,000 bytes per second.
    network.link(
        1,
        2,
        LinkProfile {
            bandwidth: Some(1_000),
            ..LinkProfile::default()
        },
    );
    network.link(2, 1, LinkProfile::default());
    let start = Instant::now();
    let calls = futures_util::future::join_all((0..4).map(|_| echo(&one, 2, 1_000))).await;
    assert!(calls.iter().all(Result::is_ok));
    assert_eq!(start.elapsed(), ms(4 * 23));
}

#[tokio::test(start_paused = true)]
async fn frames_keep_their_order_unless_the_link_reorders() {
    let orders = |profile: LinkProfile| async move {
        let network = MemoryNetwork::seeded(3);
        let one = join(&network, 1);
        let _two = join(&network, 2);
        network.link(1, 2, profile);
        let done = Mutex::new(Vec::new());
        let calls = (0..50).map(|call| {
            let one = one.clone();
            let done = &done;
            async move {
                echo(&one, 2, 5_000).await.unwrap();
                done.lock().unwrap().push(call);
            }
        });
        futures_util::future::join_all(calls).await;
        (done.into_inner().unwrap(), network.stats().reordered)
    };
    let jitter = LinkProfile {
        delay: ms(1),
        jitter: ms(50),
        ..LinkProfile::default()
    };
    let in_order: Vec<_> = (0..50).collect();
    assert_eq!(orders(jitter).await, (in_order.clone(), 0));
    let (order, reordered) = orders(LinkProfile {
        reorder: 0.5,
        ..jitter
    })
    .await;
    assert!(order != in_order && reordered > 10, "{reordered} in {order:?}");
}

#[tokio::test(start_paused = true)]
async fn lost_frames_leave_the_outcome_unknown_and_duplicates_are_executed_twice() {
    let network = MemoryNetwork::seeded(1);
    let events = Events::default();
    let one = join(&network, 1);
    let _two = join_with(&network, 2, &events);
    network.link(
        2,
        1,
        LinkProfile {
            loss: 1.0,
            ..LinkProfile::default()
        },
    );
    let error = one.call::<Sleep>(2, &1, ctx(100)).await.unwrap_err();
    assert_eq!((error.code(), error.outcome()), ("deadline", Outcome::Unknown));
    assert_eq!(counts(&events), [1, 1, 0], "only the response was lost");

    network.link(2, 1, LinkProfile::default());
    network.link(
        1,
        2,
        LinkProfile {
            duplicate: 1.0,
            ..LinkProfile::default()
        },
    );
    one.call::<Sleep>(2, &1, ctx(100)).await.unwrap();
    sleep(ms(10)).await;
    assert_eq!(counts(&events)[0], 3);
    assert_eq!((network.stats().lost, network.stats().duplicated), (1, 1));
}

/// Runs three nodes that call each other over faulty links. Returns the result of each call, and the
/// network's counters.
async fn rough_day(seed: u64) -> (Vec<(u64, String)>, MemoryStats) {
    let network = MemoryNetwork::seeded(seed);
    let nodes = [1, 2, 3].map(|node| join(&network, node));
    network.default_link(LinkProfile {
        delay: ms(2),
        jitter: ms(8),
        loss: 0.1,
        duplicate: 0.05,
        reorder: 0.2,
        bandwidth: Some(100_000),
    });
    let start = Instant::now();
    let callers = nodes.iter().map(|from| {
        let network = network.clone();
        async move {
            let mut heard = Vec::new();
            for call in 0..200u64 {
                if from.local().node == 1 && call % 50 == 10 {
                    network.partition(&[1], &[2]);
                }
                if from.local().node == 1 && call % 50 == 30 {
                    network.heal();
                }
                let to = (from.local().node + call) % 3 + 1;
                let said_now = said(from, to, 100).await;
                heard.push((u64::try_from(start.elapsed().as_nanos()).unwrap(), said_now));
            }
            heard
        }
    });
    let said = futures_util::future::join_all(callers).await.concat();
    (said, network.stats())
}

#[tokio::test(start_paused = true)]
async fn the_same_seed_gives_the_same_trace_and_another_one_does_not() {
    let first = rough_day(5).await;
    let again = rough_day(5).await;
    let other = rough_day(6).await;
    assert_eq!(first, again);
    assert_ne!(first.1.trace, other.1.trace);
    let stats = first.1;
    let faults = [stats.lost, stats.cut, stats.duplicated, stats.reordered];
    assert!(faults.iter().all(|count| *count > 10), "{stats:?}");
}
