//! Requests for brokers, topics and leaders.

use std::collections::BTreeSet;

use kafka_protocol::{
    ResponseError,
    messages::{
        BrokerId, FindCoordinatorRequest, FindCoordinatorResponse, MetadataRequest, MetadataResponse,
        TopicName,
        metadata_response::{MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic},
    },
};
use rivven_cluster::{
    Consistency,
    topics::{Node, Partition, TopicRef},
};

use crate::broker::{Broker, ENDPOINT, broker_id, code, text, topic_of, uuid_of};

pub(crate) async fn describe(broker: &Broker, request: MetadataRequest) -> MetadataResponse {
    let wanted = request.topics.map(|topics| {
        let distinct = topics.into_iter().map(|topic| (topic.name, topic.topic_id));
        distinct.collect::<BTreeSet<_>>()
    });
    let mut names = wanted.iter().flatten().filter_map(|(name, _)| name.as_ref());
    if names.any(|name| broker.map().topic(name).is_none()) {
        // Another node may have created the topic a moment ago. After this read, this node knows it.
        let _ = broker.cluster.kv().get("kafka", Consistency::Linearizable).await;
    }
    let map = broker.map();
    let find = |(name, id): (Option<TopicName>, _)| {
        let found = match name.as_ref().filter(|name| !name.is_empty()) {
            Some(name) => map.topic(name).ok_or(ResponseError::UnknownTopicOrPartition),
            None => (topic_of(id).and_then(|id| map.topic_of(id))).ok_or(ResponseError::UnknownTopicId),
        };
        let unknown = MetadataResponseTopic::default().with_name(name).with_topic_id(id);
        found.map_or(unknown.with_error_code(code(&found)), topic)
    };
    let topics = match wanted {
        Some(wanted) => wanted.into_iter().map(find).collect(),
        None => map.topics().map(topic).collect(),
    };
    MetadataResponse::default()
        .with_brokers(map.nodes().filter_map(address).collect())
        .with_controller_id(BrokerId(-1))
        .with_topics(topics)
}

/// Names this node, because every node passes the requests of a group on to the real coordinator.
pub(crate) fn coordinator(broker: &Broker, request: &FindCoordinatorRequest) -> FindCoordinatorResponse {
    let response = FindCoordinatorResponse::default();
    let me = broker.cluster.node_id();
    if request.key_type != 0 {
        let refusal = ResponseError::TransactionalIdAuthorizationFailed.code();
        let message = text("this broker has no transactions");
        return response
            .with_error_code(refusal)
            .with_error_message(Some(message));
    }
    match broker.map().node(me).and_then(address) {
        Some(me) => response
            .with_node_id(me.node_id)
            .with_host(me.host)
            .with_port(me.port),
        None => response.with_error_code(ResponseError::CoordinatorNotAvailable.code()),
    }
}

fn address(node: &Node) -> Option<MetadataResponseBroker> {
    let address = node.registration.endpoints.get(ENDPOINT)?;
    let broker = MetadataResponseBroker::default()
        .with_node_id(broker_id(node.registration.node))
        .with_host(text(address.host()))
        .with_port(address.port().into());
    Some(broker)
}

fn topic(topic: TopicRef<'_>) -> MetadataResponseTopic {
    MetadataResponseTopic::default()
        .with_name(Some(text(topic.name.as_str()).into()))
        .with_topic_id(uuid_of(topic.id))
        .with_partitions((0..).zip(topic.partitions()).map(partition).collect())
}

/// Omits the leader epoch. With it, consumers would check for truncation, but the log never truncates a record that was read.
fn partition((number, partition): (i32, Partition<'_>)) -> MetadataResponsePartition {
    let leader = partition.leader().ok_or(ResponseError::LeaderNotAvailable);
    MetadataResponsePartition::default()
        .with_partition_index(number)
        .with_error_code(code(&leader))
        .with_leader_id(leader.map_or(BrokerId(-1), broker_id))
        .with_replica_nodes(partition.replicas().map(broker_id).collect())
        .with_isr_nodes(partition.in_sync().map(broker_id).collect())
}
