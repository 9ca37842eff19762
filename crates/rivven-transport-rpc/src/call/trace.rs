//! Distributed tracing: the trace context of calls.

use std::{
    any::Any,
    fmt,
    future::{Future, poll_fn},
    sync::OnceLock,
};

use data_encoding::HEXLOWER;
use futures_util::future::BoxFuture;
use rivven_types::NodeId;
use tracing::{Instrument as _, debug, info_span};

use crate::Class;

tokio::task_local! {
    /// Context of the current task, see [`TraceContext::scope`].
    static CURRENT: TraceContext;
}

/// Bridge to the tracing library of the program, see [`TraceContext::set_bridge`].
static BRIDGE: OnceLock<Bridge> = OnceLock::new();

/// Trace flag: the trace is being recorded.
const SAMPLED: u8 = 1;

/// Trace id and span id of a caller, as in the W3C recommendation "Trace Context", section 3.2.
///
/// Calls made inside [`Self::scope`] carry the context to the peer if the trace is sampled; so do calls that
/// rivven makes on behalf of one caller. A handler receives the context in its [`Caller`](crate::Caller) and
/// runs inside its scope, so its own calls carry it on. Log lines of the handler appear in a span `call` with
/// the ids of trace and parent. [`CallCtx::with_trace`](crate::CallCtx::with_trace) sets the context of a
/// single call. A call without a context carries no extra bytes.
///
/// The transport neither creates nor samples traces, and depends on no tracing library. A program with such a
/// library calls [`Self::set_bridge`] once, and its traces then follow its calls without a scope.
///
/// A message to a Raft leader may contain the proposals of several callers. It carries the context of the
/// first one that has one. Replication and snapshots are not attributed to any caller, and carry no context.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct TraceContext {
    trace_id: [u8; 16],
    span_id: [u8; 8],
    flags: u8,
}

/// Functions of [`TraceContext::set_bridge`].
struct Bridge {
    current: fn() -> Option<TraceContext>,
    attach: Box<dyn Fn(TraceContext) -> Box<dyn Any> + Send + Sync>,
}

impl TraceContext {
    /// Connects all calls of this process to a tracing library, such as OpenTelemetry in any version.
    ///
    /// - `current` returns the library's current span. A call of the class `Client` or `Bulk` carries that span, even if
    ///   it is not sampled, so that the handler follows the caller's decision. A surrounding [`Self::scope`] of another
    ///   trace takes precedence.
    /// - `attach` makes the caller's span the parent of the library's new spans on this thread, until its result is
    ///   dropped. It runs around each poll of a handler whose caller has sent a context.
    ///
    /// Neither function may block. Returns `false`, and changes nothing, if a bridge is set already.
    pub fn set_bridge<Guard: 'static>(current: fn() -> Option<Self>, attach: fn(Self) -> Guard) -> bool {
        let bridge = Bridge {
            current,
            attach: Box::new(move |caller| Box::new(attach(caller))),
        };
        BRIDGE.set(bridge).is_ok()
    }

    /// Context of span `span_id` in trace `trace_id`. Bit 0 of `flags` means that the trace is sampled.
    ///
    /// `None` if one of the ids is all zeros, which the recommendation forbids.
    #[must_use]
    pub fn new(trace_id: [u8; 16], span_id: [u8; 8], flags: u8) -> Option<Self> {
        (trace_id != [0; 16] && span_id != [0; 8]).then_some(Self {
            trace_id,
            span_id,
            flags,
        })
    }

    /// Trace id, shared by all calls that follow from one request.
    #[must_use]
    pub const fn trace_id(&self) -> [u8; 16] {
        self.trace_id
    }

    /// Span id of the caller, the parent of spans in the handler.
    #[must_use]
    pub const fn span_id(&self) -> [u8; 8] {
        self.span_id
    }

    /// Trace flags; bit 0 is "sampled".
    #[must_use]
    pub const fn flags(&self) -> u8 {
        self.flags
    }

    /// Whether the trace is being recorded.
    #[must_use]
    pub const fn is_sampled(&self) -> bool {
        self.flags & SAMPLED != 0
    }

    /// Parses a `traceparent` header ("Trace Context", section 3.2.2), of version 0 or later.
    ///
    /// `None` if it is malformed: the recommendation requires that such a header is ignored.
    #[must_use]
    pub fn from_traceparent(text: &str) -> Option<Self> {
        let mut parts = text.trim().split('-');
        let version = hex(parts.next()?)?;
        let trace = hex(parts.next()?)?;
        let span = hex(parts.next()?)?;
        let [flags] = hex(parts.next()?)?;
        match (version, parts.next()) {
            // Later versions may append fields, version 0 may not, and version 255 is invalid.
            ([0xff], _) | ([0], Some(_)) => None,
            _ => Self::new(trace, span, flags),
        }
    }

    /// Runs `work` as part of this trace, on whichever task polls it. Tasks spawned by `work` are not part of
    /// the trace unless they have their own scope.
    pub async fn scope<F: Future>(self, work: F) -> F::Output {
        CURRENT.scope(self, work).await
    }

    /// Context of the surrounding [`Self::scope`], or of the current span of a [bridge](Self::set_bridge), if any.
    #[must_use]
    pub fn current() -> Option<Self> {
        let scope = Self::of_scope();
        Self::of_span(scope).or(scope)
    }

    /// [`Self::current`], if the trace is sampled.
    #[must_use]
    pub fn sampled() -> Option<Self> {
        Self::current().filter(Self::is_sampled)
    }

    /// Context that a call of `class` carries, unless its caller has set one.
    pub(crate) fn for_call(class: Class) -> Option<Self> {
        let scope = Self::of_scope();
        let span = match class {
            Class::Client | Class::Bulk => Self::of_span(scope),
            // The consensus library keeps spans open as long as it runs, so their traces would grow without end.
            Class::Control | Class::Raft => None,
        };
        span.or(scope.filter(Self::is_sampled))
    }

    fn of_scope() -> Option<Self> {
        CURRENT.try_with(|trace| *trace).ok()
    }

    /// Current span of the bridge, unless `scope` names another trace. In a handler, the scope is the caller's span, and
    /// the handler's own span is the nearer parent.
    fn of_span(scope: Option<Self>) -> Option<Self> {
        let span = (BRIDGE.get()?.current)()?;
        scope
            .is_none_or(|scope| scope.trace_id == span.trace_id)
            .then_some(span)
    }

    /// Makes this context the parent of new spans of the bridge, until the result is dropped.
    fn attach(self) -> Option<Box<dyn Any>> {
        BRIDGE.get().map(|bridge| (bridge.attach)(self))
    }

    /// Runs `handler` in the scope of this context, and in a log span that is a child of the caller's span.
    pub(crate) fn follow<T: 'static>(
        self,
        (method, peer): (&'static str, NodeId),
        handler: BoxFuture<'static, T>,
    ) -> BoxFuture<'static, T> {
        let trace_id = format_args!("{:032x}", u128::from_be_bytes(self.trace_id)).to_string();
        let parent_id = format_args!("{:016x}", u64::from_be_bytes(self.span_id)).to_string();
        let parent = self.attach();
        // `tracing-opentelemetry` takes the name and kind of its span from these fields. Without a bridge they stay
        // empty, and so do not lengthen the log lines.
        let span = info_span!(
            "call",
            method,
            peer,
            trace_id,
            parent_id,
            otel.name = parent.is_some().then_some(method),
            otel.kind = parent.is_some().then_some("server"),
        );
        drop(parent);
        let work = async move {
            let answer = self.scope(handler).await;
            debug!("call handled");
            answer
        };
        let mut work = Box::pin(work.instrument(span));
        if BRIDGE.get().is_none() {
            return work;
        }
        // The handler's spans need their parent even if a log filter has disabled the span `call`.
        Box::pin(poll_fn(move |context| {
            let _parent = self.attach();
            work.as_mut().poll(context)
        }))
    }
}

