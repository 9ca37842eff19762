//! Asks all known nodes for their reports.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use futures_util::future::join_all;
use rivven_cluster_config::Agreement;
use rivven_cluster_peers::contacts::{Clock, call_repeatedly, learner_pause};
use rivven_cluster_runtime::{FindingKind, ProblemKind, ServiceFinding};
use rivven_partition::{NodeProgress, NodeStatus, PlanSizes};
use rivven_raft::RaftNode;
use rivven_transport::{CallError, Transport};
use rivven_transport_rpc::LinkFault;
use rivven_types::{NodeId, codes};
use tokio::time::sleep;

use super::{
    partitions::PartitionReport,
    report::{AskReport, NodeReport, REQUEST, Reporter, SCAN_TIMEOUT, STATE_TIMEOUT},
    users::Users,
};
use crate::monitor::{Monitor, farewells::Stop};

/// Time limit of a call. Allows for several lost packets on a slow link.
pub(super) const ASK_TIMEOUT: Duration = Duration::from_secs(2);

// Otherwise a node with a slow scan or a blocked state machine would look as if it did not answer.
const _: () = assert!(ASK_TIMEOUT.as_millis() > SCAN_TIMEOUT.as_millis() + STATE_TIMEOUT.as_millis());

/// Time limit of a call to a node that has stopped answering this one.
const GONE_TIMEOUT: Duration = Duration::from_millis(750);

/// Age of this node up to which a failed call is repeated, because it may not have found the other's address yet.
const START_GRACE: Duration = Duration::from_millis(500);

/// Pause before such a repetition.
const START_RETRY: Duration = Duration::from_millis(50);

/// Time by which another node must have heard a member later than the asked node, to prove that the member has outlived
/// the link. The last answers of a node that dies are up to one round of calls apart.
const HEARD_LATER_MS: u64 = 1_500;

/// Answers of all known nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct Survey {
    pub(super) cluster_id: String,
    /// Node that asked the others.
    pub(super) asked: NodeId,
    pub(super) answers: BTreeMap<NodeId, Answer>,
    /// Configured addresses at which no node has answered, with the causes.
    pub(super) unanswered: Vec<(String, String)>,
    /// Nodes that are marked as draining, according to the asked node.
    pub(super) drained: BTreeSet<NodeId>,
    /// Nodes that answer the asked one with another data directory than they have registered.
    pub(super) other_directories: BTreeSet<NodeId>,
    pub(super) users: Users,
    /// Need for equal values of each compared setting, according to the release of the asked node.
    pub(super) agreements: BTreeMap<String, Agreement>,
    /// Names of the sets in which no shard has an owner.
    pub(super) unserved_sets: Vec<String>,
    pub(super) backups: rivven_cluster_runtime::BackupOutlook,
    /// Reasons for which nodes have stopped by themselves.
    pub(super) farewells: BTreeMap<NodeId, Stop>,
    /// Findings that the services of the asked node draw from these answers.
    pub(super) of_services: Vec<ServiceFinding>,
    /// Kinds of findings that the services of the asked node declare.
    pub(super) service_kinds: Vec<FindingKind>,
    pub(super) progress: Vec<NodeProgress>,
    /// Rebalance that could start now, if a node lacks room.
    pub(super) plan: Option<PlanSizes>,
}

/// Answer of one node.
#[derive(Clone, Debug)]
pub(super) struct Answer {
    /// Registered address.
    pub(super) address: Option<String>,
    pub(super) round_trip: Option<Duration>,
    pub(super) report: Result<NodeReport, NoReport>,
    /// Known cause for which the asked node cannot connect to it.
    pub(super) fault: Option<LinkFault>,
}

/// Reason why a node sent no report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NoReport {
    /// It refuses this node, which was removed from the cluster.
    Removed(String),
    Silent(String),
    /// It does not answer this node, but others.
    CutOff(String),
}

impl fmt::Display for NoReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Removed(cause) | Self::Silent(cause) | Self::CutOff(cause) => f.write_str(cause),
        }
    }
}

