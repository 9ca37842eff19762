//! Tests of the permits for calls to one peer.

use std::time::Duration;

use futures_util::{FutureExt as _, future::BoxFuture};
use proptest::prelude::*;

use super::*;
use crate::{Class, limits::MAX_IN_FLIGHT, max_body, methods};

methods! {
    Core = 0x0200, "core", Client, 0 => 0, () => ();
    Nested = 0x020e, "nested", Client, 0 => 0, () => ();
    Own = 0x8000, "own", Client, 0 => 0, () => ();
}

const NAMES: [&str; 12] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];
const LARGEST: usize = max_body(Class::Client);

type Acquiring<'a> = BoxFuture<'a, Result<Option<CallPermit<'a>>, CallError>>;

fn call(name: &'static str, depth: u8, key: u32) -> MethodSpec {
    MethodSpec {
        name,
        depth,
        key: Some(key),
        ..MethodSpec::of::<Own>()
    }
}

fn acquire(limits: &CallLimits, spec: MethodSpec, len: usize) -> Acquiring<'_> {
    let deadline = Instant::now() + Duration::from_secs(60);
    let acquiring = async move { limits.acquire(&spec, len, Load::default(), deadline).await };
    tokio::task::unconstrained(acquiring).boxed()
}

fn at_once(limits: &CallLimits, spec: MethodSpec, len: usize) -> Option<CallPermit<'_>> {
    acquire(limits, spec, len).now_or_never()?.unwrap()
}

/// Takes permits for the calls `spec(0)`, `spec(1)` and so on, until one would have to wait.
fn greedy(limits: &CallLimits, len: usize, spec: impl Fn(u32) -> MethodSpec) -> Vec<CallPermit<'_>> {
    (0..u32::MAX)
        .map_while(|number| at_once(limits, spec(number), len))
        .collect()
}

fn both_versions() -> [CallLimits; 2] {
    [CallLimits::new(1), CallLimits::of_version_2(1)]
}

#[tokio::test(start_paused = true)]
async fn many_hot_keys_leave_room_for_other_keys_and_methods() {
    for limits in both_versions() {
        let _hot: Vec<_> = (0..20)
            .map(|key| greedy(&limits, 0, |_| call("a", 0, key)))
            .collect();
        assert!(at_once(&limits, call("a", 0, 0), 0).is_none());
        assert!(at_once(&limits, call("a", 0, 20), 0).is_some());
        assert!(at_once(&limits, call("b", 0, 0), 0).is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn a_hot_key_has_its_calls_in_flight_together_and_leaves_bytes_for_others() {
    let limits = CallLimits::new(1);
    assert_eq!(greedy(&limits, 100, |_| call("a", 0, 0)).len(), MAX_IN_FLIGHT);
    let _large = greedy(&limits, 1 << 20, |_| call("a", 0, 0));
    assert!(at_once(&limits, call("a", 0, 1), LARGEST).is_some());
}

/// Reaches the limit "calls of a program to one node".
#[tokio::test(start_paused = true)]
async fn outer_calls_leave_room_for_the_largest_inner_one_and_all_leave_room_for_the_core() {
    for (limits, depths) in both_versions().into_iter().zip([4, 2]) {
        for len in [0, 1 << 20] {
            let mut held = Vec::new();
            for depth in 0..=depths {
                assert!(
                    at_once(&limits, call("a", depth, 0), LARGEST).is_some(),
                    "{depth}"
                );
                held.extend(NAMES.map(|name| greedy(&limits, len, |key| call(name, depth, key))));
            }
            held.push(greedy(&limits, len, |_| MethodSpec::of::<Nested>()));
            let of_core = greedy(&limits, 100, |_| MethodSpec::of::<Core>());
            assert!(of_core.len() >= 32, "{}", of_core.len());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_peer_of_release_0_1_5_gets_no_more_calls_than_it_reads() {
    let limits = CallLimits::of_version_2(1);
    let of_depth = |depth| NAMES.map(|name| greedy(&limits, 0, |key| call(name, depth, key)));
    let of_program: Vec<_> = (0..5).flat_map(of_depth).flatten().collect();
    let of_core = greedy(&limits, 0, |_| MethodSpec::of::<Core>());
    assert_eq!(of_program.len() + of_core.len(), 288);
}

#[tokio::test(start_paused = true)]
async fn the_second_call_of_a_key_follows_its_first_while_hot_keys_hang() {
    let limits = CallLimits::new(1);
    let _hot: Vec<_> = (0..5)
        .map(|key| greedy(&limits, 0, |_| call("a", 0, key)))
        .collect();
    let first = at_once(&limits, call("a", 0, 9), 0).unwrap();
    let mut second = acquire(&limits, call("a", 0, 9), 0);
    assert!((&mut second).now_or_never().is_none());
    drop(first);
    assert!(second.now_or_never().unwrap().unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn outermost_calls_are_refused_where_inner_ones_wait() {
    for (depth, refused) in [(0, 10), (1, 0)] {
        let limits = CallLimits::new(1);
        let _held = greedy(&limits, 0, |_| call("a", depth, 0));
        let mut waiting: Vec<_> = (0..MAX_WAITING + 10)
            .map(|_| acquire(&limits, call("a", depth, 0), 0))
            .collect();
        let ended = waiting.iter_mut().filter_map(|call| call.now_or_never());
        assert_eq!(ended.filter(Result::is_err).count(), refused);
    }
}

#[tokio::test(start_paused = true)]
async fn closing_ends_all_waiting() {
    let limits = CallLimits::new(1);
    let held = greedy(&limits, LARGEST, |_| call("a", 0, 0));
    let mut waiting = acquire(&limits, call("a", 0, 0), LARGEST);
    assert!((&mut waiting).now_or_never().is_none());
    limits.close();
    drop(held);
    assert!(waiting.await.unwrap().is_none());
}

proptest! {
    /// Each step begins a call, or drops one that waits or is in flight. In the end, calls finish one by one.
    #[test]
    fn no_call_is_forgotten(steps in prop::collection::vec((0..3_usize, 0..3_u8, 0..4_u32, 0..8_usize, 0..4_u8), 0..80)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let _entered = runtime.enter();
        let limits = CallLimits::of_version_2(1);
        let mut waiting = Vec::new();
        let mut in_flight = Vec::new();
        for (name, depth, key, mib, action) in steps {
            match action {
                0 if !waiting.is_empty() => drop(waiting.swap_remove(mib % waiting.len())),
                1 if !in_flight.is_empty() => drop(in_flight.swap_remove(mib % in_flight.len())),
                _ => waiting.push(acquire(&limits, call(NAMES[name], depth, key), mib << 20)),
            }
            collect_granted(&mut waiting, &mut in_flight);
        }
        while let Some(ended) = in_flight.pop() {
            drop(ended);
            collect_granted(&mut waiting, &mut in_flight);
        }
        prop_assert_eq!(waiting.len(), 0);
        let state = lock(&limits.state);
        prop_assert_eq!((state.waiters.len(), state.queues.len(), state.waiting.len()), (0, 0, 0));
    }
}

fn collect_granted<'a>(waiting: &mut Vec<Acquiring<'a>>, in_flight: &mut Vec<CallPermit<'a>>) {
    waiting.retain_mut(|call| {
        let granted = call.now_or_never().and_then(Result::unwrap);
        let is_waiting = granted.is_none();
        in_flight.extend(granted);
        is_waiting
    });
}
