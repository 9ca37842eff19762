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
    quiet(LevelFilter::ERROR, shows_steps)
}

/// Subscriber for those tasks during a shutdown, or `None` if they can keep theirs.
///
/// The library logs an error for each call that its core has not answered when it stops. The callers get that error too.
pub(crate) fn subscriber_for_shutdown() -> Option<Dispatch> {
    let shows_errors = tracing::enabled!(target: LIBRARY, Level::ERROR);
    quiet(LevelFilter::OFF, shows_errors)
}

fn quiet(library_level: LevelFilter, is_needed: bool) -> Option<Dispatch> {
    let wants_steps = tracing::enabled!(target: LIBRARY, Level::DEBUG);
    (is_needed && !wants_steps).then(|| {
        Dispatch::new(Quiet {
            program: dispatcher::get_default(Clone::clone),
            library_level,
        })
    })
}

/// Passes everything to the subscriber of the program, except steps of the library. Only `Span::current` finds no span.
struct Quiet {
    program: Dispatch,
    /// Most verbose level of the library that passes.
    library_level: LevelFilter,
}

impl Quiet {
    fn hides(&self, metadata: &Metadata<'_>) -> bool {
        let target = metadata.target();
        let is_library = target == LIBRARY || target.starts_with("openraft::");
        is_library && *metadata.level() > self.library_level
    }
}

impl Subscriber for Quiet {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        match self.hides(metadata) {
            true => Interest::never(),
            false => self.program.register_callsite(metadata),
        }
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        !self.hides(metadata) && self.program.enabled(metadata)
    }

    /// The highest level of all subscribers counts, and the program's own is among them.
    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::OFF)
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        self.program.new_span(span)
    }

    fn record(&self, span: &Id, values: &Record<'_>) {
        self.program.record(span, values);
    }

    fn record_follows_from(&self, span: &Id, follows: &Id) {
        self.program.record_follows_from(span, follows);
    }

    fn event(&self, event: &Event<'_>) {
        self.program.event(event);
    }

    fn enter(&self, span: &Id) {
        self.program.enter(span);
    }

    fn exit(&self, span: &Id) {
        self.program.exit(span);
    }

    fn clone_span(&self, id: &Id) -> Id {
        self.program.clone_span(id)
    }

    fn try_close(&self, id: Id) -> bool {
        self.program.try_close(id)
    }
}
