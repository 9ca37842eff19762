//! Tests of queries that share a message.

use std::assert_matches;

use bytes::Bytes;
use rivven_kv::KvQuery;
use rivven_raft_client::RaftConfig;
use rivven_transport_rpc::{
    PeerIdentity,
    identity::{Access, AccessRole, KeyGrant, Principal, Rights},
};
use rivven_types::{BootEpoch, InstanceId};

use super::*;
use crate::{
    Fabric, RaftNode,
    keys::{KvCommand, KvStore},
    service::tests::node_and_peer,
};

const CLIENT: &str = "client/own";

/// Leader with a small and a large value below `own/`, and one elsewhere.
async fn leader() -> RaftNode<KvStore> {
    let config = RaftConfig {
        node_id: 1,
        peers: Vec::new(),
        election_timeout_ms: 150..300,
        heartbeat_interval_ms: 50,
    };
    let builder = RaftNode::builder(config).fabric(&Fabric::new());
    let node = builder.state_machine(KvStore::new()).start().await.unwrap();
    let large = QueryMany::ENOUGH_ANSWER_BYTES / 2;
    for (key, bytes) in [("own/small", 1), ("own/large", large), ("other", 1)] {
        node.propose(KvCommand::put(key, vec![0; bytes])).await.unwrap();
    }
    node
}

/// Reads `keys` as a client that may read only those below `own/`.
async fn get(node: &RaftNode<KvStore>, keys: &[&str]) -> Result<Vec<WireQueryResponse>, Rejection> {
    let grant = KeyGrant {
        prefix: "own/".into(),
        may_write: false,
    };
    let principal = Principal {
        name: CLIENT.into(),
        address: None,
        access: Access::new(AccessRole::Client, vec![grant]).unwrap(),
    };
    let caller = Caller {
        peer: PeerIdentity {
            node: 100,
            instance: InstanceId::from_bytes([1; 16]),
            boot_epoch: BootEpoch(1),
        },
        role: Some(Role::Client),
        rights: Rights::of(Arc::new(principal)),
        deadline: Instant::now() + Duration::from_secs(1),
        trace: None,
    };
    let body = |key: &&str| {
        let query = KvQuery::Get {
            key: (*key).to_owned(),
            revision: None,
        };
        Bytes::from(postcard::to_vec(&query).unwrap())
    };
    let queries = WireQueries {
        consistency: Consistency::Linearizable,
        bodies: keys.iter().map(body).collect(),
    };
    many(Arc::clone(node.inner()), caller, queries).await
}

#[tokio::test(start_paused = true)]
async fn a_query_beyond_the_rights_of_its_client_fails_alone() {
    use WireQueryResponse::{Answer, Refused};

    let responses = get(&leader().await, &["own/small", "other", "own/small"]).await;
    assert_matches!(
        responses.unwrap().as_slice(),
        [Answer { .. }, Refused(refusal), Answer { .. }] if refusal.code == "key-not-granted"
    );
}

#[tokio::test(start_paused = true)]
async fn the_queries_and_the_answers_of_a_message_are_limited() {
    let node = leader().await;
    assert_eq!(get(&node, &["own/large"; 5]).await.unwrap().len(), 2);
    let full = get(&node, &["own/small"; QueryMany::MAX_QUERIES]).await;
    assert_eq!(full.unwrap().len(), QueryMany::MAX_QUERIES);
    let beyond = get(&node, &["own/small"; QueryMany::MAX_QUERIES + 1]).await;
    assert_eq!(beyond.unwrap_err().code(), "malformed-request");
}

#[tokio::test(start_paused = true)]
async fn each_query_of_a_message_counts_against_the_rate_of_its_client() {
    let node = leader().await;
    let per_second = node.inner().shared.numbers().client_limits.requests_per_second;
    let loads = &node.inner().client_loads;
    let began = Instant::now();
    let burst = usize::try_from(per_second).unwrap();
    loads.pace(CLIENT, burst, per_second, began).await.unwrap();
    get(&node, &["own/small"; 100]).await.unwrap();
    assert!(began.elapsed() >= Duration::from_secs(100) / per_second);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_does_not_lead_answers_no_linearizable_query() {
    let (node, _peer) = node_and_peer().await;
    assert!(get(&node, &["own/small"; 2]).await.unwrap().is_empty());
}
