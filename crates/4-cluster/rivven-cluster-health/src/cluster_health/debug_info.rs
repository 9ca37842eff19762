//! `Cluster::debug_info`: collects the health report and the configuration of every member, without judging them.

use std::{future::ready, time::Duration};

use futures_util::{FutureExt as _, future::join_all};
use rivven_cluster_peers::contacts::call_repeatedly;
use rivven_transport::{CallError, Router, Transport, methods};
use rivven_types::{NodeId, codes};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::timeout;

use super::{
    report::{AskReport, REQUEST, Reporter},
    survey::{ASK_TIMEOUT, known},
};
use crate::monitor::Monitor;

/// Timeout for collecting the debug information of one node. It is longer than the timeout of a normal health check,
/// because the report of a slow node is the most useful for debugging.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(3);

// The debug archive must include a node that is too slow for `status`.
const _: () = assert!(COLLECT_TIMEOUT.as_millis() > ASK_TIMEOUT.as_millis());

methods! {
    /// Call that returns the shareable settings of a node as YAML.
    AskConfig = 0x020c, "cluster.config", Control, 0 => 256 << 10, () => String;
}

/// Result of `Cluster::debug_info`. The admin API also returns this type as JSON, so fields may be added but never
/// removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DebugInfo {
    /// Node that collected this information from the other nodes.
    pub asked: NodeId,
    /// All members, also those that did not answer, sorted by id.
    pub nodes: Vec<NodeDebugInfo>,
}

/// Health report and configuration of one node, or the reasons why they are missing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeDebugInfo {
    /// Id of the node.
    pub node_id: NodeId,
    /// State of the node and its view of its peers, exactly as the node sent them. Meant for people to read: the fields
    /// may change in any release.
    pub report: Option<Value>,
    /// Reason why there is no report.
    pub report_error: Option<String>,
    /// Effective configuration with which the node started, as YAML. Contains no secrets.
    pub config: Option<String>,
    /// Reason why there is no configuration.
    pub config_error: Option<String>,
}

impl NodeDebugInfo {
    fn new(node_id: NodeId, report: Result<Value, String>, config: Result<String, String>) -> Self {
        Self {
            node_id,
            report_error: report.as_ref().err().cloned(),
            report: report.ok(),
            config_error: config.as_ref().err().cloned(),
            config: config.ok(),
        }
    }
}

/// Registers the handler that returns this node's shareable configuration to other nodes.
pub fn serve_config(router: &Router, monitor: &Monitor) {
    let yaml = monitor.context.config.shareable_yaml.clone();
    router.register::<AskConfig, _, _>(move |_caller, ()| ready(Ok(yaml.clone())));
}

/// Collects the debug information of all nodes that `monitor` knows, concurrently.
pub async fn debug_info(monitor: &Monitor, reporter: &Reporter) -> DebugInfo {
    let context = &monitor.context;
    let asked = context.local.node;
    let others = known(monitor).into_iter().filter(|node| *node != asked);
    let others = others.map(|node| of_peer(&context.transport, node));
    let (own, mut nodes) = tokio::join!(of_this_node(monitor, reporter).boxed(), join_all(others));
    nodes.push(own);
    nodes.sort_by_key(|node| node.node_id);
    DebugInfo { asked, nodes }
}

async fn of_this_node(monitor: &Monitor, reporter: &Reporter) -> NodeDebugInfo {
    let context = &monitor.context;
    let report = match timeout(COLLECT_TIMEOUT, reporter.report_in_time(monitor)).await {
        Ok(report) => serde_json::to_value(report).map_err(|error| error.to_string()),
        Err(_) => Err(format!("the node made no report within {COLLECT_TIMEOUT:?}")),
    };
    let config = context.config.shareable_yaml.clone();
    NodeDebugInfo::new(context.local.node, report, Ok(config))
}

async fn of_peer(transport: &Transport, node: NodeId) -> NodeDebugInfo {
    let request = REQUEST.to_owned();
    let ((report, _), (config, _)) = tokio::join!(
        call_repeatedly::<AskReport>(transport, node, &request, COLLECT_TIMEOUT),
        call_repeatedly::<AskConfig>(transport, node, &(), COLLECT_TIMEOUT)
    );
    // Keep the report as plain JSON. Parsing it as a `NodeReport` would drop the fields that a later release has added.
    let report = report.map_err(cause).and_then(|text| {
        serde_json::from_str(&text).map_err(|error| format!("the report is not understood: {error}"))
    });
    NodeDebugInfo::new(node, report, config.map_err(cause))
}

fn cause(error: CallError) -> String {
    match error {
        CallError::Rejected(rejection) if rejection.code == codes::UNKNOWN_METHOD => {
            "the node is starting".to_owned()
        }
        CallError::Unreachable { cause, .. } => cause,
        error => error.to_string(),
    }
}
