//! Subscriber that stands between the tasks of a node and the logger of the program.

use std::panic::{AssertUnwindSafe, catch_unwind};

use tracing::{
    Dispatch, Event, Metadata, Subscriber, dispatcher,
    level_filters::LevelFilter,
    span::{Attributes, Id, Record},
    subscriber::Interest,
};

/// Subscriber that passes everything to the current one, except what it `hides`, and outlives its panics at log lines.
/// Only `Span::current` finds no span.
pub fn forward_to_program(hides: fn(&Metadata<'_>) -> bool) -> Dispatch {
    let program = dispatcher::get_default(Clone::clone);
    Dispatch::new(Forward { program, hides })
}

struct Forward {
    program: Dispatch,
    hides: fn(&Metadata<'_>) -> bool,
}

impl Subscriber for Forward {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        match (self.hides)(metadata) {
            true => Interest::never(),
            false => self.program.register_callsite(metadata),
        }
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        !(self.hides)(metadata) && self.program.enabled(metadata)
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
        // The default logger of `tracing-subscriber` panics if it can write neither the line nor its complaint.
        let _line_is_lost = catch_unwind(AssertUnwindSafe(|| self.program.event(event)));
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
