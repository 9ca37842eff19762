//! Decision whether to accept a proposed founding, and the problems that an operator must fix if two nodes differ.

use rivven_cluster_config::settings::Rule;
use rivven_transport::{LocalIdentity, Rejection};
use rivven_types::{Explanation, NodeId, codes};

use super::{Founding, Instances, Report, View};
use crate::{Problem, ProblemKind};

/// State of the founder discovery on this node, sent to peers and used to judge proposals.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Findings {
    /// Founders that this node would propose, once all are known.
    pub(crate) resolved: Option<Instances>,
    /// `None` before discovery starts.
    pub(crate) report: Option<Report>,
    /// Whether every configured address was contacted.
    pub(crate) looked: bool,
}

/// Outcome for an acceptable proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Accept,
    AlreadyAccepted,
}

/// Decides whether to accept `founding`; `accepted` is the founding that this node accepted earlier.
pub(super) fn decide(
    local: &LocalIdentity,
    accepted: Option<&Founding>,
    findings: &Findings,
    (proposer, founding): (NodeId, &Founding),
) -> Result<Decision, Rejection> {
    let refuse = |problem: Problem| Err(Rejection::from(problem));
    match accepted {
        Some(accepted) if accepted.is_same(founding) => return Ok(Decision::AlreadyAccepted),
        Some(accepted) => return refuse(other_founding(local.node, accepted, proposer, founding)),
        None => {}
    }
    let looking = || {
        let cause = "this node has not contacted every address yet";
        Rejection::from(Explanation::new(codes::FOUNDERS_UNKNOWN, cause).with_remedy("ask again"))
    };
    let Some(report) = findings.report.as_ref().filter(|_| findings.looked) else {
        return Err(looking());
    };
    if report.joins {
        let cause = "this node has found an existing cluster and asks to join it";
        let remedy = "ask again";
        return Err(Rejection::from(
            Explanation::new(codes::FOUNDERS_UNKNOWN, cause).with_remedy(remedy),
        ));
    }
    if founding.lowest() != Some(proposer) {
        let text = format!("node {proposer} is not the lowest id of the founding it proposes");
        return Err(Rejection::new(codes::NOT_LOWEST, text));
    }
    let proposed = founding.instances();
    match (report.rule, &findings.resolved) {
        // With `raft.founders`, the ids alone determine the founders, whatever the addresses resolve to.
        (Rule::Count(count), _) if proposed.keys().copied().eq(1..=count) => match founding.names(local) {
            true => Ok(Decision::Accept),
            false => refuse(differ(
                local.node,
                &Instances::from([(local.node, local.instance)]),
                proposer,
                &proposed,
            )),
        },
        (rule @ Rule::Count(_), _) => {
            let theirs = Rule::Count(proposed.len() as u64);
            refuse(rules_differ((local.node, rule), (proposer, theirs)))
        }
        (Rule::Peers | Rule::Never, None) => Err(looking()),
        (Rule::Peers | Rule::Never, Some(resolved)) if *resolved == proposed => Ok(Decision::Accept),
        (Rule::Peers | Rule::Never, Some(resolved)) => {
            refuse(differ(local.node, resolved, proposer, &proposed))
        }
    }
}

/// Problem to report if two nodes belong to different foundings. A node without a founding detects conflicts by itself.
pub(crate) fn judge(local: &LocalIdentity, mine: &View, peer: NodeId, theirs: &View) -> Option<Problem> {
    match (mine, theirs) {
        (View::Accepted(mine), View::Accepted(theirs)) if !mine.is_same(theirs) => {
            Some(other_founding(local.node, mine, peer, theirs))
        }
        _ => None,
    }
}

