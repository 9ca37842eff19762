//! Draining nodes, and transfers of Raft leadership.

use std::time::Duration;

use rivven_cluster::{NodeId, lifecycle::DrainStatus};

use super::{Call, operation::operation};
use crate::{
    api::{DrainBody, DrainWaitBody, ResumedBody, TransferBody},
    error::ApiError,
    query::time_limit,
};

operation! {
    /// Move leaderships away from a node, so that it is safe to stop.
    Drain {
        /// Id of the node.
        id: NodeId,
        /// Longest wait until the node is safe to stop. Default: 0; at most 60,000.
        wait_ms: Option<u64>,
    }
    POST "/v1/nodes/{id}/drain" -> DrainBody;
    tag: Nodes, needs: Manage, cost: CORE_WRITE, audit: "node.drain";
    answer: drain
}

async fn drain(Drain { id: node, wait_ms }: Drain, call: Call) -> Result<DrainBody, ApiError> {
    let wait = time_limit(wait_ms, Duration::ZERO);
    Ok(drain_body(call.cluster.drain(node, wait).await?))
}

operation! {
    /// Let a drained node lead again.
    Resume {
        /// Id of the node.
        id: NodeId,
    }
    POST "/v1/nodes/{id}/resume" -> ResumedBody;
    tag: Nodes, needs: Manage, cost: CORE_WRITE, audit: "node.resume";
    answer: resume
}

async fn resume(Resume { id: node }: Resume, call: Call) -> Result<ResumedBody, ApiError> {
    call.cluster.resume(node).await?;
    Ok(ResumedBody { node_id: node })
}

operation! {
    /// Transfer Raft leadership to another voter.
    TransferLeader {
        /// Next leader. Default: any other voter that is alive and not drained.
        to: Option<NodeId>,
    }
    POST "/v1/leader/transfer" -> TransferBody;
    tag: Nodes, needs: Manage, cost: CORE_WRITE, audit: "leader.transfer";
    answer: transfer_leader
}

async fn transfer_leader(request: TransferLeader, call: Call) -> Result<TransferBody, ApiError> {
    let to = match request.to {
        Some(to) => {
            call.cluster.transfer_leader(to).await?;
            to
        }
        None => call.cluster.replace_leader().await?,
    };
    Ok(TransferBody { to })
}

fn drain_body(status: DrainStatus) -> DrainBody {
    let safe_to_stop = status.is_safe_to_stop();
    let waits = status.blockers.iter().map(|blocker| DrainWaitBody {
        code: blocker.name().to_owned(),
        text: blocker.to_string(),
    });
    DrainBody {
        node_id: status.node,
        status: status.status.as_str().to_owned(),
        safe_to_stop,
        leaders: status.leaders,
        waits: waits.collect(),
    }
}