/// Decodes `N` bytes from lower-case hexadecimal digits.
fn hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    HEXLOWER.decode(text.as_bytes()).ok()?.try_into().ok()
}

/// Formats the context as a `traceparent` header.
impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let trace = u128::from_be_bytes(self.trace_id);
        let span = u64::from_be_bytes(self.span_id);
        write!(f, "00-{trace:032x}-{span:016x}-{:02x}", self.flags)
    }
}

impl fmt::Debug for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TraceContext({self})")
    }
}

#[cfg(test)]
mod bridge_tests;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_context_is_printed_as_a_traceparent() {
        let trace = TraceContext::new([0xab; 16], [1, 2, 3, 4, 5, 6, 7, 8], 1).unwrap();
        let text = "00-abababababababababababababababab-0102030405060708-01";
        assert_eq!(trace.to_string(), text);
        assert_eq!(TraceContext::from_traceparent(text), Some(trace));
    }

    #[test]
    fn a_traceparent_is_parsed_as_the_recommendation_requires() {
        let good = "00-abababababababababababababababab-0102030405060708-01";
        let later = ["cc", &good[2..], "-what-comes-later"].concat();
        assert_eq!(
            TraceContext::from_traceparent(&later),
            TraceContext::from_traceparent(good)
        );
        for wrong in [
            "",
            "00",
            &good[..54],
            &[good, "-more"].concat(),
            &["ff", &good[2..]].concat(),
            &good.to_uppercase(),
            &good.replace("ab", "00"),
            &good.replace("0102030405060708", "0000000000000000"),
            &good.replace("-01", "-+1"),
        ] {
            assert_eq!(TraceContext::from_traceparent(wrong), None, "{wrong}");
        }
    }

    #[tokio::test]
    async fn a_scope_affects_only_the_future_that_runs_in_it() {
        let of = |flags| TraceContext::new([1; 16], [2; 8], flags).unwrap();
        assert_eq!(TraceContext::current(), None);
        let inner = async {
            assert_eq!(
                (TraceContext::current(), TraceContext::sampled()),
                (Some(of(0)), None)
            );
        };
        of(1)
            .scope(async {
                assert_eq!(TraceContext::sampled(), Some(of(1)));
                of(0).scope(inner).await;
                assert_eq!(TraceContext::current(), Some(of(1)));
            })
            .await;
        assert_eq!(TraceContext::current(), None);
    }

    #[test]
    fn ids_of_zeros_are_refused() {
        assert_eq!(TraceContext::new([0; 16], [1; 8], 0), None);
        assert_eq!(TraceContext::new([1; 16], [0; 8], 0), None);
    }
}
