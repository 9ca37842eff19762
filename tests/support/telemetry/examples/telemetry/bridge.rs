//! Bridge to OpenTelemetry, as `docs/traces.md` shows it.

use opentelemetry::trace::{SpanContext, SpanId, TraceContextExt, TraceFlags, TraceId, TraceState};
use opentelemetry::{Context, ContextGuard};
use rivven_cluster::monitoring::TraceContext;

pub(crate) fn install() {
    TraceContext::set_bridge(current, attach);
}

/// Returns the ids of the current span, which a call sends along.
fn current() -> Option<TraceContext> {
    let span = Context::map_current(|context| context.span().span_context().clone());
    let flags = span.trace_flags().to_u8();
    TraceContext::new(span.trace_id().to_bytes(), span.span_id().to_bytes(), flags)
}

/// Makes the caller's span the parent of new spans, until the guard is dropped.
fn attach(caller: TraceContext) -> ContextGuard {
    let trace = TraceId::from_bytes(caller.trace_id());
    let span = SpanId::from_bytes(caller.span_id());
    let flags = TraceFlags::new(caller.flags());
    let parent = SpanContext::new(trace, span, flags, true, TraceState::NONE);
    Context::new().with_remote_span_context(parent).attach()
}
