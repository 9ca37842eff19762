//! `rivven-node doctor`: measures all nodes, and says what to correct.

use clap::Args;
use rivven_admin::internal::ops;
use rivven_cluster::{
    HealthState,
    monitoring::{Diagnosis, HealthFinding},
};

use super::text::wrapped;
use crate::cli::{
    args::ChangeArgs,
    failure::Failure,
    output::{Output, joined, printable},
};

/// Width of the longest lines of running text.
const WIDTH: usize = 100;

/// Arguments of `doctor`.
#[derive(Clone, Debug, Args)]
pub(crate) struct DoctorArgs {
    #[command(flatten)]
    ask: ChangeArgs,
}

pub(crate) fn run(args: &DoctorArgs, out: &mut Output) -> Result<(), Failure> {
    let diagnosis = args.ask.ask(async |client| client.send(ops::Doctor).await)?;
    if !out.json(&diagnosis) {
        out.line(text(&diagnosis));
    }
    match diagnosis.state {
        HealthState::Healthy => Ok(()),
        HealthState::Degraded | HealthState::Unhealthy => Err(Failure::of_command(1)),
    }
}

/// Whole output: the result of each check, and the measured nodes.
pub(super) fn text(diagnosis: &Diagnosis) -> String {
    let measured = format!("measured nodes: {}", joined(&diagnosis.measured, ", "));
    joined(diagnosis.checks.iter().map(line).chain([measured]), "\n")
}

/// Result of a check. The remedy follows on lines of its own.
fn line(check: &HealthFinding) -> String {
    let HealthFinding {
        code,
        title,
        message,
        command,
        ..
    } = check;
    let title = printable(title);
    let command = printable(command);
    let result = match (check.state, command.is_empty()) {
        (HealthState::Healthy, true) => return format!("ok    {title}"),
        (HealthState::Healthy, false) => "note",
        (HealthState::Degraded | HealthState::Unhealthy, _) => "FAIL",
    };
    let machine = check
        .run_on
        .iter()
        .map(|machine| format!("on {}: ", printable(machine)));
    let machine: String = machine.collect();
    format!(
        "{result}  {title} [{code}]\n{}\n        {machine}{command}",
        wrapped(message, 6, WIDTH)
    )
}
