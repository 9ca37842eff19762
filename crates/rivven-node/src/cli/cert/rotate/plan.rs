//! Steps of the change and holders that still need something, as a table or as JSON.

use rivven_transport::identity::{CA_FILE, OLD_CA_FILE, OLD_CA_KEY_FILE, Rotation, RotationStage};
use serde::Serialize;

use super::waiting::{CUT_OFF, Waiting};
use crate::cli::output::{Output, printable, table};

/// Steps of the change.
const STEPS: [&str; 3] = [
    "members trust the earlier and the new authority",
    "all holders get certificates of the new authority",
    "only the new authority is trusted",
];

/// Progress as JSON.
#[derive(Serialize)]
struct PlanBody<'a> {
    /// Number of steps that were done, apart from the holders in `waiting`.
    done: u8,
    steps: Vec<StepBody>,
    waiting: &'a [Waiting],
}

#[derive(Serialize)]
struct StepBody {
    step: u8,
    description: &'static str,
    /// `done`, `waiting` for holders, `next`, or `later`.
    state: &'static str,
}

fn plan<'a>(rotation: &Rotation, waiting: &'a [Waiting]) -> PlanBody<'a> {
    let done = match rotation.stage() {
        RotationStage::Idle => 0,
        RotationStage::Begun => 1,
        RotationStage::Issued => 2,
        RotationStage::Finished => 3,
    };
    let step = |(step, description)| StepBody {
        step,
        description,
        state: if step > done + 1 {
            "later"
        } else if step > done {
            "next"
        } else if waiting.iter().any(|waiting| waiting.before <= step + 1) {
            "waiting"
        } else {
            "done"
        },
    };
    PlanBody {
        done,
        steps: (1..).zip(STEPS).map(step).collect(),
        waiting,
    }
}

pub(super) fn show(rotation: &Rotation, waiting: &[Waiting], out: &mut Output) {
    let plan = plan(rotation, waiting);
    if out.json(&plan) {
        return;
    }
    let mut steps = table(["STEP", "", "STATE"]);
    for StepBody {
        step,
        description,
        state,
    } in plan.steps
    {
        steps.add_row([&step.to_string(), description, state]);
    }
    out.table(steps);
    if !waiting.is_empty() {
        let mut holders = table(["HOLDER", "STATE", "TO DO"]);
        for Waiting {
            holder, state, todo, ..
        } in waiting
        {
            holders.add_row([holder, state, todo].map(|text| printable(text)));
        }
        out.line("");
        out.table(holders);
    }
    let is_complete = waiting.iter().all(|waiting| waiting.before == CUT_OFF);
    if is_complete && rotation.stage() == RotationStage::Finished {
        let [key, earlier, new] =
            [OLD_CA_KEY_FILE, OLD_CA_FILE, CA_FILE].map(|name| rotation.dir().join(name));
        out.line(format_args!(
            "\nthe change is complete; delete {} and all copies of that key. If it was stolen, delete {} too: backups from \
             before the change then no longer count as authentic. Give {} to the clients that still trust both authorities",
            key.display(),
            earlier.display(),
            new.display()
        ));
    }
}
