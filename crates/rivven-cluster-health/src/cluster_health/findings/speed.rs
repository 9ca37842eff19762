//! Findings about nodes that are slow, and about what their callers get.

use std::time::Duration;

use rivven_cluster_peers::{condition::Bandwidth, report::Slowness};
use rivven_cluster_runtime::{HealthState, ProblemKind};
use rivven_raft::RequestOutcomes;
use rivven_types::NodeId;

use crate::cluster_health::{
    HealthFinding, finding::nodes, group::Group, report::NodeReport, survey::Survey,
};

/// Wait from which writes count as slow, in ms.
const SLOW_MS: u64 = 3_000;

/// Fewest failed requests that make a finding.
const MIN_FAILED: u64 = 2;

/// Problems that say already that no request succeeds.
const OUTAGES: [ProblemKind; 3] = [
    ProblemKind::NoQuorum,
    ProblemKind::LeaderStalled,
    ProblemKind::Election,
];

const GIVES_WAY: &str =
    "It leads nothing that other nodes can lead, until some seconds after the fault has ended.";

/// Adds findings about slow processes, disks and links. They explain the conclusions of the controller, and add the
/// faults that most voters share.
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
    // A node with longer timeouts than the controller does not find its disk slow, and loses its partitions all the same.
    let is_disk_slow =
        |node, report: &NodeReport| report.is_disk_slow || slowness(node) == Some(Slowness::Disk);
    add_shared(survey, findings, ProblemKind::DiskSlow, is_disk_slow, |first| {
        let dir = &first.data_dir;
        let sync = ms(first.condition.sync);
        format!("A sync in {dir} takes {sync} ms.")
    });
    // Writers wait for a follower with a thin link, and its backlog comes in bursts.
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
    // The report of a node may be lost on just such a link.
    findings.extend(survey.answers.keys().filter_map(|&node| {
        let kind = match slowness(node)? {
            Slowness::Flapping => ProblemKind::LinkFlapping,
            Slowness::Bandwidth if survey.report(node).is_none() => ProblemKind::BandwidthLow,
            Slowness::Bandwidth | Slowness::Process | Slowness::Disk | Slowness::Other => return None,
        };
        Some(explain(titled(survey, kind, &[node]), GIVES_WAY))
    }));
}

/// Sentences about the failed calls of a `node` with a thin link, if it has any. They count as an effect of that link,
/// but look the same as those on a link that is also cut.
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

/// Way in which the controller finds `node` clearly worse than the others.
pub(super) fn slowness(survey: &Survey, group: &Group, node: NodeId) -> Option<Slowness> {
    survey.report(group.leader?)?.peers.get(&node)?.slowness
}

/// Nodes that are slower than others. Leaders of partitions may go on without them, so they stand in for no other node.
pub(super) fn impaired(survey: &Survey, group: &Group) -> Vec<NodeId> {
    let is_ranked = |node| slowness(survey, group, node).is_some();
    let is_shared = running(survey).all(|(_, report)| report.is_disk_slow);
    let slow =
        running(survey).filter(|(node, report)| is_ranked(*node) || (report.is_disk_slow && !is_shared));
    slow.map(|(node, _)| node).collect()
}

/// Adds a finding if requests through nodes fail or are slow, unless `findings` say so already.
pub(super) fn add_outcomes(survey: &Survey, group: &Group, findings: &mut Vec<HealthFinding>) {
    let has = |kinds: &[ProblemKind]| {
        let mut found = findings.iter().filter_map(HealthFinding::kind);
        found.any(|kind| kinds.contains(&kind))
    };
    let Some(leader) = group.leader.filter(|_| !has(&OUTAGES)) else {
        return;
    };
    // A node that is known to be sick is not ready, so callers go elsewhere.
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

/// Members that answer and do not stop.
fn running(survey: &Survey) -> impl Iterator<Item = (NodeId, &NodeReport)> {
    let reports = survey.reports();
    reports.filter(|(node, report)| survey.takes_part(*node) && !report.is_stopping())
}

/// Whether writes through a node wait for long, or lose their connection to the leader.
fn has_delayed_writes(report: &NodeReport) -> bool {
    wait_ms(report) >= SLOW_MS || report.outcomes.writes.interrupted > 0
}

/// Fewest writes that were turned away according to these `reports`. The leader counts some of those of its followers.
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

/// Longest wait of a recent write through a node, whether or not its caller still waits.
fn wait_ms(report: &NodeReport) -> u64 {
    let overdue = report
        .stalls
        .overdue
        .map_or(0, |stall| stall.seconds.saturating_mul(1_000));
    let writes = report.outcomes.writes;
    writes.waiting_ms.max(writes.longest_ms).max(overdue)
}

/// Kind of requests through a node of which most fail, and their outcomes.
fn fails(report: &NodeReport) -> Option<(&'static str, RequestOutcomes)> {
    let kinds = [
        ("writes", report.outcomes.writes),
        ("reads", report.outcomes.reads),
    ];
    let mut kinds = kinds.into_iter();
    kinds.find(|(_, outcomes)| outcomes.failed >= MIN_FAILED && outcomes.failed > outcomes.answered)
}

/// Adds one finding about all nodes that `have` a fault, with the `facts` of the first. Nodes whose fault `findings`
/// explain get another one, because it is shown as an effect and would hide the rest.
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
            findings.iter().any(|cause| cause.explains(&own))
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

/// Sets a message of `facts` and the remedy.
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
