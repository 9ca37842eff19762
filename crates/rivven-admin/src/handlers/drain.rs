//! Draining nodes, and transfers of Raft leadership.

use std::time::Duration;

use rivven_cluster::lifecycle::DrainStatus;

use super::{Params, Prepared, answer};
use crate::api::{DrainBody, DrainWaitBody, ResumedBody, TransferBody};

/// Drains a node. By default the answer does not wait until it is safe to stop.
pub(crate) fn drain(params: &mut Params<'_>) -> Prepared<DrainBody> {
    let node = params.id()?;
    let wait = params.query.take_time("wait_ms", Duration::ZERO)?;
    answer(async move |api| Ok(drain_body(api.cluster.drain(node, wait).await?)))
}

pub(crate) fn resume(params: &mut Params<'_>) -> Prepared<ResumedBody> {
    let node = params.id()?;
    answer(async move |api| {
        api.cluster.resume(node).await?;
        Ok(ResumedBody { node_id: node })
    })
}

/// Transfers Raft leadership to the given voter, or to any other that can lead.
pub(crate) fn transfer_leader(params: &mut Params<'_>) -> Prepared<TransferBody> {
    let to = params.query.take_number("to")?;
    answer(async move |api| {
        let to = match to {
            Some(to) => {
                api.cluster.transfer_leader(to).await?;
                to
            }
            None => api.cluster.replace_leader().await?,
        };
        Ok(TransferBody { to })
    })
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
