//! Judges progress and truth. Pure functions of the faults, the verdicts and the writes that were late.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use rivven_cluster::{
    ClusterHealth,
    monitoring::HealthFinding,
    topics::{PartitionMap, Topic},
};
use rivven_types::{NodeId, codes};

use crate::{Fault, faults::Sickness, machine::Machine};

/// Time from the last fault within which writes are acknowledged.
pub(super) const PROGRESS_TIME: Duration = Duration::from_secs(15);

/// Duration of a fault after which the verdict names it.
pub(super) const NAMING_TIME: Duration = Duration::from_secs(5);

/// Time within which a cluster that calls itself healthy acknowledges a write. It covers a change of leader.
pub(super) const HEALTHY_WRITE_TIME: Duration = Duration::from_secs(3);

/// Destination of a write.
#[derive(Clone, Debug)]
pub(super) enum Target {
    Key,
    LargeValue,
    Partition(Topic, u32),
}

impl Target {
    /// A key, and every partition.
    pub(super) fn all(map: &PartitionMap) -> Vec<Self> {
        let partitions = map.topics().flat_map(|topic| {
            (0..topic.partition_count()).map(move |number| Self::Partition(topic.get().clone(), number))
        });
        [Self::Key].into_iter().chain(partitions).collect()
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key => f.write_str("a key"),
            Self::LargeValue => f.write_str("a key with the largest value"),
            Self::Partition(topic, number) => write!(f, "{}/{number}", topic.name),
        }
    }
}

/// Target that has acknowledged no write in time.
#[derive(Debug)]
pub(super) struct Late {
    pub(super) target: Target,
    /// Error of the last attempt.
    pub(super) error: String,
}

/// Cause that a verdict must name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Down,
    Link,
    Disk,
}

impl Cause {
    fn is_named_by(self, finding: &HealthFinding) -> bool {
        let code = finding.code.as_str();
        match self {
            // To the asked node, a node behind a cut link looks like one that is down.
            Self::Down | Self::Link => code == codes::MEMBER_UNREACHABLE,
            Self::Disk => code.starts_with("disk-"),
        }
    }
}

/// Machines, and the faults that are in place.
#[derive(Debug, Default)]
pub(super) struct Situation {
    nodes: BTreeSet<NodeId>,
    faults: BTreeMap<NodeId, Vec<Fault>>,
    /// Nodes that do not run.
    down: BTreeSet<NodeId>,
    cut: BTreeSet<(NodeId, NodeId)>,
}

impl Situation {
    pub(super) fn of(machines: &[Machine], sicknesses: &[Sickness]) -> Self {
        let down = machines
            .iter()
            .filter(|machine| !machine.runs() || machine.cluster().is_none());
        let mut situation = Self {
            nodes: machines.iter().map(Machine::id).collect(),
            down: down.map(Machine::id).collect(),
            ..Self::default()
        };
        for Sickness { effect, .. } in sicknesses {
            situation
                .faults
                .entry(effect.node)
                .or_default()
                .push(effect.fault);
            situation.cut.extend(&effect.cut);
            if effect.fault == Fault::Starvation {
                situation.down.remove(&effect.node);
            }
        }
        situation
    }

    pub(super) fn is_healthy(&self, node: NodeId) -> bool {
        !self.faults.contains_key(&node)
    }

    fn has(&self, node: NodeId, fault: Fault) -> bool {
        self.faults
            .get(&node)
            .is_some_and(|faults| faults.contains(&fault))
    }

    fn causes(&self, node: NodeId) -> Vec<Cause> {
        // A cut between two sick nodes may be hidden by a fault of the other one.
        let mut links = self
            .cut
            .iter()
            .flat_map(|(from, to)| [(*from, *to), (*to, *from)]);
        let is_cut = links.any(|(here, there)| here == node && self.is_healthy(there));
        let causes = [
            (Cause::Down, self.down.contains(&node)),
            (Cause::Link, is_cut),
            (Cause::Disk, self.has(node, Fault::HungDisk)),
        ];
        causes
            .into_iter()
            .filter_map(|(cause, applies)| applies.then_some(cause))
            .collect()
    }

