//! Tests of calls in a program that has set a bridge.

use std::{cell::Cell, time::Duration};

use super::TraceContext;
use crate::{
    BootEpoch, CallCtx, ClusterId, InstanceId, LocalIdentity, MemoryNetwork, Method, Router, Transport,
    methods,
};

thread_local! {
    /// Current span of a tracing library. Other tests run on other threads, and see none.
    static SPAN: Cell<Option<TraceContext>> = const { Cell::new(None) };
}

/// Restores the previous span when it is dropped.
struct Entered(Option<TraceContext>);

impl Drop for Entered {
    fn drop(&mut self) {
        SPAN.set(self.0);
    }
}

fn enter(span: TraceContext) -> Entered {
    Entered(SPAN.replace(Some(span)))
}

methods! {
    /// Returns the context that the caller has sent.
    Ask = 0x8000, "ask", Client, 16 => 128, () => Option<String>;
    /// [`Ask`] in the class of heartbeats.
    Heartbeat = 0x8001, "heartbeat", Control, 16 => 128, () => Option<String>;
    /// [`Ask`] in the class of replication.
    Replicate = 0x8002, "replicate", Raft, 16 => 128, () => Option<String>;
}

fn context(trace: u8, span: u8, flags: u8) -> Option<TraceContext> {
    TraceContext::new([trace; 16], [span; 8], flags)
}

fn join(network: &MemoryNetwork, node: u8, router: Router) -> Transport {
    TraceContext::set_bridge(|| SPAN.get(), enter);
    let identity = LocalIdentity {
        cluster: ClusterId::from_bytes([1; 16]),
        node: node.into(),
        instance: InstanceId::from_bytes([node; 16]),
        boot_epoch: BootEpoch(1),
    };
    network.join(identity, router).unwrap()
}

/// Context that arrives with a call of `M`, which is made in `span` and in `scope`.
async fn sent<M>(span: Option<TraceContext>, scope: Option<TraceContext>) -> Option<TraceContext>
where
    M: Method<Request = (), Response = Option<String>>,
{
    let network = MemoryNetwork::new();
    let router = Router::new();
    router.register::<M, _, _>(async |caller, ()| Ok(caller.trace.map(|trace| trace.to_string())));
    let _server = join(&network, 1, router);
    let client = join(&network, 2, Router::new());
    let _entered = span.map(enter);
    let call = client.call::<M>(1, &(), CallCtx::timeout(Duration::from_secs(5)));
    let answer = match scope {
        Some(scope) => scope.scope(call).await,
        None => call.await,
    };
    answer
        .unwrap()
        .and_then(|text| TraceContext::from_traceparent(&text))
}

#[tokio::test(start_paused = true)]
async fn a_call_carries_the_current_span_unless_a_scope_names_another_trace() {
    let span = context(1, 1, 1);
    let unsampled = context(1, 1, 0);
    let same_trace = context(1, 2, 1);
    let other_trace = context(2, 2, 1);
    for (span, scope, expected) in [
        (None, None, None),
        (span, None, span),
        (unsampled, None, unsampled),
        (span, same_trace, span),
        (span, other_trace, other_trace),
        (None, other_trace, other_trace),
        (None, unsampled, None),
    ] {
        assert_eq!(sent::<Ask>(span, scope).await, expected, "{span:?} in {scope:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn heartbeats_and_replication_carry_a_scope_but_no_span() {
    let trace = context(1, 1, 1);
    assert_eq!(sent::<Heartbeat>(trace, None).await, None);
    assert_eq!(sent::<Replicate>(trace, None).await, None);
    assert_eq!(sent::<Heartbeat>(None, trace).await, trace);
}

/// No subscriber is installed, so the parent does not depend on the span `call`, which a log filter may disable.
#[tokio::test(start_paused = true)]
async fn concurrent_handlers_each_have_their_caller_as_parent_after_a_wait() {
    let network = MemoryNetwork::new();
    let router = Router::new();
    router.register::<Ask, _, _>(async |_, ()| {
        tokio::time::sleep(Duration::from_secs(1)).await;
        Ok(SPAN.get().map(|span| span.to_string()))
    });
    let _server = join(&network, 1, router);
    let client = join(&network, 2, Router::new());
    let check = async |trace: Option<TraceContext>| {
        let deadline = CallCtx::timeout(Duration::from_secs(5)).deadline;
        let parent = client.call::<Ask>(1, &(), CallCtx { deadline, trace }).await;
        assert_eq!(parent.unwrap(), trace.map(|trace| trace.to_string()));
    };
    tokio::join!(check(context(1, 1, 1)), check(context(2, 2, 0)), check(None));
    assert_eq!(SPAN.get(), None);
}

#[test]
fn only_the_first_bridge_counts() {
    TraceContext::set_bridge(|| SPAN.get(), enter);
    assert!(!TraceContext::set_bridge(|| context(9, 9, 1), drop));
    assert_eq!(TraceContext::current(), None);
}