/// Problem: two nodes discovered different founders.
pub(super) fn differ(me: NodeId, mine: &Instances, peer: NodeId, theirs: &Instances) -> Problem {
    let shared = mine
        .iter()
        .filter_map(|(node, instance)| Some((node, instance, theirs.get(node)?)));
    let changed: Vec<NodeId> = shared
        .filter(|(_, mine, theirs)| mine != theirs)
        .map(|(node, ..)| *node)
        .collect();
    if !changed.is_empty() {
        let cause = format!(
            "nodes {me} and {peer} see different data directories under node ids {changed:?}: if this \
             persists, two processes share a node id, or a founder lost its data before all had \
             accepted"
        );
        let remedy = "give each process its own id and certificate, or start all founders with empty data \
             directories, and keep the former ones";
        return Problem::new(ProblemKind::DuplicateNodeId, cause).with_remedy(remedy);
    }
    Problem::new(
        ProblemKind::FoundersDiffer,
        format!(
            "node {me} was told of founders {}, node {peer} of {}",
            names(mine.keys()),
            names(theirs.keys())
        ),
    )
    .with_remedy("name the same nodes in `raft.peers` everywhere, or set the same `raft.founders`")
}

/// Problem: two nodes have different settings for the founders.
pub(super) fn rules_differ(mine: (NodeId, Rule), theirs: (NodeId, Rule)) -> Problem {
    if theirs.1 == Rule::Never {
        return founds_nothing(theirs.0);
    }
    let told = |(node, rule): (NodeId, Rule)| match rule {
        Rule::Count(count) => format!("node {node} has `raft.founders: {count}`"),
        Rule::Peers | Rule::Never => format!("node {node} has no `raft.founders`"),
    };
    Problem::new(
        ProblemKind::FoundersDiffer,
        format!("{}, {}", told(mine), told(theirs)),
    )
    .with_remedy("set the same number on every node")
}

fn founds_nothing(node: NodeId) -> Problem {
    Problem::new(
        ProblemKind::FoundingOff,
        format!("node {node} runs an earlier release, and is configured to found no cluster"),
    )
    .with_remedy("upgrade it")
}

/// Problem: two nodes accepted different foundings, so there are two clusters under one certificate authority.
pub(super) fn other_founding(me: NodeId, mine: &Founding, peer: NodeId, theirs: &Founding) -> Problem {
    let (old, by) = match (mine.succeeds(theirs), theirs.succeeds(mine)) {
        (true, false) => (peer, &mine.id),
        (false, true) => (me, &theirs.id),
        _ => return two_clusters(me, mine, peer, theirs),
    };
    Problem::new(
        ProblemKind::ClusterRecovered,
        format!(
            "the cluster was recovered without the data directory of node {old}, as founding {by}: \
             node {old} is shut out and holds a history that was given up"
        ),
    )
    .with_remedy("stop it, run `rivven-node reset --data-dir DIR`, which keeps its records, and start it")
}

fn two_clusters(me: NodeId, mine: &Founding, peer: NodeId, theirs: &Founding) -> Problem {
    if mine
        .predecessors
        .iter()
        .any(|id| theirs.predecessors.contains(id))
    {
        let cause = format!("nodes {me} and {peer} come from separate recoveries, and are two clusters");
        let remedy = "stop one of them, start its nodes with empty data directories, and keep the former ones, \
             which may hold records";
        return Problem::new(ProblemKind::OtherFounding, cause).with_remedy(remedy);
    }
    let cause = format!(
        "node {me} accepted founding {} of nodes {}, node {peer} speaks of founding {} of nodes {}; these \
         are two clusters under one certificate authority",
        mine.id,
        names(mine.founders.keys()),
        theirs.id,
        names(theirs.founders.keys())
    );
    let remedy = "stop the nodes of the unwanted one, move their data directories away, and keep them";
    Problem::new(ProblemKind::OtherFounding, cause).with_remedy(remedy)
}

/// Node ids as a readable list: `1, 2, 3`.
pub(crate) fn names<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    let names: Vec<String> = nodes.into_iter().map(ToString::to_string).collect();
    names.join(", ")
}
