//! Findings about slow nodes, and about requests that are slow or fail.

use std::time::Duration;

use rivven_cluster_peers::{condition::Bandwidth, report::Slowness};
use rivven_cluster_runtime::{HealthState, ProblemKind};
use rivven_raft::monitoring::RequestOutcomes;
use rivven_types::NodeId;

use crate::cluster_health::{
    HealthFinding, finding::nodes, group::Group, report::NodeReport, survey::Survey,
};

/// Writes count as slow once they wait this long, in milliseconds.
const SLOW_MS: u64 = 3_000;

/// Minimum number of failed requests that raises a finding.
const MIN_FAILED: u64 = 2;

/// Problems which already imply that no request succeeds.
const OUTAGES: [ProblemKind; 3] = [
    ProblemKind::NoQuorum,
    ProblemKind::LeaderStalled,
    ProblemKind::Election,
];

const GIVES_WAY: &str =
    "It leads nothing that other nodes can lead, until some seconds after the fault has ended.";

/// Adds findings about slow processes, disks and links.
///
/// The findings have two sources. The controller compares the nodes with each other, which reveals a node that is
/// slower than the rest. A fault that affects most voters does not show in that comparison, so the nodes' own reports
/// are checked too.
pub(super) fn add_causes(survey: &Survey, group: &Group, findings: &mut Vec<HealthFinding>) {
    let slowness = |node| slowness(survey, group, node);
    let suffers = group.leader.is_none()
        || refused(running(survey), group) >= MIN_FAILED
        || running(survey).any(|(_, report)| has_delayed_writes(report) || fails(report).is_some());
    let is_starved = |node, report: &NodeReport| {
        report.condition.is_starved() && (suffers || slowness(node) == Some(Slowness::Process))
    };
    add_shared(
        survey,
        findings,
        ProblemKind::ProcessStarved,
        is_starved,
        |first| format!("Its timers fire {} ms late.", ms(first.condition.late)),
    );
    // Report a slow disk if either the node itself or the controller considers the disk slow. A node with longer
    // timeouts than the controller may see no problem. The operator must still be told, because the controller takes
    // partitions away from that node.
    let is_disk_slow =
        |node, report: &NodeReport| report.is_disk_slow || slowness(node) == Some(Slowness::Disk);
    add_shared(survey, findings, ProblemKind::DiskSlow, is_disk_slow, |first| {
        let dir = &first.data_dir;
        let sync = ms(first.condition.sync);
        format!("A sync in {dir} takes {sync} ms.")
    });
    // While any node has a slow link, do not report the leader's link as full, because the slow node may be the real
    // cause. A follower with a slow link produces the same symptoms as a full link at the leader: writes are delayed,
    // and the leader's traffic peaks whenever it sends the follower's backlog.
    let is_one_thin = running(survey).any(|(node, _)| slowness(node) == Some(Slowness::Bandwidth));
    for (node, report) in running(survey) {
        let Some(Bandwidth { own, of_others }) = report.condition.bandwidth else {
            continue;
        };
        let (kind, facts) = match of_others {
            Some(usual) => {
                let own = mbit(own);
                let usual = mbit(usual);
                let cut = failed_calls(survey, node);
                (
                    ProblemKind::BandwidthLow,
                    format!("It carries about {own}, and those of most voters {usual}. {cut}{GIVES_WAY}"),
                )
            }
            None if suffers && !is_one_thin && group.leader == Some(node) => (
                ProblemKind::LinkFull,
                format!(
                    "It carries about {}, and the leader sends every write to each member.",
                    mbit(own)
                ),
            ),
            None => continue,
        };
        findings.push(explain(titled(survey, kind, &[node]), &facts));
    }
    // Also report the links that the controller has found to be flapping or slow. These findings must not depend on the
    // affected node's own report, because that report may get lost on the bad link.
    findings.extend(survey.answers.keys().filter_map(|&node| {
        let kind = match slowness(node)? {
            Slowness::Flapping => ProblemKind::LinkFlapping,
            Slowness::Bandwidth if survey.report(node).is_none() => ProblemKind::BandwidthLow,
            Slowness::Bandwidth | Slowness::Process | Slowness::Disk | Slowness::Other => return None,
        };
        Some(explain(titled(survey, kind, &[node]), GIVES_WAY))
    }));
}

