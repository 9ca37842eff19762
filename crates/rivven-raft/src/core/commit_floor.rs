//! Keeps a node that starts from an outdated copy of its log from electing a leader that lacks committed entries.
//!
//! If a majority of the voters started from outdated copies, they could outvote the node that has the entries. To
//! prevent this, a node that has no leader yet asks the other voters for the last entry that they know to be committed.
//! The node votes for no candidate that lacks this entry, and does not stand for election while it lacks the entry
//! itself.
//!
//! This rule prevents no valid election, because in Raft every leader has all committed entries (Raft, section 5.4.3).

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use rivven_transport_rpc::{CallCtx, Transport, methods};
use rivven_types::{NodeId, internal::Backoff};
use tokio::time::sleep;

use crate::{core::CoreHandle, state::sender_check::SenderCheck, types::LogId, wire::WireLogId};

/// Interval at which the node checks whether its log has caught up with the committed entries.
const INTERVAL: Duration = Duration::from_millis(20);

/// Backoff for asking a voter again that is down or still starting.
const PAUSES: Backoff = Backoff::new(INTERVAL, Duration::from_secs(2));

/// Time limit for an answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

methods! {
    /// Request for the last entry that a node knows to be committed.
    pub(crate) AskCommitted = 0x0123, "raft.committed", Control, 16 => 32, () => Option<WireLogId>;
}

/// Asks the other voters for their last committed entry. Runs until this node's log contains all entries that they have
/// reported.
pub(crate) async fn run(raft: CoreHandle, transport: Transport, senders: Arc<SenderCheck>) -> Option<()> {
    let own = raft.log_end().await.ok()??;
    let raft = &raft;
    let transport = &transport;
    let senders = &*senders;
    let at_start = Some(own.last());
    let last = move || async move { Some(raft.log_end().await.ok()??.last()) };
    let follow = |node: NodeId| async move {
        let mut pauses = PAUSES;
        // Stop asking once a leader has sent this node an entry, which changes the end of the log.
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