    /// Whether, without `killed`, some node reaches a majority but no majority is fully connected. Raft cannot elect
    /// the centre of such a star if its log is behind: the constrained election of Ng, Haridi and Carbone,
    /// "Omni-Paxos", EuroSys 2023.
    pub(super) fn leaves_only_a_star(&self, killed: NodeId) -> bool {
        let works =
            |node: &NodeId| *node != killed && !self.down.contains(node) && !self.has(*node, Fault::HungDisk);
        let working: Vec<NodeId> = self.nodes.iter().copied().filter(works).collect();
        let majority = self.nodes.len() / 2 + 1;
        let reached = |node: NodeId, among: &[NodeId]| {
            let is_linked = |other: &&NodeId| {
                !self.cut.contains(&(node, **other)) && !self.cut.contains(&(**other, node))
            };
            among.iter().filter(is_linked).count()
        };
        let mut subsets = (0_u32..1 << working.len()).map(|bits| {
            let chosen = (0..).zip(&working).filter(|(bit, _)| bits >> bit & 1 == 1);
            chosen.map(|(_, node)| *node).collect::<Vec<_>>()
        });
        let is_connected = |set: &[NodeId]| set.iter().all(|node| reached(*node, set) == set.len());
        working.iter().any(|node| reached(*node, &working) >= majority)
            && !subsets.any(|set| set.len() >= majority && is_connected(&set))
    }
}

impl fmt::Display for Situation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "faults {:?}, cut links {:?}", self.faults, self.cut)
    }
}

/// Targets that must acknowledge despite the faults, by the assignments from before them.
pub(super) fn owed(situation: &Situation, map: &PartitionMap) -> Vec<Target> {
    let is_owed = |target: &Target| {
        let Target::Partition(topic, number) = target else {
            return Some(true);
        };
        let partition = map.partition_of(topic.id, *number)?;
        let topic = map.topic_of(topic.id)?;
        let healthy = partition
            .replicas()
            .filter(|node| situation.is_healthy(*node))
            .count();
        Some(
            healthy >= topic.min_in_sync(partition)
                && partition.in_sync().any(|node| situation.is_healthy(node)),
        )
    };
    let mut targets = Target::all(map);
    targets.retain(|target| is_owed(target) == Some(true));
    targets
}

/// Violation if a write that a healthy majority owes was late.
pub(super) fn progress(situation: &Situation, late: &[Late]) -> Option<String> {
    let late = list(late)?;
    Some(format!(
        "progress: no write to {late} within {PROGRESS_TIME:?}, despite a healthy majority; {situation}"
    ))
}

/// Violation if any write was late after a node had called the cluster healthy.
pub(super) fn healthy(situation: &Situation, verdict: &ClusterHealth, late: &[Late]) -> Option<String> {
    let late = list(late)?;
    let asked = verdict.asked;
    Some(format!(
        "truth: node {asked} says HEALTHY, but no write to {late} within {HEALTHY_WRITE_TIME:?}; {situation}"
    ))
}

/// Violation if any write was late after a failure that the cluster had claimed to survive.
pub(super) fn survived(
    situation: &Situation,
    claim: &ClusterHealth,
    killed: NodeId,
    late: &[Late],
) -> Option<String> {
    let late = list(late)?;
    let ClusterHealth { asked, facts, .. } = claim;
    Some(format!(
        "truth: node {asked} says `{facts}`, but without node {killed} no write to {late} within {PROGRESS_TIME:?}; \
         {situation}"
    ))
}

/// Violations if the verdict of a healthy node omits a sick node or its cause, or blames a healthy disk. Of several
/// causes at one node it must name one: a node that is down hides its other faults.
pub(super) fn names(situation: &Situation, verdict: &ClusterHealth) -> Vec<String> {
    let ClusterHealth {
        asked,
        summary,
        findings,
        ..
    } = verdict;
    if !situation.is_healthy(*asked) {
        return Vec::new();
    }
    let is_named = |node: &NodeId, cause: &Cause| {
        findings
            .iter()
            .any(|finding| finding.nodes.contains(node) && cause.is_named_by(finding))
    };
    let mut wrong = Vec::new();
    for node in &situation.nodes {
        let causes = situation.causes(*node);
        if situation.is_healthy(*node) {
            wrong.extend(
                is_named(node, &Cause::Disk).then(|| format!("blames the healthy disk of node {node}")),
            );
        } else if !causes.is_empty() && !causes.iter().any(|cause| is_named(node, cause)) {
            wrong.push(format!("does not name {causes:?} of node {node}"));
        }
    }
    let violation =
        |what| format!("truth: after {NAMING_TIME:?} node {asked} {what}, and says `{summary}`; {situation}");
    wrong.into_iter().map(violation).collect()
}

/// The targets, and the error of the first one.
fn list(late: &[Late]) -> Option<String> {
    let names: Vec<_> = late.iter().map(|late| late.target.to_string()).collect();
    Some(format!("{} ({})", names.join(", "), late.first()?.error))
}