/// Returns the sentences that a slow-link finding adds about failing calls between `node` and its peers. Returns an
/// empty string if no calls fail.
///
/// The slow link is the likely cause of the failures. The finding still mentions them, because the network could also
/// be blocking the traffic.
fn failed_calls(survey: &Survey, node: NodeId) -> String {
    let fails = |from: NodeId, to: NodeId| {
        survey
            .report(from)
            .is_some_and(|report| report.silent.contains_key(&to))
    };
    let peers = survey.reports().map(|(peer, _)| peer);
    let peers: Vec<_> = peers
        .filter(|peer| fails(node, *peer) || fails(*peer, node))
        .collect();
    if peers.is_empty() {
        return String::new();
    }
    format!(
        "Calls between it and {} fail. If they also fail without load, let UDP pass between them in both directions. ",
        nodes(&peers)
    )
}

/// If the controller ranks `node` as clearly worse than the other nodes, returns the kind of slowness.
pub(super) fn slowness(survey: &Survey, group: &Group, node: NodeId) -> Option<Slowness> {
    survey.report(group.leader?)?.peers.get(&node)?.slowness
}

/// Returns the nodes that are slower than the others. Partition leaders may have stopped waiting for the replicas on a
/// slow node. The cluster therefore cannot rely on a slow node to take over from a node that fails.
pub(super) fn impaired(survey: &Survey, group: &Group) -> Vec<NodeId> {
    let is_ranked = |node| slowness(survey, group, node).is_some();
    let is_shared = running(survey).all(|(_, report)| report.is_disk_slow);
    let slow =
        running(survey).filter(|(node, report)| is_ranked(*node) || (report.is_disk_slow && !is_shared));
    slow.map(|(node, _)| node).collect()
}

/// Adds a finding if requests through some nodes fail or are slow, unless `findings` already reports that.
pub(super) fn add_outcomes(survey: &Survey, group: &Group, findings: &mut Vec<HealthFinding>) {
    let has = |kinds: &[ProblemKind]| {
        let mut found = findings.iter().filter_map(HealthFinding::kind);
        found.any(|kind| kinds.contains(&kind))
    };
    let Some(leader) = group.leader.filter(|_| !has(&OUTAGES)) else {
        return;
    };
    // Ignore the requests that go through slow followers. A slow node reports that it is not ready, so callers use
    // other nodes. The Raft leader is always included, even if it is slow.
    let serving = || running(survey).filter(|(node, _)| *node == leader || !group.impaired.contains(node));
    let failing: Vec<_> = serving()
        .filter_map(|(node, report)| Some((node, fails(report)?)))
        .collect();
    let refused = refused(serving(), group);
    let has_refused = |report: &NodeReport| refused >= MIN_FAILED && report.outcomes.writes.refused > 0;
    let slowest = serving()
        .filter(|(_, report)| has_delayed_writes(report) || has_refused(report))
        .max_by_key(|(_, report)| wait_ms(report));
    let is_unexplained = findings.iter().all(|found| found.state == HealthState::Healthy);
    let is_explained = |found: &HealthFinding| {
        found
            .kind()
            .is_some_and(|kind| kind.explains(ProblemKind::WritesSlow))
    };
    let finding = if let Some(&(node, (what, RequestOutcomes { answered, failed, .. }))) = failing.first() {
        let through: Vec<NodeId> = failing.iter().map(|(node, _)| *node).collect();
        let title = format!("{what} through {} fail", nodes(&through));
        let facts = format!(
            "{failed} of the last {} {what} through node {node} got no answer.",
            answered + failed
        );
        let finding = survey.finding(ProblemKind::RequestsFailing, &with(through, leader));
        explain(finding.title(title), &facts)
    } else if let Some((node, report)) = slowest
        && (is_unexplained || findings.iter().any(is_explained))
    {
        let finding = survey.finding(ProblemKind::WritesSlow, &with(vec![node], leader));
        let (title, what) = match wait_ms(report) {
            waited @ SLOW_MS.. => (
                format!("writes take more than {} s", SLOW_MS / 1_000),
                format!("wait for {} s", waited / 1_000),
            ),
            _ if has_refused(report) => (
                "writes are refused as too many".to_owned(),
                "fail with `overloaded`".to_owned(),
            ),
            _ => (
                "writes are interrupted".to_owned(),
                "have lost their connection to it".to_owned(),
            ),
        };
        let mut facts =
            format!("Leader node {leader} makes progress, but writes through node {node} {what}.");
        if refused >= MIN_FAILED && wait_ms(report) >= SLOW_MS {
            facts += &format!(" At least {refused} were refused as `overloaded` in the last 3 s.");
        }
        explain(finding.title(title), &facts)
    } else {
        return;
    };
    findings.push(finding);
}

