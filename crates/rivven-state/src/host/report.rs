//! Derives the status findings and the readiness check of a node from its replicas.

use std::sync::Arc;

use rivven_cluster::{
    monitoring::{Check, StateCondition, StateStatus},
    services::{ServiceFinding, ServiceReport},
};

use crate::{
    findings::{
        STATE_BEHIND, STATE_DIFFERS, STATE_IMAGE_FAILED, STATE_REFILLED, STATE_STOPPED, STATE_WORK_FAILED,
    },
    replica::Replica,
};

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
    let kind = match state.condition {
        StateCondition::Serving => None,
        StateCondition::Stopped => Some(STATE_STOPPED),
        _ => Some(STATE_BEHIND),
    };
    let set_aside = state.set_aside.as_ref().map(|dir| {
            format!("its data was replaced, for a reason that the log of the node names, and is kept in {dir}; delete that once you are sure that the state lacks nothing of it")
        });
    let found = [
        kind.zip(state.cause.clone()),
        state.difference.clone().map(|text| (STATE_DIFFERS, text)),
        state.image_failure.clone().map(|text| (STATE_IMAGE_FAILED, text)),
        work_failure.map(|text| (STATE_WORK_FAILED, text)),
        set_aside.map(|text| (STATE_REFILLED, text)),
    ];
    for (kind, text) in found.into_iter().flatten() {
        let text = format!("state {}: {text}", state.name);
        if let Some(known) = findings.iter_mut().find(|known| known.code == kind.code) {
            known.message = format!("{}. Also {text}", known.message);
            continue;
        }
        let mut finding = ServiceFinding::of(kind, text);
        finding.needs_leader = kind == STATE_BEHIND;
        findings.push(finding);
    }
}
