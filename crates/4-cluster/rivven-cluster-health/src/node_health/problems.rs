//! Problems that an operator must fix, derived from [`Facts`].

use std::{collections::BTreeMap, path::Path};

use rivven_cluster_runtime::{Problem, ProblemKind, shell_quoted};
use rivven_types::{NodeId, internal::span};

use super::{facts::Facts, limits};

/// Maximum clock difference without a warning. Certificates and join tokens are checked against the clock, to the
/// second.
const MAX_CLOCK_DIFFERENCE_MS: u64 = 10_000;

/// All current problems, most important first.
///
/// Empty if Raft is stopped or suspended on this node: that cause is reported separately, and explains the others.
pub(crate) fn of(facts: &Facts) -> Vec<Problem> {
    if facts.raft.as_ref().is_some_and(|raft| raft.down.is_some()) {
        return Vec::new();
    }
    // A silent voter explains its silent address.
    let unanswered = facts.unanswered.iter().filter(|_| facts.silent.is_empty());
    let unanswered = unanswered.map(|(addr, cause)| {
        let cause = format!("`raft.peers` names {addr}, where no member answers: {cause}");
        let remedy = "start the node there, or correct the address";
        Problem::new(ProblemKind::PeerUnreachable, cause).with_remedy(remedy)
    });
    let silent = facts.silent.iter().map(|(node, cause)| {
        let message = format!(
            "voter {node} does not answer this node ({cause}): start it, or repair the network between them"
        );
        Problem::new(ProblemKind::MemberUnreachable, message)
    });
    let missed = facts.missed_by_gossip();
    let missed = (!missed.is_empty()).then(|| {
        let message = format!(
            "{} this node, but not by gossip: let UDP pass to the port `gossip.bind_port` in both directions, and \
             check `gossip.advertise_address`",
            nodes(missed, "answers", "answer")
        );
        Problem::new(ProblemKind::GossipBlocked, message)
    });
    let blocked = facts.datagrams_blocked.then(|| {
        let message = "the members answer this node's gossip only over QUIC: let UDP pass to the port \
                       `gossip.bind_port` in both directions";
        Problem::new(ProblemKind::GossipBlocked, message)
    });
    // Only the leader reports limits, because the state is the same on all nodes.
    let leads = facts
        .raft
        .as_ref()
        .is_some_and(|raft| raft.leader == Some(facts.node));
    no_quorum(facts)
        .into_iter()
        .chain(clock_problem(facts.node, &facts.ahead_ms))
        .chain(unanswered)
        .chain(silent)
        .chain(missed.or(blocked))
        .chain(limits::problems(&facts.limits).filter(|_| leads))
        .collect()
}

/// Problem to report if there is no quorum, with the remedy.
fn no_quorum(facts: &Facts) -> Option<Problem> {
    let raft = facts.raft.as_ref()?;
    let cause = raft.no_quorum.as_ref().filter(|_| raft.initialized)?;
    let silent: Vec<_> = facts.silent.keys().copied().collect();
    let message = if silent.is_empty() {
        format!(
            "nothing can be written without a quorum: {cause}; more than half of the voters must run and reach each \
             other"
        )
    } else {
        let cut_off = if silent.len() == raft.other_voters && silent.len() > 1 {
            " (this node reaches no other voter, so it may be the one that is cut off)"
        } else {
            ""
        };
        format!(
            "nothing can be written without a quorum: {}{cut_off}; start more of the voters, or mend the network \
             between them. Only if their disks are lost for good: stop this node, and see what `rivven-node recover \
             --plan --data-dir {}` says",
            nodes(&silent, "does not answer", "do not answer"),
            shell_quoted(&absolute(&facts.data_dir))
        )
    };
    Some(Problem::new(ProblemKind::NoQuorum, message))
}

/// Problem to report if the clock of this machine is wrong. If most of the other voters agree with it, the wrong clock
/// is theirs, and they report it.
fn clock_problem(local: NodeId, ahead_ms: &BTreeMap<NodeId, i64>) -> Option<Problem> {
    let is_off = |ahead: i64| ahead.unsigned_abs() > MAX_CLOCK_DIFFERENCE_MS;
    let off: Vec<(NodeId, i64)> = ahead_ms
        .iter()
        .map(|(node, ahead)| (*node, *ahead))
        .filter(|(_, ahead)| is_off(*ahead))
        .collect();
    let ((first, ahead), others) = off.split_first()?;
    if off.len() * 2 <= ahead_ms.len() {
        return None;
    }
    let by = span(ahead.unsigned_abs() / 1_000);
    let direction = if *ahead > 0 { "ahead of" } else { "behind" };
    let whose = if others.is_empty()
        || others
            .iter()
            .any(|(_, other)| is_off(other.saturating_sub(*ahead)))
    {
        format!(
            "the clocks of two nodes differ: that of node {local} is {by} {direction} that of node {first}"
        )
    } else {
        let nodes: Vec<String> = off.iter().map(|(node, _)| node.to_string()).collect();
        let nodes = nodes.join(", ");
        format!("the clock of this machine is wrong: it is {by} {direction} those of nodes {nodes}")
    };
    let cause = format!("{whose}; certificates are refused by it as expired or not yet valid");
    let remedy = "correct the time, and keep it so with NTP";
    Some(Problem::new(ProblemKind::ClockOff, cause).with_remedy(remedy))
}

/// Sentence about one or several nodes, with the matching verb form.
fn nodes(nodes: &[NodeId], one: &str, several: &str) -> String {
    let named: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    match named.as_slice() {
        [node] => format!("node {node} {one}"),
        _ => format!("nodes {} {several}", named.join(", ")),
    }
}

/// Path for a command that runs in any directory.
pub(crate) fn absolute(path: &Path) -> String {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    path.display().to_string()
}

#[cfg(test)]
mod tests;
