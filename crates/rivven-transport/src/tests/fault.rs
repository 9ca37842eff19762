//! Tests of fault injection, around the in-process network and QUIC.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use rivven_transport_rpc::{
    CallCtx, CallError, FaultLayer, FaultProfile, MemoryNetwork, Outcome, Router, Transport, methods,
};
use tokio::time::Instant;

use super::first_start;
use crate::tests::network::{Start, on_both_networks};

methods! {
    /// Returns the number of its calls.
    Count = 0x8000, "count", Client, 16 => 16, () => u64;
}

fn router(count: &Arc<AtomicU64>) -> Router {
    let router = Router::new();
    let count = Arc::clone(count);
    router.register::<Count, _, _>(move |_, ()| {
        let count = count.fetch_add(1, Ordering::Relaxed) + 1;
        async move { Ok(count) }
    });
    router
}

async fn count(from: &Transport, timeout_ms: u64) -> Result<u64, CallError> {
    let ctx = CallCtx::timeout(Duration::from_millis(timeout_ms));
    from.call::<Count>(2, &(), ctx).await
}

on_both_networks! { each_fault_has_its_effect }

async fn each_fault_has_its_effect(start: Start) {
    // A call must take far less.
    let timeout_ms = 500;
    let counted = Arc::default();
    let [one, _two] = start([Router::new(), router(&counted)]);
    let faults = FaultLayer::seeded(1);
    let one = faults.wrap(one);
    assert_eq!(count(&one, 10_000).await.unwrap(), 1);

    let lossy = |lose_request, lose_response, duplicate| FaultProfile {
        lose_request,
        lose_response,
        duplicate,
        ..FaultProfile::default()
    };
    for (profile, counts) in [(lossy(1.0, 0.0, 0.0), 1), (lossy(0.0, 1.0, 0.0), 2)] {
        faults.profile(1, 2, profile);
        let error = count(&one, timeout_ms).await.unwrap_err();
        assert_eq!((error.code(), error.outcome()), ("deadline", Outcome::Unknown));
        assert_eq!(counted.load(Ordering::Relaxed), counts);
    }
    faults.profile(1, 2, lossy(0.0, 0.0, 1.0));
    assert!(count(&one, 10_000).await.is_ok());
    assert_eq!(counted.load(Ordering::Relaxed), 4);

    faults.profile(1, 2, FaultProfile::default());
    for (from, to, counts) in [(1, 2, 4), (2, 1, 5)] {
        faults.cut(from, to);
        assert_eq!(count(&one, timeout_ms).await.unwrap_err().code(), "deadline");
        faults.heal();
        assert_eq!(counted.load(Ordering::Relaxed), counts);
    }
    assert_eq!(count(&one, 10_000).await.unwrap(), 6);
    let stats = faults.stats();
    assert_eq!(
        (stats.calls, stats.lost_requests, stats.lost_responses),
        (7, 1, 1)
    );
    assert_eq!((stats.cut, stats.duplicated, stats.broken_transfers), (2, 1, 0));
}

#[tokio::test(start_paused = true)]
async fn the_same_seed_causes_the_same_faults() {
    let run = |seed| async move {
        let network = MemoryNetwork::new();
        let _two = network.join(first_start(2), router(&Arc::default())).unwrap();
        let faults = FaultLayer::seeded(seed);
        faults.default_profile(FaultProfile {
            lose_request: 0.2,
            lose_response: 0.2,
            duplicate: 0.2,
            delay: Duration::from_millis(1),
            jitter: Duration::from_millis(20),
        });
        let one = faults.wrap(network.join(first_start(1), Router::new()).unwrap());
        let start = Instant::now();
        let mut said = Vec::new();
        for _ in 0..100 {
            let answer = count(&one, 50).await.ok();
            said.push((answer, start.elapsed()));
        }
        (said, faults.stats())
    };
    let first = run(1).await;
    let again = run(1).await;
    let other = run(2).await;
    assert_eq!(first, again);
    assert_ne!(first.0, other.0);
}

/// The first call is answered after a second, every later one immediately, with its number.
#[tokio::test(start_paused = true)]
async fn the_first_response_to_a_repeated_request_counts() {
    let network = MemoryNetwork::new();
    let router = Router::new();
    let begun = Arc::new(AtomicU64::new(0));
    let ended = Arc::new(AtomicU64::new(0));
    let done = Arc::clone(&ended);
    router.register::<Count, _, _>(move |_, ()| {
        let number = begun.fetch_add(1, Ordering::Relaxed) + 1;
        let ended = Arc::clone(&ended);
        async move {
            if number == 1 {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            ended.fetch_add(1, Ordering::Relaxed);
            Ok(number)
        }
    });
    let _two = network.join(first_start(2), router).unwrap();
    let faults = FaultLayer::seeded(1);
    let one = faults.wrap(network.join(first_start(1), Router::new()).unwrap());
    let twice = FaultProfile {
        duplicate: 1.0,
        ..FaultProfile::default()
    };
    faults.default_profile(twice);
    let start = Instant::now();
    assert_eq!(count(&one, 10_000).await.unwrap(), 2);
    assert_eq!(
        (start.elapsed(), done.load(Ordering::Relaxed)),
        (Duration::ZERO, 1)
    );
    // The other request still completes.
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(done.load(Ordering::Relaxed), 2);
}
