//! Keeps a node that starts on an old copy of its log from electing a leader that lacks committed entries.
//!
//! A majority of such copies would outvote the node that has the entries. So until it has a leader, a node asks the
//! other voters what they know to be committed, and neither votes nor stands below that. No election of Raft is lost
//! by this: every leader has all committed entries (Raft, section 5.4.3).

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use rivven_transport_rpc::{CallCtx, Transport, methods};
use rivven_types::{NodeId, internal::Backoff};
use tokio::time::sleep;

use crate::{core::CoreHandle, state::sender_check::SenderCheck, types::LogId, wire::WireLogId};

/// Interval of the checks of the own log.
const INTERVAL: Duration = Duration::from_millis(20);

/// Pauses between the questions to a node that is down, starts, or runs an earlier release.
const PAUSES: Backoff = Backoff::new(INTERVAL, Duration::from_secs(2));

/// Time limit for an answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

methods! {
    /// Request for the last entry that a node knows to be committed.
    pub(crate) AskCommitted = 0x0123, "raft.committed", Control, 16 => 32, () => Option<WireLogId>;
}

/// Runs until the log has all that the other voters have told.
pub(crate) async fn run(raft: CoreHandle, transport: Transport, senders: Arc<SenderCheck>) -> Option<()> {
    let own = raft.log_end().await.ok()??;
    let raft = &raft;
    let transport = &transport;
    let senders = &*senders;
    let at_start = Some(own.last());
    let last = move || async move { Some(raft.log_end().await.ok()??.last()) };
    let follow = |node: NodeId| async move {
        let mut pauses = PAUSES;
        // Asking ends once a leader has sent an entry.
        while last().await == at_start {
            let answer = transport
                .call::<AskCommitted>(node, &(), CallCtx::timeout(CALL_TIMEOUT))
                .await;
            if let Ok(committed) = answer {
                senders
                    .check_peer(node, transport.peer(node).map(|peer| peer.instance))
                    .ok()?;
                let committed = committed.map(LogId::from).filter(|id| Some(*id) > at_start);
                raft.set_lacked(committed.max(raft.refill().lacked()));
                break;
            }
            sleep(pauses.advance()).await;
        }
        while Some(last().await?) < raft.refill().lacked() {
            sleep(INTERVAL).await;
        }
        raft.set_lacked(None);
        Some(())
    };
    let others: Vec<NodeId> = own
        .voters()
        .filter(|node| *node != transport.local().node)
        .collect();
    join_all(others.into_iter().map(follow)).await;
    Some(())
}
