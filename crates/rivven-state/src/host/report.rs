//! Derives the status findings and the readiness check of a node from its replicas.

use std::sync::Arc;

use rivven_cluster::{
    monitoring::{Check, ProblemKind, StateCondition, StateStatus},
    services::{ServiceFinding, ServiceReport},
};

use crate::replica::Replica;

pub(super) fn of<'a>(replicas: impl Iterator<Item = &'a Arc<Replica>>) -> ServiceReport {
    let mut report = ServiceReport::default();
    let mut states = Vec::new();
    for replica in replicas {
        let state = replica.status();
        add_findings(&mut report.findings, &state, replica.work_failure());
        states.push(state);
    }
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

/// Adds the problems of `state` to `findings`. Problems of the same kind are merged into one finding, across all
/// states.
fn add_findings(findings: &mut Vec<ServiceFinding>, state: &StateStatus, work_failure: Option<String>) {
    use ProblemKind::{
        StateBehind, StateDiffers, StateImageFailed, StateRefilled, StateStopped, StateWorkFailed,
    };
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
        work_failure.map(|text| (StateWorkFailed, text)),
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