/// Asks all nodes that `monitor` knows, at the same time.
pub(super) async fn ask(monitor: &Monitor, reporter: &Reporter) -> Survey {
    let mut survey = collect(monitor, reporter).await;
    let alive = survey.mistaken_for_gone();
    if !alive.is_empty()
        && let Some(Answer { report: Ok(own), .. }) = survey.answers.get_mut(&survey.asked)
    {
        own.partitions = reporter.partitions(monitor, &alive).await;
    }
    survey
}

async fn collect(monitor: &Monitor, reporter: &Reporter) -> Survey {
    let context = &monitor.context;
    let local = &context.local;
    let others = known(monitor).into_iter().filter(|node| *node != local.node);
    let asked = others.map(|node| async move {
        let limit = if monitor.peers.is_gone(node) {
            context
                .transport
                .answer_timeout(node, GONE_TIMEOUT)
                .min(ASK_TIMEOUT)
        } else {
            ASK_TIMEOUT
        };
        loop {
            let answer = ask_one(&context.transport, node, limit).await;
            if !matches!(answer.report, Err(NoReport::Silent(_))) || monitor.peers.age() >= START_GRACE {
                return (node, answer);
            }
            sleep(START_RETRY).await;
        }
    });
    let (own, others) = tokio::join!(reporter.report(monitor), join_all(asked));
    let mut answers: BTreeMap<NodeId, Answer> = others.into_iter().collect();
    let own = Answer {
        address: None,
        round_trip: None,
        report: Ok(own),
        fault: None,
    };
    answers.insert(local.node, own);
    let mut drained = BTreeSet::new();
    let mut other_directories = BTreeSet::new();
    monitor.published.read(|state| {
        for (id, answer) in &mut answers {
            let node = state.map().node(*id);
            answer.address = node.map(|node| node.registration.addrs.quic.to_string());
            drained.extend(
                node.filter(|node| node.status == NodeStatus::Draining)
                    .map(|_| *id),
            );
            if let (Some(node), Some(peer)) = (node, context.transport.peer(*id))
                && peer.instance != node.registration.start().instance
            {
                other_directories.insert(*id);
            }
        }
    });
    let backups = rivven_cluster_runtime::BackupOutlook::new(monitor.raft.backup_notes().await);
    let unanswered = monitor.context.unanswered().into_iter();
    let unserved_sets = monitor.published.read(|state| {
        let sets = state.map().shard_sets();
        let unserved = sets.filter(|set| set.partitions().all(|shard| shard.leader().is_none()));
        unserved.map(|set| set.name.to_string()).collect()
    });
    let compared = context.config.compared.iter();
    Survey {
        agreements: compared
            .map(|(name, setting)| (name.clone(), setting.agreement))
            .collect(),
        backups,
        unserved_sets,
        service_kinds: context.services.finding_kinds(),
        cluster_id: local.cluster.to_string(),
        asked: local.node,
        answers,
        users: Users::of(monitor),
        farewells: monitor.farewells.current(&monitor.published, &monitor.raft),
        unanswered: unanswered
            .map(|(addr, cause)| (addr.to_string(), cause))
            .collect(),
        drained,
        other_directories,
        ..Survey::default()
    }
    .with_cut_links()
    .without_strangers()
}

impl Survey {
    /// Known cause for which `caller` cannot connect to `called`.
    pub(super) fn link_fault(&self, caller: NodeId, called: NodeId) -> Option<LinkFault> {
        let of_survey = self.answers.get(&called).and_then(|answer| answer.fault);
        let reported = || self.report(caller)?.causes.links.get(&called).copied();
        of_survey.filter(|_| caller == self.asked).or_else(reported)
    }

    /// Nodes that answer others, but that the asked node takes for gone, if a better summary than its own may be missing.
    pub(super) fn mistaken_for_gone(&self) -> Vec<NodeId> {
        let has_summary = |(_, report): (NodeId, &NodeReport)| report.partitions.generation > 0;
        if self.reports().all(has_summary) {
            return Vec::new();
        }
        let own = self.report(self.asked).into_iter();
        let gone = own.flat_map(|own| own.partitions.gone.iter().copied());
        gone.filter(|node| self.is_cut_off(*node)).collect()
    }

