//! Health report of one node, and the call that asks for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

use rivven_cluster_config::{Renewal, settings::AuditOutput, validate::CheckedConfig};
use rivven_cluster_peers::{condition::Condition, report::PeerSummary};
use rivven_cluster_runtime::{
    BuiltInRows, Problem, ProblemKind, ServiceFinding, ServiceStatus, catalogue::Relations, context::Context,
    founding::Sides,
};
use rivven_partition::PartitionState;
use rivven_raft::{RaftNode, RaftStatus, monitoring::Outcomes};
use rivven_transport::{Rejection, Router, internal::AuthorityRecord, methods};
use rivven_transport_rpc::LinkFault;
use rivven_types::{Explanation, NodeId, codes, internal::lock};
use serde::{Deserialize, Serialize};
use tokio::{sync::Mutex, time::timeout};

use super::{HealthFinding, partitions::PartitionReport};
use crate::{
    monitor::{Monitor, stalls::StallReport},
    node_health::absolute,
};

methods! {
    /// Call that returns a [`NodeReport`] as JSON. The request is a JSON object without fields: later releases may add
    /// fields to both.
    pub(super) AskReport = 0x0209, "cluster.health", Control, 4 << 10 => MAX_REPORT_BYTES, String => String;
}

const MAX_REPORT_BYTES: usize = 256 << 10;

/// Length of a message in a report that is otherwise too large.
const SHORT_MESSAGE_CHARS: usize = 200;

/// Request without conditions.
pub(super) const REQUEST: &str = "{}";

/// Time limit for reading the replicated state, which a blocked state machine keeps locked.
pub(super) const STATE_TIMEOUT: Duration = Duration::from_millis(100);

/// Time after which a report for another node omits the partitions.
pub(super) const SCAN_TIMEOUT: Duration = Duration::from_millis(500);

/// State of a node, and its view of the cluster. Missing fields have their defaults, and unknown ones are ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NodeReport {
    pub(super) version: String,
    pub(super) phase: String,
    /// Id of the accepted founding.
    pub(super) founding: Option<String>,
    pub(super) sides: Sides,
    /// Comparison with another cluster that this one gives way to.
    pub(super) gives_way: Option<String>,
    /// Time of the last scheduled backup, in seconds since 1970-01-01 UTC.
    pub(super) backup_s: Option<u64>,
    /// Condition that a node without a founding waits for.
    pub(super) waits: Option<String>,
    /// Seconds since the start of the node.
    pub(super) age_s: u64,
    pub(super) address: Option<String>,
    pub(super) data_dir: String,
    pub(super) paths: PathReport,
    /// Values of the settings that the nodes compare.
    pub(super) settings: BTreeMap<String, String>,
    pub(super) problems: Vec<Problem>,
    pub(super) causes: Causes,
    /// `None` before Raft has started.
    pub(super) raft: Option<RaftReport>,
    /// UDP port for gossip.
    pub(super) gossip_port: u16,
    /// State of each member according to this node's gossip.
    pub(super) gossip: BTreeMap<NodeId, String>,
    /// Whether members answer this node's gossip only over QUIC.
    pub(super) datagrams_blocked: bool,
    /// Members that do not answer this node, with the causes.
    pub(super) silent: BTreeMap<NodeId, String>,
    /// Milliseconds since the last answer of each member that this node calls.
    pub(super) unheard_ms: BTreeMap<NodeId, u64>,
    /// View of the members that this node calls; on the controller, of all nodes.
    pub(super) peers: BTreeMap<NodeId, PeerSummary>,
    pub(super) condition: Condition,
    /// Whether the disk is too slow for the timeouts of this node.
    pub(super) is_disk_slow: bool,
    pub(super) outcomes: Outcomes,
    pub(super) stalls: StallReport,
    pub(super) partitions: PartitionReport,
    pub(super) certificate: CertificateReport,
    pub(super) authorities: Vec<AuthorityRecord>,
    /// Highest supported level of each feature.
    pub(super) features: BTreeMap<String, u32>,
    /// Finalised level of each feature.
    pub(super) finalized: BTreeMap<String, u32>,
    pub(super) services: Vec<ServiceStatus>,
    /// Details of those `problems` that services report: all of a finding with a code of its own, and for a code of the
    /// catalogue only the message, the command and the actions that the service has set.
    pub(super) service_findings: Vec<HealthFinding>,
    /// Relations of those `service_findings` that have a declared kind.
    pub(super) relations: Vec<Relations>,
    #[serde(flatten)]
    pub(super) built_in: BuiltInRows,
}

