//! Findings and readiness that follow from the replicas of one node.

use rivven_cluster::{
    monitoring::{Check, ProblemKind, StateCondition, StateStatus},
    services::{ServiceFinding, ServiceReport},
};

pub(super) fn of(states: Vec<StateStatus>) -> ServiceReport {
    let mut report = ServiceReport::default();
    report.findings = findings(&states);
    report
        .checks
        .extend((!states.is_empty()).then(|| readiness(&states)));
    report.built_in.states = states;
    report
}

fn readiness(states: &[StateStatus]) -> Check {
    let unready = states.iter().find(|state| !state.is_ready);
    let describe = |state: &StateStatus| {
        format!(
            "state {}: {}",
            state.name,
            state.cause.as_deref().unwrap_or_default()
        )
    };
    Check {
        name: "states",
        ok: unready.is_none(),
        detail: unready.map_or_else(|| "nothing to wait for".to_owned(), describe),
    }
}

/// One finding of each kind.
fn findings(states: &[StateStatus]) -> Vec<ServiceFinding> {
    use ProblemKind::{StateBehind, StateDiffers, StateImageFailed, StateRefilled, StateStopped};
    let mut findings: Vec<ServiceFinding> = Vec::new();
    for state in states {
        let kind = match state.condition {
            StateCondition::Serving => None,
            StateCondition::Stopped => Some(StateStopped),
            _ => Some(StateBehind),
        };
        let set_aside = state.set_aside.as_ref().map(|dir| {
            format!("its data was replaced, for a reason that the log of the node names, and is kept in {dir}; delete that once you are sure that the state lacks nothing of it")
        });
        let found = [
            kind.zip(state.cause.clone()),
            state.difference.clone().map(|text| (StateDiffers, text)),
            state.image_failure.clone().map(|text| (StateImageFailed, text)),
            set_aside.map(|text| (StateRefilled, text)),
        ];
        for (kind, text) in found.into_iter().flatten() {
            let text = format!("state {}: {text}", state.name);
            if let Some(known) = findings.iter_mut().find(|known| known.code == kind.code()) {
                known.message = format!("{}. Also {text}", known.message);
                continue;
            }
            let mut finding = ServiceFinding::of(kind, text);
            finding.needs_leader = kind == StateBehind;
            findings.push(finding);
        }
    }
    findings
}
