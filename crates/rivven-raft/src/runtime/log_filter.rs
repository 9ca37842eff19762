//! Keeps the step-by-step log of the consensus library out of a program's log.

use tracing::{
    Dispatch, Event, Level, Metadata, Subscriber, dispatcher,
    level_filters::LevelFilter,
    span::{Attributes, Id, Record},
    subscriber::Interest,
};

/// Log target of the consensus library, which logs each step of an election with the level `INFO`, and each message to
/// a dead node, and each heartbeat that is left out, with `WARN`.
const LIBRARY: &str = "openraft";

/// Subscriber for the tasks of the consensus core, or `None` if they can use that of the program.
///
/// A program that shows everything from `INFO` or `WARN` on gets the library's errors only. One that selects the target itself,
/// with `openraft=error` or `openraft=debug`, gets what it selected, and nothing stands between it and the core.
pub(crate) fn subscriber() -> Option<Dispatch> {
    let shows_steps = tracing::enabled!(target: LIBRARY, Level::WARN);
    let wants_steps = tracing::enabled!(target: LIBRARY, Level::DEBUG);
    let quiet = || Dispatch::new(Quiet(dispatcher::get_default(Clone::clone)));
    (shows_steps && !wants_steps).then(quiet)
}

/// Passes everything to the subscriber of the program, except steps of the library. Only `Span::current` finds no span.
struct Quiet(Dispatch);

fn is_step(metadata: &Metadata<'_>) -> bool {
    let target = metadata.target();
    let is_library = target == LIBRARY || target.starts_with("openraft::");
    is_library && *metadata.level() > Level::ERROR
}

impl Subscriber for Quiet {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        match is_step(metadata) {
            true => Interest::never(),
            false => self.0.register_callsite(metadata),
        }
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        !is_step(metadata) && self.0.enabled(metadata)
    }

    /// The highest level of all subscribers counts, and the program's own is among them.
    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::OFF)
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        self.0.new_span(span)
    }

    fn record(&self, span: &Id, values: &Record<'_>) {
        self.0.record(span, values);
    }

    fn record_follows_from(&self, span: &Id, follows: &Id) {
        self.0.record_follows_from(span, follows);
    }

    fn event(&self, event: &Event<'_>) {
        self.0.event(event);
    }

    fn enter(&self, span: &Id) {
        self.0.enter(span);
    }

    fn exit(&self, span: &Id) {
        self.0.exit(span);
    }

    fn clone_span(&self, id: &Id) -> Id {
        self.0.clone_span(id)
    }

    fn try_close(&self, id: Id) -> bool {
        self.0.try_close(id)
    }
}
