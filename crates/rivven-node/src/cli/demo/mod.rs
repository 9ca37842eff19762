//! `rivven-node demo`: a cluster of three processes that survives the loss of its leader.

mod screen;
mod steps;

use rivven_types::codes;

use crate::{
    cli::{failure::Failure, output::Output, runtime::block_on},
    harness::{Harness, HarnessOptions},
    signal,
};

use self::screen::Screen;

/// Runs the demo. On a terminal, the cluster then stays up until Ctrl-C.
pub(crate) fn run(keep: bool, out: &mut Output) -> Result<(), Failure> {
    let binary = std::env::current_exe()?;
    let mut options = HarnessOptions::new(binary);
    options.keep = keep;
    let mut screen = Screen::new(out);
    block_on(async {
        let mut stop = signal::Stop::listen()?;
        stop.watch_terminal()?;
        let started = Harness::start_bare(options).map_err(|error| Failure::other(&error));
        let mut harness = started?;
        let outcome = tokio::select! {
            biased;
            cause = stop.requested() => {
                return Err(Failure::new(codes::INTERRUPTED, format_args!("interrupted by {cause}")));
            }
            outcome = steps::run(&mut harness, &mut screen) => outcome,
        };
        if let Err(error) = outcome {
            screen.show_logs(&harness.log_tails());
            return Err(Failure::other(&error));
        }
        if screen.is_terminal() {
            screen.explain_access(&harness);
            stop.requested().await;
        }
        let stopped = harness.stop_all().await;
        stopped.map_err(|error| Failure::other(&error))?;
        if keep {
            screen.print(format_args!("left behind: {}", harness.dir().display()));
        }
        screen.print("demo passed: every node stopped cleanly");
        Ok(())
    })
}
