//! Keeps the step-by-step log of the consensus library out of a program's log.

use rivven_transport_rpc::internal::forward_to_program;
use tracing::{Dispatch, Level, Metadata};

/// Log target of the consensus library, which logs each step of an election with the level `INFO`, and each message to
/// a dead node, and each heartbeat that is left out, with `WARN`.
const LIBRARY: &str = "openraft";

/// Subscriber for the tasks of the consensus core, or `None` if they can use that of the program.
///
/// A program that shows everything from `INFO` or `WARN` on gets the library's errors only. One that selects the target itself,
/// with `openraft=error` or `openraft=debug`, gets what it selected, and nothing stands between it and the core.
pub(crate) fn subscriber() -> Option<Dispatch> {
    let shows_steps = tracing::enabled!(target: LIBRARY, Level::WARN);
    quiet(
        |line| is_of_library(line) && *line.level() > Level::ERROR,
        shows_steps,
    )
}

/// Subscriber for those tasks during a shutdown, or `None` if they can keep theirs.
///
/// The library logs an error for each call that its core has not answered when it stops. The callers get that error too.
pub(crate) fn subscriber_for_shutdown() -> Option<Dispatch> {
    let shows_errors = tracing::enabled!(target: LIBRARY, Level::ERROR);
    quiet(is_of_library, shows_errors)
}

fn quiet(hides: fn(&Metadata<'_>) -> bool, is_needed: bool) -> Option<Dispatch> {
    let wants_steps = tracing::enabled!(target: LIBRARY, Level::DEBUG);
    (is_needed && !wants_steps).then(|| forward_to_program(hides))
}

fn is_of_library(metadata: &Metadata<'_>) -> bool {
    let target = metadata.target();
    target == LIBRARY || target.starts_with("openraft::")
}
