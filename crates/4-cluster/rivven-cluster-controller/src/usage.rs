//! Asks the nodes for the sizes of their replicas. The sizes are fetched only on demand, when a placement decision or
//! an operator needs them.

pub mod wire;

use std::{collections::BTreeSet, sync::Mutex, time::Duration};

use futures_util::{StreamExt as _, stream};
use rivven_cluster_peers::peers::Peers;
use rivven_cluster_runtime::context::Context;
use rivven_partition::{InSyncRule, Node, NodeStatus, PartitionMap, ReplicaLoad, Usage};
use rivven_transport::{CallCtx, CallError};
use rivven_types::{NodeId, codes, internal::lock};

use self::wire::{AskUsage, Detail, MAX_PAGE_REPLICAS, Question};

/// Maximum number of nodes that are asked at a time. Each node is asked for one page of sizes at a time.
const MAX_AT_ONCE: usize = 64;

/// Replica sizes that the nodes have reported, and the nodes that have not answered. A node is left out entirely if its
/// data plane reports no sizes.
#[derive(Debug, Default)]
pub struct Answers {
    /// Sizes of the nodes and their replicas.
    pub usage: Usage,
    /// Nodes that seem to be running, but have not answered in time.
    pub silent: BTreeSet<NodeId>,
}

/// Asks all running nodes for their sizes. `limit` is the timeout of each call.
pub async fn ask(
    context: &Context,
    peers: &Peers,
    map: &PartitionMap,
    detail: Detail,
    limit: Duration,
) -> Answers {
    if map.effective().in_sync() == InSyncRule::LiveReplica {
        return Answers::default();
    }
    let answers = &Mutex::new(Answers::default());
    let runs = |node: &&Node| node.status != NodeStatus::Removed && peers.may_be_alive(node.id());
    let nodes: Vec<NodeId> = map.nodes().filter(runs).map(Node::id).collect();
    let ask_node = |node| async move {
        let mut question = Question { detail, after: None };
        // Limit the number of pages to what one replica of every partition would fill, plus one page. The extra page
        // leaves room for old replicas that the node has not closed yet.
        for _ in 0..=map.partition_count().div_ceil(MAX_PAGE_REPLICAS) {
            let answer = context
                .transport
                .call::<AskUsage>(node, &question, CallCtx::timeout(limit))
                .await;
            let mut answers = lock(answers);
            let page = match answer {
                Ok(Some(page)) => page,
                Ok(None) => return,
                // A node without a data plane does not serve the call.
                Err(CallError::Rejected(rejection)) if rejection.code == codes::UNKNOWN_METHOD => return,
                Err(_) => {
                    answers.silent.insert(node);
                    return;
                }
            };
            answers.usage.add_node(node, page.node_usage());
            for row in &page.replicas {
                answers.usage.add_replica(
                    map,
                    node,
                    row.key,
                    ReplicaLoad::new(row.bytes, row.bytes_per_second),
                );
            }
            if page.replicas.len() < MAX_PAGE_REPLICAS {
                return;
            }
            question.after = page.replicas.last().map(|row| row.key);
        }
    };
    stream::iter(nodes)
        .for_each_concurrent(MAX_AT_ONCE, ask_node)
        .await;
    std::mem::take(&mut *lock(answers))
}