/// Causes of a node's problems that change the advice.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Causes {
    /// Always `true`. Without it, a node of 0.1.5 searches the messages for the causes.
    pub(super) are_stated: bool,
    /// Known causes for which members are `silent`.
    pub(super) links: BTreeMap<NodeId, LinkFault>,
    /// See [`RaftStatus::keeps_entries`].
    pub(super) keeps_entries: bool,
    pub(super) is_backup_dir_missing: bool,
}

impl NodeReport {
    pub(super) fn decode(text: &str) -> serde_json::Result<Self> {
        serde_json::from_str(text)
    }

    /// JSON that fits into a message. Other nodes would take one without a report for failed, so the services give way.
    fn encode(mut self) -> serde_json::Result<String> {
        let text = serde_json::to_string(&self)?;
        // The message also has the length of the text.
        if text.len() + 16 <= MAX_REPORT_BYTES {
            return Ok(text);
        }
        self.services.clear();
        self.service_findings.clear();
        self.built_in.topics.clear();
        self.built_in.groups.clear();
        for problem in &mut self.problems {
            problem.message = problem.message.chars().take(SHORT_MESSAGE_CHARS).collect();
            problem.remedy = None;
        }
        let cause = format!(
            "the reports of its services exceed the fixed limit of {MAX_REPORT_BYTES} bytes, so their rows are left out"
        );
        let problem = Problem::new(ProblemKind::ServiceFailed, cause);
        self.problems.push(problem.with_remedy("ask this node itself"));
        serde_json::to_string(&self)
    }
}

/// Parts of a finding that its code and its message do not imply; `None` if there are none.
fn details(found: &ServiceFinding, node: NodeId) -> Option<HealthFinding> {
    if ProblemKind::from_code(found.code).is_none() {
        return Some(HealthFinding::of_service(found, &[node]));
    }
    (found.command.is_some() || !found.actions.is_empty()).then(|| HealthFinding {
        code: found.code.to_owned(),
        message: found.message.clone(),
        command: found.command.clone().unwrap_or_default(),
        actions: found.actions.clone(),
        ..HealthFinding::default()
    })
}

/// Paths of a node that commands of the catalogue name, besides its data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct PathReport {
    pub(super) audit_dir: Option<String>,
    pub(super) backup_dir: Option<String>,
    pub(super) ca_key: Option<String>,
}

impl PathReport {
    fn of(config: &CheckedConfig) -> Self {
        let audit_file = match &config.audit.output {
            AuditOutput::File { path, .. } => Some(path),
            AuditOutput::Off | AuditOutput::Log => None,
        };
        Self {
            audit_dir: audit_file.and_then(|file| file.parent()).map(absolute),
            backup_dir: config.backup.as_ref().map(|backup| absolute(&backup.dir)),
            ca_key: config.issuer.as_ref().map(|issuer| absolute(&issuer.ca_key)),
        }
    }
}

/// Raft state of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct RaftReport {
    pub(super) role: String,
    pub(super) term: u64,
    pub(super) leader: Option<NodeId>,
    /// Whether the node has won its term, even if no quorum has confirmed that lately.
    pub(super) is_elected: bool,
    pub(super) committed: u64,
    pub(super) applied: u64,
    pub(super) last: u64,
    pub(super) voters: BTreeSet<NodeId>,
    pub(super) learners: BTreeSet<NodeId>,
    /// Whether the node has ever been a member.
    pub(super) initialized: bool,
    pub(super) removed: bool,
    /// Reason why the node takes no part.
    pub(super) down: Option<String>,
    /// Reason why no leader has had a quorum for longer than an election takes.
    pub(super) no_quorum: Option<String>,
}

/// Certificate of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct CertificateReport {
    /// Validity, in seconds since 1970-01-01 UTC.
    pub(crate) from_s: u64,
    pub(crate) until_s: u64,
    /// Whether the node asks an issuer for a new one in time.
    pub(crate) renews: bool,
    /// Whether the node issues certificates.
    pub(crate) issues: bool,
}

impl CertificateReport {
    /// Certificate in use.
    pub(crate) fn of(context: &Context) -> Self {
        let validity = context.identity.current().validity();
        Self {
            from_s: validity.not_before.as_secs(),
            until_s: validity.not_after.as_secs(),
            renews: context.config.renewal == Renewal::Automatic,
            issues: context.config.issuer.is_some(),
        }
    }
}

