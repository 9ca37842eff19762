//! Health of a node: liveness and readiness checks, and problems for an operator.
//!
//! Checks and problems are pure functions of a snapshot of observations (`Facts`). `/readyz`, the status and the
//! metrics show their results.

mod facts;
pub(super) mod limits;
pub(super) mod problems;

use rivven_cluster_runtime::{Check, status::Stage};
use rivven_raft::RaftStatus;
use rivven_transport::TaskGroup;

pub(crate) use self::{
    facts::Facts,
    problems::{absolute, of as problems},
};
pub(crate) use rivven_cluster_runtime::shell_quoted;

/// Maximum number of committed entries that a ready node may not have applied yet.
const MAX_LAG: u64 = 10_000;

/// Liveness checks: a failed one means that the process should be restarted. They never need a quorum, since restarting
/// a healthy node because others are down makes an outage worse.
///
/// A node that waits for disk space recovers by itself, and a removed one stays removed: neither fails, since a restart
/// would not help.
pub fn liveness(raft: Option<RaftStatus>, tasks: &TaskGroup) -> Vec<Check> {
    let failure = raft
        .filter(|status| !status.removed)
        .and_then(|status| status.stopped);
    let failed_task = tasks.supervisor().failure().map(|failure| failure.to_string());
    vec![
        absent("raft_running", failure, "not failed"),
        absent("tasks_running", failed_task, "not failed"),
    ]
}

/// Evaluates the readiness checks.
///
/// Failures of other nodes and elections fail no check as long as a quorum is left.
pub fn readiness(facts: &Facts) -> Vec<Check> {
    let raft = &facts.raft;
    let not_started = || Some("Raft has not started".to_owned());
    let down = raft.as_ref().map_or_else(not_started, |raft| raft.down.clone());
    let no_quorum = raft
        .as_ref()
        .map_or_else(not_started, |raft| raft.no_quorum.clone());
    let leader = raft.as_ref().and_then(|raft| raft.leader);
    let lag = raft.as_ref().map(|raft| raft.lag);
    let checks = [
        match facts.stage {
            Stage::Up => Check::new("not_stopping", true, "running"),
            Stage::Stopping => Check::new("not_stopping", false, "this node is stopping"),
            Stage::Stopped => Check::new("not_stopping", false, "this node has stopped"),
        },
        match &facts.founding {
            Ok(founding) => Check::new("founded", true, format!("founding {founding}")),
            Err(awaited) => Check::new("founded", false, awaited),
        },
        absent("raft_running", down, "running"),
        absent("disk", facts.hung_disk.clone(), "answers"),
        absent("lease", facts.lapsed_lease.clone(), "renewed"),
        absent(
            "raft_leader",
            no_quorum,
            leader.map_or_else(
                || "an election is under way".into(),
                |leader| format!("node {leader}"),
            ),
        ),
        match lag {
            Some(lag) => Check::new(
                "raft_lag",
                lag <= MAX_LAG,
                format!("{lag} committed entries to apply"),
            ),
            None => Check::new("raft_lag", false, "Raft has not started"),
        },
        absent(
            "registered",
            (facts.foreign_store.clone()).or_else(|| {
                (!facts.registered)
                    .then(|| "the partition map does not have this start of the node yet".into())
            }),
            "registered",
        ),
        match facts.awaited_by_gossip() {
            [] => Check::new(
                "gossip_members",
                true,
                format!("{} members live", facts.live_members),
            ),
            missed => Check::new(
                "gossip_members",
                false,
                format!("gossip has not discovered nodes {missed:?} yet"),
            ),
        },
    ];
    checks
        .into_iter()
        .chain(facts.services.checks.iter().cloned())
        .collect()
}

/// Check that passes with `detail` if there is no `failure`.
fn absent(name: &'static str, failure: Option<String>, detail: impl Into<String>) -> Check {
    Check::new(name, failure.is_none(), failure.unwrap_or_else(|| detail.into()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{facts::RaftFacts, *};

    /// Modifies the facts of a healthy node and checks which checks fail.
    fn check(state: &str, change: impl FnOnce(&mut Facts, &mut RaftFacts), failing: &[&str]) {
        let mut facts = Facts::healthy();
        let mut raft = RaftFacts::healthy();
        change(&mut facts, &mut raft);
        facts.raft = facts.raft.map(|_| raft);
        let failed: Vec<_> = readiness(&facts)
            .into_iter()
            .filter(|check| !check.ok)
            .map(|check| check.name)
            .collect();
        assert_eq!(failed, failing, "{state}: {facts:?}");
    }

    #[test]
    fn a_node_is_ready_exactly_while_it_can_serve() {
        let silent = |facts: &mut Facts, node| drop(facts.silent.insert(node, "no answer".into()));
        check("healthy", |_, _| {}, &[]);
        check("another node died", |facts, _| silent(facts, 3), &[]);
        check("an election is under way", |_, raft| raft.leader = None, &[]);
        check(
            "no quorum",
            |facts, raft| {
                silent(facts, 2);
                silent(facts, 3);
                (raft.leader, raft.no_quorum) = (None, Some("no leader is elected".into()));
            },
            &["raft_leader"],
        );
        check(
            "the disk is full",
            |_, raft| raft.down = Some("full".into()),
            &["raft_running"],
        );
        check(
            "the disk hangs",
            |facts, _| facts.hung_disk = Some("hung".into()),
            &["disk"],
        );
        check(
            "no renewals",
            |facts, _| facts.lapsed_lease = Some("lapsed".into()),
            &["lease"],
        );
        check("behind by little", |_, raft| raft.lag = MAX_LAG, &[]);
        check("behind", |_, raft| raft.lag = MAX_LAG + 1, &["raft_lag"]);
        check(
            "just started",
            |facts, _| facts.registered = false,
            &["registered"],
        );
        check(
            "stopping",
            |facts, _| facts.stage = Stage::Stopping,
            &["not_stopping"],
        );
        check(
            "not founded yet",
            |facts, _| {
                facts.founding = Err("waiting".into());
                (facts.raft, facts.registered) = (None, false);
            },
            &["founded", "raft_running", "raft_leader", "raft_lag", "registered"],
        );
        check(
            "gossip is about to meet a node",
            |facts, _| (facts.unknown_to_gossip, facts.age) = (vec![3], Duration::ZERO),
            &["gossip_members"],
        );
        check(
            "gossip is blocked",
            |facts, _| facts.unknown_to_gossip = vec![3],
            &[],
        );
    }
}
