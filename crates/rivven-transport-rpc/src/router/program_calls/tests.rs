//! Tests of the handlers of a program: their names, their ends, and their counts.

use std::time::Duration;

use tokio::time::sleep;

use super::*;
use crate::{
    BootEpoch, CallCtx, ClusterId, InstanceId, LocalIdentity, MemoryNetwork, MethodSpec, Router, Transport,
    methods,
};

const STEP: Duration = Duration::from_secs(1);

methods! {
    Plain = 0x8000, "plain", Client, 0 => 0, () => ();
    Whole = 0x8001, "whole", Client, 0 => 0, () => (), crate::identity::Roles::NODE, {
        const RUNS_TO_END: bool = true;
    };
    Namesake = 0x8000, "namesake", Client, 0 => 0, () => ();
    Moody = 0x8002, "moody", Client, 1 => 0, u8 => ();
    /// Its name has the same hash as that of `Liquid`.
    Costarring = 0x8000, "costarring", Client, 0 => 1, () => u8;
    Liquid = 0x8000, "liquid", Client, 0 => 1, () => u8;
}

/// Two nodes that serve `Plain` and `Whole`, and the number of handlers that have reached their end.
fn nodes(router: &Router) -> ([Transport; 2], Arc<AtomicUsize>) {
    let ended = Arc::new(AtomicUsize::new(0));
    let handler = async |ended: Arc<AtomicUsize>, ()| {
        sleep(STEP).await;
        ended.fetch_add(1, Ordering::Relaxed);
        Ok(())
    };
    router.serve(Plain, &ended, handler);
    router.serve(Whole, &ended, handler);
    let network = MemoryNetwork::new();
    let transports = [1, 2].map(|node| {
        let identity = LocalIdentity {
            cluster: ClusterId::from_bytes([1; 16]),
            node,
            instance: InstanceId::from_bytes([1; 16]),
            boot_epoch: BootEpoch(1),
        };
        network.join(identity, router.clone()).unwrap()
    });
    (transports, ended)
}

#[tokio::test(start_paused = true)]
async fn only_a_method_that_asks_for_it_outlives_its_caller() {
    let ([caller, _other], ended) = nodes(&Router::new());
    for to in [1, 2] {
        let ctx = || CallCtx::timeout(STEP / 2);
        caller.call::<Plain>(to, &(), ctx()).await.unwrap_err();
        sleep(STEP).await;
        assert_eq!(ended.load(Ordering::Relaxed), 0);
        caller.call::<Whole>(to, &(), ctx()).await.unwrap_err();
        sleep(STEP).await;
        assert_eq!(ended.swap(0, Ordering::Relaxed), 1);
    }
}