impl From<RaftStatus> for RaftReport {
    fn from(status: RaftStatus) -> Self {
        Self {
            role: status.role.as_str().to_owned(),
            term: status.term,
            leader: status.leader,
            is_elected: false,
            committed: status.commit_index.unwrap_or(0),
            applied: status.applied_index.unwrap_or(0),
            last: status.last_log_index.unwrap_or(0),
            voters: status.voters,
            learners: status.learners,
            initialized: status.initialized,
            removed: status.removed,
            down: status.stopped.or(status.suspended),
            no_quorum: status.no_quorum,
        }
    }
}

/// Makes the health reports of this node.
#[derive(Debug)]
pub struct Reporter {
    /// Weak, since the monitor owns the router that holds the handler.
    monitor: Weak<Monitor>,
    /// Last summary, which is valid until an assignment or the liveness of a node changes.
    partitions: Arc<Mutex<PartitionReport>>,
}

impl Reporter {
    /// Creates the reporter of the node that `monitor` observes, and answers the calls of other nodes.
    pub fn serve(router: &Router, monitor: &Arc<Monitor>) -> Arc<Self> {
        let reporter = Arc::new(Self {
            monitor: Arc::downgrade(monitor),
            partitions: Arc::default(),
        });
        monitor.farewells.serve(router);
        let reports = Arc::downgrade(&reporter);
        router.register::<AskReport, _, _>(move |_caller, _request: String| {
            let reporter = reports.upgrade();
            async move {
                let stopped = || {
                    Rejection::from(
                        Explanation::new(codes::STOPPED, "this node has stopped")
                            .with_remedy("ask another one"),
                    )
                };
                let reporter = reporter.ok_or_else(stopped)?;
                let monitor = reporter.monitor.upgrade().ok_or_else(stopped)?;
                let report = reporter.report_in_time(&monitor).await.encode();
                report.map_err(|error| Rejection::new(codes::REPORT_NOT_ENCODABLE, error.to_string()))
            }
        });
        reporter
    }

    /// Report of this node.
    pub(super) async fn report(&self, monitor: &Monitor) -> NodeReport {
        let mut report = Self::without_partitions(monitor).await;
        report.partitions = self.partitions(monitor, &[]).await;
        report
    }

    /// Report for another node, which takes a late answer for a failure. It uses the newest summary of the partitions
    /// that it gets, and always has its own.
    pub(super) async fn report_in_time(&self, monitor: &Monitor) -> NodeReport {
        let mut report = Self::without_partitions(monitor).await;
        let partitions = timeout(SCAN_TIMEOUT, self.partitions(monitor, &[])).await;
        report.partitions = partitions.unwrap_or_default();
        report
    }

