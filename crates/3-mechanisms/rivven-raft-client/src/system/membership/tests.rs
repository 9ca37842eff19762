//! Tests of the membership rules without a running group: single cases, random groups, and all small groups.

mod cases;
mod search;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rivven_types::{InstanceId, NodeId};

use super::*;

pub(super) const POLICY: Policy = Policy {
    voter_target: 5,
    replace_after: Duration::from_mins(10),
    silence: Duration::from_secs(2),
    caught_up_lag: 100,
    bound: true,
    replace: Replace::Refuse,
    priority_hold: Duration::from_secs(30),
};

/// State of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Life {
    /// Answers and has the whole log.
    Well,
    /// Answers and lags behind.
    Behind,
    /// Silent for a short time.
    Silent,
    /// Silent for longer than the replacement time.
    Dead,
}

pub(super) fn instance(node: NodeId, disk: u8) -> InstanceId {
    let mut bytes = [disk; 16];
    bytes[..8].copy_from_slice(&node.to_le_bytes());
    InstanceId::from_random(bytes)
}

pub(super) fn member(node: NodeId, life: Life) -> MemberView {
    let (silent, lag) = match life {
        Life::Well => (0, Some(0)),
        Life::Behind => (0, Some(1_000)),
        Life::Silent => (10, Some(0)),
        Life::Dead => (1_000, None),
    };
    MemberView {
        instance: Some(instance(node, 0)),
        addr: format!("node{node}:9093").parse().unwrap(),
        health: Health {
            silent: Duration::from_secs(silent),
            lag,
            proven: Some(instance(node, 0)),
        },
    }
}

/// A group led by its first voter, with all members healthy.
pub(super) fn group(voters: &[NodeId], learners: &[NodeId]) -> View {
    let in_log = voters.iter().chain(learners);
    View {
        leader: voters[0],
        configs: vec![voters.iter().copied().collect()],
        members: in_log.map(|node| (*node, healthy_member(*node))).collect(),
        records: Records::default(),
    }
}

fn healthy_member(node: NodeId) -> MemberView {
    member(node, Life::Well)
}

impl View {
    pub(super) fn with(mut self, node: NodeId, life: Life) -> Self {
        self.members.insert(node, member(node, life));
        self
    }

    pub(super) fn told(mut self, command: MemberCommand) -> Self {
        self.records.apply(command).unwrap();
        self
    }

    pub(super) fn joined(self, node: NodeId, zone: &str, role: MemberRole) -> Self {
        self.told(join(node, 0, zone, role))
    }

    pub(super) fn in_zones(self, zones: &[(NodeId, &str)]) -> Self {
        zones.iter().fold(self, |view, (node, zone)| {
            view.joined(*node, zone, MemberRole::Auto)
        })
    }
}

pub(super) fn join(node: NodeId, disk: u8, zone: &str, role: MemberRole) -> MemberCommand {
    MemberCommand::Join(JoinRequest {
        node,
        instance: instance(node, disk),
        addr: format!("node{node}:9093").parse().unwrap(),
        zone: zone.to_owned(),
        role,
        priority: DEFAULT_PRIORITY,
    })
}

/// The view after `node` has announced its priority.
pub(super) fn prefers(view: View, node: NodeId, wanted: u16) -> View {
    let zone = view.records.zone(node).unwrap_or_default().to_owned();
    let role = view.records.role(node);
    let mut said = join(node, 0, &zone, role);
    if let MemberCommand::Join(join) = &mut said {
        join.priority = wanted;
    }
    view.told(said)
}

/// Applies all steps. Returns them and the resulting view.
pub(super) fn settle(mut view: View) -> (Vec<MemberStep>, View) {
    let mut steps = Vec::new();
    while let Some(step) = view.next(&POLICY).step {
        steps.push(step);
        view = view.after(step, &POLICY);
        assert!(steps.len() < 1_000, "no end: {steps:?}");
    }
    (steps, view)
}

pub(super) fn set(nodes: &[NodeId]) -> BTreeSet<NodeId> {
    nodes.iter().copied().collect()
}

pub(super) type Lives = BTreeMap<NodeId, Life>;