    /// Drops the views of nodes with another founding, whose terms and indexes say nothing about this cluster.
    fn without_strangers(mut self) -> Self {
        let own = self.report(self.asked).and_then(|report| report.founding.clone());
        for report in self
            .answers
            .values_mut()
            .filter_map(|answer| answer.report.as_mut().ok())
        {
            if own.is_some() && report.founding.is_some() && report.founding != own {
                (report.raft, report.partitions) = (None, PartitionReport::default());
                report.waits = Some("it belongs to another founding".to_owned());
                // The remedies of its other problems would be applied to this cluster.
                let of_both = [ProblemKind::OtherFounding, ProblemKind::ClusterRecovered].map(Some);
                report
                    .problems
                    .retain(|problem| of_both.contains(&problem.kind()));
            }
        }
        self
    }

    /// Tells the members whose link to the asked node is cut from those that answer nobody.
    pub(super) fn with_cut_links(mut self) -> Self {
        let Some(own) = self.report(self.asked) else {
            return self;
        };
        // Calls of learners, and calls to them, are further apart.
        let pause_ms = |node: &NodeId| {
            let raft = own
                .raft
                .as_ref()
                .filter(|raft| !raft.voters.contains(node) || !raft.voters.contains(&self.asked));
            let pause = raft.map(|raft| learner_pause(raft.voters.len() + raft.learners.len()));
            u64::try_from(pause.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
        };
        let is_heard = |node: &NodeId, unheard_ms: u64| {
            let others = self
                .reports()
                .filter(|(_, report)| !report.silent.contains_key(node));
            let mut heard = others.filter_map(|(_, report)| report.unheard_ms.get(node));
            heard.any(|ms| ms.saturating_add(HEARD_LATER_MS + pause_ms(node)) < unheard_ms)
        };
        let cut = own.unheard_ms.iter().filter(|(node, ms)| is_heard(node, **ms));
        let cut: Vec<NodeId> = cut.map(|(node, _)| *node).collect();
        for (node, answer) in &mut self.answers {
            if let (true, Err(NoReport::Silent(cause))) = (cut.contains(node), &answer.report) {
                answer.report = Err(NoReport::CutOff(cause.clone()));
            }
        }
        self
    }
}

/// Members of the cluster and nodes that join it. Before the founding, all nodes that have answered.
pub(crate) fn known(monitor: &Monitor) -> BTreeSet<NodeId> {
    let raft = &monitor.raft;
    let context = &monitor.context;
    let published = &monitor.published;
    let mut known: BTreeSet<NodeId> = published.read(|state| {
        let nodes = state.map().nodes();
        let present = nodes.filter(|node| node.status != NodeStatus::Removed);
        present.map(|node| node.registration.node).collect()
    });
    match raft.get().map(RaftNode::status).filter(|raft| raft.initialized) {
        Some(status) => known.extend(status.voters.into_iter().chain(status.learners)),
        None => known.extend(context.contacts()),
    }
    let members = context.swim.members().into_iter();
    let joining =
        members.filter(|member| member.state.is_live() && !raft.is_shut_out(member.node, member.instance));
    known.extend(joining.map(|member| member.node));
    known
}

async fn ask_one(transport: &Transport, node: NodeId, limit: Duration) -> Answer {
    let request = REQUEST.to_owned();
    // The small call measures the round trip, since a node needs some time to make its report.
    let ((answered, elapsed), (said, _)) = tokio::join!(
        call_repeatedly::<Clock>(transport, node, &(), limit),
        call_repeatedly::<AskReport>(transport, node, &request, limit)
    );
    let round_trip = matches!(answered, Ok(_) | Err(CallError::Rejected(_))).then_some(elapsed);
    let report = match said {
        Ok(text) => NodeReport::decode(&text)
            .map_err(|error| NoReport::Silent(format!("its report is not understood: {error}"))),
        Err(CallError::Rejected(rejection)) if rejection.code == codes::UNKNOWN_METHOD => {
            Err(NoReport::Silent("it is starting".to_owned()))
        }
        Err(CallError::Removed { cause, .. }) => Err(NoReport::Removed(cause)),
        Err(CallError::Unreachable { cause, .. }) => Err(NoReport::Silent(cause)),
        Err(error) => Err(NoReport::Silent(error.to_string())),
    };
    Answer {
        address: None,
        round_trip,
        report,
        fault: transport.network().link_fault(node),
    }
}