/// Members that have answered, and are not shutting down.
fn running(survey: &Survey) -> impl Iterator<Item = (NodeId, &NodeReport)> {
    let reports = survey.reports();
    reports.filter(|(node, report)| survey.takes_part(*node) && !report.is_stopping())
}

/// Whether writes through a node wait for a long time, or are interrupted by a lost connection to the leader.
fn has_delayed_writes(report: &NodeReport) -> bool {
    wait_ms(report) >= SLOW_MS || report.outcomes.writes.interrupted > 0
}

/// Lower bound on the number of writes that were refused with `overloaded`, according to `reports`.
///
/// A refused write may be counted twice, by the leader and by a follower, so the counts cannot simply be added. The
/// result is the leader's count or the sum of the followers' counts, whichever is larger.
fn refused<'a>(reports: impl Iterator<Item = (NodeId, &'a NodeReport)>, group: &Group) -> u64 {
    let mut by_leader = 0;
    let mut by_others = 0_u64;
    for (node, report) in reports {
        match report.outcomes.writes.refused {
            refused if group.leader == Some(node) => by_leader = refused,
            refused => by_others = by_others.saturating_add(refused),
        }
    }
    by_leader.max(by_others)
}

/// Longest time that a recent write through a node has waited, in milliseconds. A write counts even if its caller has
/// stopped waiting.
fn wait_ms(report: &NodeReport) -> u64 {
    let overdue = report
        .stalls
        .overdue
        .map_or(0, |stall| stall.seconds.saturating_mul(1_000));
    let writes = report.outcomes.writes;
    writes.waiting_ms.max(writes.longest_ms).max(overdue)
}

/// Checks whether most writes, or most reads, through a node fail. If so, returns `"writes"` or `"reads"`, with the
/// outcomes of those requests.
fn fails(report: &NodeReport) -> Option<(&'static str, RequestOutcomes)> {
    let kinds = [
        ("writes", report.outcomes.writes),
        ("reads", report.outcomes.reads),
    ];
    let mut kinds = kinds.into_iter();
    kinds.find(|(_, outcomes)| outcomes.failed >= MIN_FAILED && outcomes.failed > outcomes.answered)
}

/// Adds a finding of `kind` that lists the nodes for which `have` returns `true`. `facts` builds the finding's message
/// from the report of the first listed node.
///
/// The nodes are split between two findings if `findings` already contains the cause of the fault for only some of
/// them. One finding lists the nodes with a known cause, and the other lists the rest. The split is needed because a
/// finding with a known cause is displayed only as an effect of that cause, which would hide the remaining nodes.
fn add_shared(
    survey: &Survey,
    findings: &mut Vec<HealthFinding>,
    kind: ProblemKind,
    have: impl Fn(NodeId, &NodeReport) -> bool,
    facts: impl Fn(&NodeReport) -> String,
) {
    let (explained, unexplained): (Vec<_>, Vec<_>) = running(survey)
        .filter(|(node, report)| have(*node, report))
        .partition(|(node, _)| {
            let own = HealthFinding::of(kind, &[*node]);
            findings.iter().any(|cause| survey.explains(cause, &own))
        });
    findings.extend([unexplained, explained].iter().filter_map(|sick| {
        let (_, first) = sick.first()?;
        let nodes = Vec::from_iter(sick.iter().map(|(node, _)| *node));
        Some(explain(titled(survey, kind, &nodes), &facts(first)))
    }));
}

fn titled(survey: &Survey, kind: ProblemKind, sick: &[NodeId]) -> HealthFinding {
    let subject = if sick.len() > 1 { "each of " } else { "" };
    survey
        .finding(kind, sick)
        .title(format!("{subject}{}: {}", nodes(sick), kind.title()))
}

/// Sets the message of `finding` to `facts`, followed by the finding's remedy.
fn explain(finding: HealthFinding, facts: &str) -> HealthFinding {
    let message = format!("{facts} Remedy: {}.", finding.remedy);
    finding.message(message)
}

fn with(mut nodes: Vec<NodeId>, leader: NodeId) -> Vec<NodeId> {
    nodes.extend((!nodes.contains(&leader)).then_some(leader));
    nodes
}

const fn ms(time: Duration) -> u128 {
    time.as_millis()
}

fn mbit(bytes_per_second: u64) -> String {
    match bytes_per_second / 125 {
        kbit @ 0..2_000 => format!("{kbit} kbit/s"),
        kbit => format!("{} Mbit/s", kbit / 1_000),
    }
}
