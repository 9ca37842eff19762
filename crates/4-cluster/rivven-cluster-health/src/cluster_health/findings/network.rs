//! Findings about nodes that run, but do not reach each other.

use std::collections::{BTreeMap, BTreeSet};

use rivven_cluster_runtime::{HealthState, ProblemKind};
use rivven_transport_rpc::LinkFault;
use rivven_types::NodeId;

use super::speed::slowness;
use crate::cluster_health::{
    HealthFinding,
    finding::nodes,
    group::Group,
    survey::{NoReport, Survey},
};

/// Age from which on gossip must know a node.
const GOSSIP_GRACE_S: u64 = 10;

/// Age up to which the failed calls to a node may have been meant for its previous process.
const RESTART_GRACE_S: u64 = 3;

/// Time without an answer after which gossip has found a node dead, if it is.
const GOSSIP_VERDICT_MS: u64 = 8_000;

/// Remedy for a path whose MTU is too small.
const RAISE_MTU: &str =
    "Raise the MTU of the interfaces and tunnels between the nodes to 1,280 bytes or more.";

/// Finding about a `node` that answers no call for this `cause`, if small packets reach it.
pub(super) fn small_packets(survey: &Survey, node: NodeId, cause: &str) -> Option<HealthFinding> {
    let own = survey.report(survey.asked)?;
    let finding = survey.finding(ProblemKind::MemberUnreachable, &[node]);
    let reported = survey
        .reports()
        .filter_map(|(caller, report)| Some((caller, report.silent.get(&node)?.as_str())));
    let mut causes = [(survey.asked, cause)].into_iter().chain(reported);
    if let Some((_, cause)) = causes.find(|(caller, _)| has_small_mtu(survey, *caller, node)) {
        // A node that reaches nobody has the small MTU itself.
        let is_alone = survey.reports().count() == 1 && survey.answers.len() > 2;
        let at = if is_alone { survey.asked } else { node };
        let finding = finding.title(format!("the MTU of the path to node {at} is too small"));
        return Some(
            finding
                .message(format!("{cause}. {RAISE_MTU}"))
                .command("ip link")
                .run_on(survey.machine(at)),
        );
    }
    let gossips = own.gossip.get(&node).is_some_and(|state| state == "alive");
    (gossips && own.unheard_ms.get(&node) >= Some(&GOSSIP_VERDICT_MS)).then(|| {
        let finding = finding.title(format!("node {node} answers gossip, but no call")).message(format!(
            "{cause}. The node runs. Wait if it has just started. Otherwise a firewall blocks this UDP port, or the path \
             drops large packets. {RAISE_MTU}"
        ));
        finding.command("ip link && nft list ruleset").run_on(survey.machine(node))
    })
}

fn has_small_mtu(survey: &Survey, caller: NodeId, called: NodeId) -> bool {
    survey.link_fault(caller, called) == Some(LinkFault::MtuTooSmall)
}

pub(super) fn of(survey: &Survey, group: &Group) -> Vec<HealthFinding> {
    let mut findings = cut_links(survey, group);
    findings.extend(blocked_gossip(survey).or_else(|| awaited_gossip(survey)));
    findings
}

/// One finding for the cut links of the node that has most, then for the remaining ones in the same way. Without the
/// first node of each finding, all nodes reach each other.
fn cut_links(survey: &Survey, group: &Group) -> Vec<HealthFinding> {
    let mut cuts = cuts(survey);
    let mut findings = Vec::new();
    loop {
        // Among equals, the node that is less useful: it is slow, its state is unknown, it does not vote, it does not lead.
        let blame = |(node, peers): &(&NodeId, &BTreeMap<NodeId, Failed<'_>>)| {
            let votes = group.voters.contains(node);
            (
                peers.len(),
                slowness(survey, group, **node).is_some(),
                survey.is_cut_off(**node),
                !votes,
                group.leader != Some(**node),
            )
        };
        let worst = cuts
            .iter()
            .filter(|(_, peers)| !peers.is_empty())
            .max_by_key(blame);
        let worst = worst.map(|(node, _)| *node);
        let Some((node, peers)) = worst.and_then(|node| cuts.remove_entry(&node)) else {
            return findings;
        };
        for others in cuts.values_mut() {
            others.remove(&node);
        }
        // A cause names the address of the node that was called.
        let calls = peers.iter().map(|(peer, &(caller, cause))| match caller == node {
            true => (false, node, *peer, cause),
            false => (true, caller, node, cause),
        });
        let (_, caller, called, cause) = calls.min().unwrap_or_default();
        let peers: Vec<NodeId> = peers.into_keys().collect();
        let remedy = match has_small_mtu(survey, caller, called) {
            true => RAISE_MTU,
            false => "Let UDP pass between them in both directions.",
        };
        let finding = survey
            .finding(
                ProblemKind::MemberUnreachable,
                &[&[node], peers.as_slice()].concat(),
            )
            .title(format!("node {node} does not reach {}", nodes(&peers)))
            .message(format!(
                "Calls of node {caller} to node {called} fail: {cause}. These nodes run. {remedy}"
            ));
        findings.push(finding.command("rivven-node doctor"));
    }
}

