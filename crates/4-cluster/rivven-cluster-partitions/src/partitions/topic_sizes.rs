//! Sizes of the partitions of one topic.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{StreamExt as _, stream};
use rivven_cluster_controller::usage::wire::{AskUsage, Detail, MAX_PAGE_REPLICAS, Question, Row};
use rivven_partition::{Partition, TopicId};
use rivven_transport::CallCtx;
use rivven_types::NodeId;
use tokio::time::Instant;

use crate::{PartitionManager, duty::DutySource};

/// Total timeout for fetching the sizes of a topic from all nodes.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Number of nodes that are asked at a time.
const MAX_AT_ONCE: usize = 64;

impl PartitionManager {
    /// Maps each partition number of `topic` to the size of the partition's largest replica, in bytes. Needs neither a
    /// quorum nor partition leaders.
    ///
    /// A partition is left out if none of its nodes reports a size within 2 s.
    pub async fn sizes(&self, topic: TopicId) -> BTreeMap<u32, u64> {
        let mut sizes = BTreeMap::new();
        let Ok(source) = self.source() else {
            return sizes;
        };
        let mut nodes = self.nodes_of(topic);
        nodes.retain(|node| source.peers.may_be_alive(*node));
        let deadline = Instant::now() + TIMEOUT;
        let calls = stream::iter(nodes).map(|node| replicas_on(&source, node, topic, deadline));
        let mut answers = calls.buffer_unordered(MAX_AT_ONCE);
        while let Some(rows) = answers.next().await {
            for Row {
                key: (_, number),
                bytes,
                ..
            } in rows
            {
                let largest = sizes.entry(number).or_default();
                *largest = bytes.max(*largest);
            }
        }
        sizes
    }

    fn nodes_of(&self, topic: TopicId) -> BTreeSet<NodeId> {
        let map = self.assignments();
        let partitions = map
            .topic_of(topic)
            .into_iter()
            .flat_map(|topic| topic.partitions());
        partitions.flat_map(Partition::replicas).collect()
    }
}

/// Fetches the sizes of the replicas of `topic` on `node`. Requests only the pages that contain this topic.
async fn replicas_on(source: &DutySource, node: NodeId, topic: TopicId, deadline: Instant) -> Vec<Row> {
    let transport = &source.context.transport;
    let mut rows = Vec::new();
    let mut question = Question {
        detail: Detail::All,
        after: topic.0.checked_sub(1).map(|before| (TopicId(before), u32::MAX)),
    };
    while let Ok(Some(mut page)) = transport
        .call::<AskUsage>(node, &question, CallCtx::until(deadline))
        .await
    {
        page.replicas.retain(|Row { key: (of, _), .. }| *of == topic);
        rows.extend_from_slice(&page.replicas);
        if page.replicas.len() < MAX_PAGE_REPLICAS {
            break;
        }
        question.after = page.replicas.last().map(|row| row.key);
    }
    rows
}