/// Reaches the limit "handlers that run on without a caller".
#[tokio::test(start_paused = true)]
async fn the_abandoned_handlers_of_one_caller_or_key_delay_no_other() {
    let router = Router::new();
    let ([caller, other], _) = nodes(&router);
    let call = || caller.call::<Whole>(1, &(), CallCtx::timeout(STEP * 2));
    let abandon = |_: &usize| tokio::task::unconstrained(call()).now_or_never().is_none();
    assert_eq!((0..4_096).take_while(abandon).count(), 1_366);
    let begun = Arc::new(AtomicUsize::new(0));
    router.serve(Whole, &begun, |begun, ()| {
        begun.fetch_add(1, Ordering::Relaxed);
        std::future::ready(Ok(()))
    });
    assert_eq!(call().await.unwrap_err().code(), "overloaded");
    assert_eq!(begun.load(Ordering::Relaxed), 0);
    let of_key = CallChain::default().with_key(7);
    of_key.scope(call()).await.unwrap();
    other.call::<Whole>(1, &(), CallCtx::timeout(STEP)).await.unwrap();
    sleep(STEP * 2).await;
    call().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn methods_share_an_id_unless_the_hashes_of_their_names_collide() {
    let router = Router::new();
    let ([caller, _other], ended) = nodes(&router);
    router.register::<Costarring, _, _>(async |_, ()| Ok(7));
    router.register::<Liquid, _, _>(async |_, ()| Ok(8));
    assert_eq!(router.conflict(&MethodSpec::of::<Liquid>()), Some("costarring"));
    assert!(!router.serves(&MethodSpec::of::<Liquid>()));
    let ctx = || CallCtx::timeout(STEP * 2);
    for to in [1, 2] {
        assert_eq!(caller.call::<Costarring>(to, &(), ctx()).await.unwrap(), 7);
        caller.call::<Plain>(to, &(), ctx()).await.unwrap();
    }
    assert_eq!(ended.load(Ordering::Relaxed), 2);
    router.unregister::<Costarring>();
    let refused = caller.call::<Costarring>(2, &(), ctx()).await;
    assert_eq!(refused.unwrap_err().code(), "unknown-method");
    caller.call::<Plain>(2, &(), ctx()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn failures_and_panics_are_counted_and_an_answer_ends_their_row() {
    let router = Router::new();
    let ([caller, _other], _) = nodes(&router);
    router.register_guarded::<Moody, _, _>(async |_, mood| match mood {
        0 => Ok(Ok(())),
        1 => Ok(Err(Rejection::new("no", "why"))),
        2 => Err(Rejection::new(codes::OVERLOADED, "a guard refuses")),
        _ => panic!("planted"),
    });
    let report = || {
        let mut all = router.handler_reports().into_iter();
        all.find(|report| report.name == "moody").unwrap()
    };
    let call = async |mood: u8| caller.call::<Moody>(2, &mood, CallCtx::timeout(STEP)).await;
    for mood in [3, 2, 1] {
        call(mood).await.unwrap_err();
    }
    let failing = report().failing.unwrap();
    assert_eq!(
        (failing.in_a_row, failing.panics, &*failing.last_error),
        (2, 1, "why")
    );
    call(0).await.unwrap();
    let last = report();
    assert_eq!(
        (last.calls, last.failures, last.panics, last.failing),
        (3, 2, 1, None)
    );
    assert_eq!(router.program_load(), Load::default());
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_outlasts_a_patient_caller_is_failing_until_it_answers() {
    let router = Router::new();
    let ([caller, _other], _) = nodes(&router);
    router.register::<Whole, _, _>(async |_, ()| {
        sleep(STEP * 20).await;
        Ok(())
    });
    let in_a_row = || {
        let mut all = router.handler_reports().into_iter();
        let report = all.find(|report| report.name == "whole").unwrap();
        report.failing.map(|failing| failing.in_a_row)
    };
    for (seconds, expected) in [(1, None), (10, Some(1))] {
        let ctx = CallCtx::timeout(STEP * seconds);
        caller.call::<Whole>(1, &(), ctx).await.unwrap_err();
        assert_eq!(in_a_row(), expected);
    }
    sleep(STEP * 20).await;
    assert_eq!(in_a_row(), None);
}

#[tokio::test(start_paused = true)]
async fn a_starting_node_sends_callers_elsewhere() {
    let router = Router::new();
    let ([caller, _other], _) = nodes(&router);
    router.set_starting(true);
    let ctx = || CallCtx::timeout(STEP * 2);
    let served = caller.call::<Plain>(2, &(), ctx()).await;
    let unserved = caller.call::<Namesake>(2, &(), ctx()).await;
    for refused in [served, unserved] {
        assert_eq!(refused.unwrap_err().code(), "shutting-down");
    }
    router.set_starting(false);
    caller.call::<Plain>(2, &(), ctx()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_call_never_reaches_another_method_with_its_id() {
    let ([caller, _other], ended) = nodes(&Router::new());
    for to in [1, 2] {
        let refused = caller.call::<Namesake>(to, &(), CallCtx::timeout(STEP * 2)).await;
        assert_eq!(refused.unwrap_err().code(), "unknown-method");
    }
    assert_eq!(ended.load(Ordering::Relaxed), 0);
}