/// Node whose calls fail, and the cause.
type Failed<'a> = (NodeId, &'a str);

/// Peers that each running node exchanges no calls with, and a failed call, preferably its own. A call needs both
/// directions of a link.
fn cuts(survey: &Survey) -> BTreeMap<NodeId, BTreeMap<NodeId, Failed<'_>>> {
    let reported = survey.reports().flat_map(|(node, report)| {
        let has_restarted = |peer: NodeId| {
            survey
                .report(peer)
                .is_some_and(|peer| peer.age_s < RESTART_GRACE_S)
        };
        let silent = report
            .silent
            .iter()
            .filter(move |(peer, _)| !has_restarted(**peer));
        silent.map(move |(peer, cause)| (node, *peer, cause))
    });
    let surveyed = survey
        .answers
        .iter()
        .filter_map(|(peer, answer)| match &answer.report {
            Err(NoReport::CutOff(cause)) => Some((survey.asked, *peer, cause)),
            Ok(_) | Err(NoReport::Removed(_) | NoReport::Silent(_)) => None,
        });
    let mut cuts: BTreeMap<NodeId, BTreeMap<NodeId, Failed<'_>>> = BTreeMap::new();
    for (node, peer, cause) in reported.chain(surveyed) {
        // The members refuse a node that is shut out, which it reports itself.
        if survey.takes_part(node) && survey.takes_part(peer) {
            cuts.entry(node).or_default().insert(peer, (node, cause));
            cuts.entry(peer).or_default().entry(node).or_insert((node, cause));
        }
    }
    cuts
}

/// Finding about nodes that answer calls, while gossip considers them dead, does not know them, or reaches them
/// only over QUIC.
fn blocked_gossip(survey: &Survey) -> Option<HealthFinding> {
    let settled: BTreeSet<NodeId> = survey
        .reports()
        .filter(|(_, report)| {
            report.age_s >= GOSSIP_GRACE_S && report.member().is_some() && !report.is_stopping()
        })
        .map(|(node, _)| node)
        .collect();
    let mut pairs: BTreeMap<NodeId, usize> = BTreeMap::new();
    for (node, report) in survey.reports().filter(|(node, _)| settled.contains(node)) {
        let is_missing = |peer: &&NodeId| {
            let state = report.gossip.get(*peer).map(String::as_str);
            **peer != node && (report.datagrams_blocked || matches!(state, None | Some("dead" | "left")))
        };
        for peer in settled.iter().filter(is_missing) {
            *pairs.entry(node).or_default() += 1;
            *pairs.entry(*peer).or_default() += 1;
        }
    }
    // The node that most pairs have in common is the cause.
    let most = pairs.values().copied().max()?;
    let concerned: Vec<NodeId> = pairs
        .into_iter()
        .filter(|(_, count)| *count == most)
        .map(|(node, _)| node)
        .collect();
    let title = format!("gossip does not reach {}", nodes(&concerned));
    let ports = survey.reports().filter(|(node, _)| concerned.contains(node));
    let ports: Vec<String> = ports
        .map(|(node, report)| format!("{} of node {node}", report.gossip_port))
        .collect();
    let finding = survey.finding(ProblemKind::GossipBlocked, &concerned).title(title)
        .message(format!(
            "The nodes answer calls, but not gossip, so failures are detected late. Let UDP pass to port {} in both \
             directions, and check `gossip.advertise_address` and `gossip.key`.",
            ports.join(", port ")
        ));
    Some(finding)
}

/// Warning about new nodes that report blocked gossip. It leaves the verdict alone, because the names of new pods take some
/// seconds to resolve.
fn awaited_gossip(survey: &Survey) -> Option<HealthFinding> {
    let waiting = survey.reports().filter(|(_, report)| {
        let mut problems = report.problems.iter();
        report.age_s < GOSSIP_GRACE_S
            && problems.any(|problem| problem.kind() == Some(ProblemKind::GossipBlocked))
    });
    let waiting: Vec<NodeId> = waiting.map(|(node, _)| node).collect();
    (!waiting.is_empty()).then(|| HealthFinding {
        state: HealthState::Healthy,
        ..survey
            .finding(ProblemKind::GossipBlocked, &waiting)
            .title(format!("gossip does not work yet on {}", nodes(&waiting)))
            .message(format!(
                "That counts as a fault from {GOSSIP_GRACE_S} s after the start of a node, so ask again then."
            ))
    })
}
