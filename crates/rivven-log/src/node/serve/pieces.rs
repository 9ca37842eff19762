//! Handles *pieces* on a follower. A piece is the message in which a leader replicates a part of its log.

use std::sync::{Arc, atomic::Ordering};

use rivven_cluster::topics::PartitionMap;
use rivven_types::internal::lock;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};

use crate::{
    node::{
        rounds,
        state::{Arrived, Node, Replica},
    },
    protocol::{Answer, Content},
    wire::{Addressed, MAX_PIECES},
};

/// Maximum number of replication messages that are queued at one replica. A leader has fewer messages in flight. The
/// queue can still fill up, because the leader resends each message that times out.
const MAX_WAITING: usize = 8;

/// Stores the replication messages of one call concurrently. If a message takes too long to store, it is answered as
/// refused, so that it does not delay the answers to the other messages.
pub(super) async fn replicate(node: &Arc<Node>, pieces: Vec<Addressed>) -> Vec<Answer> {
    let deadline = Instant::now() + node.options.lag_limit / 2;
    let map = node.partitions.assignments();
    let copies = pieces
        .into_iter()
        .take(MAX_PIECES)
        .map(|piece| copy(node, &map, piece));
    let copies: Vec<_> = copies.collect();
    drop(map);
    let mut answers = Vec::with_capacity(copies.len());
    for copy in copies {
        let answer = timeout_at(deadline, copy).await;
        answers.push(answer.ok().and_then(Result::ok).unwrap_or(Answer::Refused));
    }
    answers
}

pub(super) async fn catch_up(node: &Arc<Node>, piece: Addressed) -> Answer {
    let copy = copy(node, &node.partitions.assignments(), piece);
    // Limit the wait, because this replication message may be waiting for an earlier one that never arrives. The limit
    // is long enough even for a slow disk: a write that exceeds `stall_limit` marks the replica as failed anyway.
    let deadline = Instant::now() + 2 * node.options.stall_limit;
    timeout_at(deadline, copy)
        .await
        .ok()
        .and_then(Result::ok)
        .unwrap_or(Answer::Refused)
}

/// Begins to store a replication message (piece). If its replica is unknown or busy, the returned channel closes
/// without an answer.
fn copy(node: &Arc<Node>, map: &PartitionMap, addressed: Addressed) -> oneshot::Receiver<Answer> {
    let Addressed {
        replica: key,
        to,
        version,
        piece,
    } = addressed;
    let (topic, partition) = key;
    let knows = |version| {
        map.partition_of(topic, partition)
            .is_some_and(|known| known.partition_epoch() >= version)
    };
    // Only a follower that is out of sync is sent a version. A stopping node has left the in-sync set on purpose, and its
    // answer would let the leader admit it again.
    let may_catch_up = |version| knows(version) && !node.cluster.is_stopping();
    let is_mine = to == node.cluster.me() && version.is_none_or(may_catch_up);
    let (answer, answered) = oneshot::channel();
    let Some(replica) = node.replicas.get(key).filter(|_| is_mine) else {
        return answered;
    };
    replica.step_down_before(piece.epoch);
    let end = lock(&replica.state)
        .summary
        .map_or(u64::MAX, |summary| summary.last.offset);
    let only_extends = matches!(&piece.content, Content::Batches { after, .. } if after.offset >= end);
    let arrived = Arrived {
        piece,
        answer,
        is_early: false,
    };
    if only_extends {
        queue(node, &replica, arrived);
    } else if !replica.is_copying.swap(true, Ordering::AcqRel) {
        node.tasks
            .spawn_essential("records-prepare", prepare(Arc::clone(node), replica, arrived));
    }
    answered
}

/// Prepares this replica for a replication message that may truncate it, and then queues the message.
///
/// First offers the leader the records that the truncation may remove, so that they need not be lost. Then repairs the
/// batch that would become the last one, if it is damaged, because a log cannot end in a damaged batch.
async fn prepare(node: Arc<Node>, replica: Arc<Replica>, arrived: Arrived) {
    let is_prepared = node.offer_surplus(&replica, &arrived.piece).await.is_some()
        && node
            .mend_before_truncation(&replica, &arrived.piece)
            .await
            .is_some();
    replica.is_copying.store(false, Ordering::Release);
    if is_prepared {
        queue(&node, &replica, arrived);
    }
}

fn queue(node: &Arc<Node>, replica: &Arc<Replica>, arrived: Arrived) {
    let mut state = lock(&replica.state);
    state
        .pieces
        .retain(|waiting| !(waiting.is_early && waiting.answer.is_closed()));
    if state.pieces.len() < MAX_WAITING {
        state.pieces.push(arrived);
        drop(state);
        rounds::schedule(node, replica);
    }
}