    async fn without_partitions(monitor: &Monitor) -> NodeReport {
        let context = &monitor.context;
        let raft = monitor.raft.get();
        let finalized = match raft {
            Some(raft) => timeout(STATE_TIMEOUT, raft.finalized_features()).await.ok(),
            None => None,
        };
        Box::pin(context.services.renew_reports()).await;
        let status = monitor.status();
        let mut raft_status = raft.map(RaftNode::status);
        if let Some(raft) = raft_status.as_mut().filter(|_| context.is_old_copy()) {
            raft.suspended = Some("its data directory is an old copy".to_owned());
        }
        let is_member = raft_status.as_ref().is_some_and(|raft| raft.initialized);
        let members = context.members().list().into_iter();
        let mut condition = monitor.peers.condition();
        let services = context.services.reports();
        let slow_disk = monitor.peers.slow_disk();
        condition.sync = slow_disk.unwrap_or(condition.sync);
        let silent = monitor.peers.collect(|report| report.answers?.silence);
        let link_fault = |node: &NodeId| Some((*node, context.transport.network().link_fault(*node)?));
        let causes = Causes {
            are_stated: true,
            links: silent.keys().filter_map(link_fault).collect(),
            keeps_entries: raft_status.as_ref().is_some_and(|raft| raft.keeps_entries),
            is_backup_dir_missing: status
                .backup
                .as_ref()
                .is_some_and(|backup| backup.is_directory_missing),
        };
        NodeReport {
            version: rivven_types::VERSION.to_owned(),
            phase: status.phase.as_str().to_owned(),
            founding: status.founding_id,
            sides: context.founders.sides(),
            gives_way: context.founders.gives_way(),
            backup_s: status.backup.and_then(|backup| Some(backup.last?.taken_s)),
            waits: (!is_member).then(|| context.waiting_for()),
            age_s: monitor.peers.age().as_secs(),
            address: context.known_quic_address().map(|addr| addr.to_string()),
            data_dir: absolute(&context.config.data_dir),
            paths: PathReport::of(&context.config),
            settings: context.config.compared_values(),
            problems: status.problems,
            causes,
            raft: raft_status.map(|status| RaftReport {
                is_elected: raft.is_some_and(|raft| !raft.stored_indexes().is_empty()),
                ..status.into()
            }),
            gossip_port: context.swim.local_addr().port(),
            gossip: members
                .map(|member| (member.node_id, member.state.to_owned()))
                .collect(),
            datagrams_blocked: context.swim.datagrams_blocked(),
            silent,
            unheard_ms: monitor
                .peers
                .collect(|report| report.answers?.unheard.as_millis().try_into().ok()),
            peers: monitor.peers.summaries(),
            condition,
            is_disk_slow: slow_disk.is_some(),
            outcomes: raft.map(RaftNode::outcomes).unwrap_or_default(),
            stalls: lock(&monitor.stalls).report(),
            partitions: PartitionReport::default(),
            certificate: CertificateReport::of(context),
            authorities: context.identity.current().authority_records(),
            features: raft.map(RaftNode::supported_features).unwrap_or_default(),
            finalized: finalized.unwrap_or_default(),
            service_findings: services
                .findings
                .iter()
                .filter_map(|found| details(found, context.local.node))
                .collect(),
            relations: services.kinds.into_iter().map(Relations::of).collect(),
            services: services.tables,
            built_in: services.built_in,
        }
    }

    /// Summary of the partitions, made again only if something has changed. The nodes in `alive` do not count as gone.
    pub(super) async fn partitions(&self, monitor: &Monitor, alive: &[NodeId]) -> PartitionReport {
        // The scan owns the lock, so its result is kept even if this caller gives up.
        let mut last = Arc::clone(&self.partitions).lock_owned().await;
        let published = &monitor.published;
        let (generation, nodes): (u64, Vec<_>) = published.read(|state| {
            let nodes = state.map().nodes().map(|node| node.registration.start());
            (state.generation(), nodes.collect())
        });
        let gone = nodes.into_iter().filter(|start| {
            // A process with another data directory serves none of the replicas.
            let peer = monitor.context.transport.peer(start.node);
            peer.is_some_and(|peer| peer.instance != start.instance)
                || (monitor.peers.is_gone(start.node) && !alive.contains(&start.node))
        });
        let gone: BTreeSet<NodeId> = gone.map(|start| start.node).collect();
        if (last.generation, &last.gone) == (generation, &gone) {
            return last.clone();
        }
        // A clone of the state shares its partitions.
        let map = published.read(|state: &PartitionState| state.map().clone());
        let summarise = move || {
            *last = PartitionReport::of(&map, gone);
            last.clone()
        };
        monitor.context.scan(published, summarise).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_of_a_report_decide_nothing() {
        let report = r#"{
            "causes": {"are_stated": true, "links": {"3": "cause-of-a-later-release"}},
            "silent": {"2": "the MTU of the path"},
            "problems": [{"code": "state-failed", "message": "create the directory. This node is intact and stops to keep them"}]
        }"#;
        let found = NodeReport::decode(report).unwrap().causes;
        assert_eq!(found.links, [(3, LinkFault::Unknown)].into());
        assert!(!found.keeps_entries && !found.is_backup_dir_missing);
    }

    #[test]
    fn the_rows_of_services_are_fields_of_the_report_itself() {
        let old = r#"{"age_s":3,"gossip":{"2":"alive"},"states":[{"name":"bank","index":7,"voters":[1]}],
            "store":{"bytes":9},"topics":[{"name":"orders"}],"groups":[{"name":"billing"}]}"#;
        let report: NodeReport = serde_json::from_str(old).unwrap();
        assert_eq!(report.built_in.states[0].may_have_acknowledged, None);
        let new: serde_json::Value = serde_json::from_str(&report.encode().unwrap()).unwrap();
        assert_eq!(new["states"][0]["index"], 7);
        assert_eq!(new["store"]["bytes"], 9);
        assert_eq!(new["topics"][0]["name"], "orders");
        assert_eq!(new["groups"][0]["name"], "billing");
    }
}
