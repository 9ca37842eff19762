//! Proposals and reads in a healthy group, and during transfers of leadership.

use std::{assert_matches, collections::BTreeMap, sync::atomic::AtomicUsize, time::Duration};

use rivven_raft::{
    ApplyCtx, Consistency, Fabric, Outcome, ProposeError, RaftNode, StateMachine,
    keys::{KvCommand, KvResponse, KvStore},
    membership::TransferError,
};
use serde::{Deserialize, Serialize};

use crate::common::*;

#[tokio::test(start_paused = true)]
async fn every_node_takes_proposals_and_linearizable_reads_see_them() {
    let fabric = Fabric::new();
    let nodes = group(&fabric, 3).await;
    agreed_leader(&nodes).await;
    for round in 0..20_u64 {
        let writer = &nodes[(round % 3) as usize];
        let reader = &nodes[((round + 1) % 3) as usize];
        put(writer, "a", &round.to_string()).await;
        assert_eq!(get(reader, "a").await, Some(round.to_string()));
    }
    let read = nodes[0]
        .read(Consistency::Stale, KvStore::revision)
        .await
        .unwrap();
    assert!(read.value <= 20 && read.applied_index.is_some());
}

#[tokio::test(start_paused = true)]
async fn many_proposals_at_once_are_all_answered_in_their_own_order() {
    let fabric = Fabric::new();
    let nodes = group(&fabric, 3).await;
    agreed_leader(&nodes).await;
    let proposals = (0..300).map(|i| {
        let node = nodes[i % 3].clone();
        async move {
            node.propose(KvCommand::put(format!("{i:03}"), "v"))
                .await
                .unwrap()
        }
    });
    let responses = futures_util::future::join_all(proposals).await;
    let mut revisions: Vec<u64> = responses
        .into_iter()
        .map(|response| match response {
            KvResponse::Written {
                revision,
                previous: None,
                ..
            } => revision,
            other => panic!("{other:?}"),
        })
        .collect();
    revisions.sort_unstable();
    assert!(revisions.into_iter().eq(1..=300));
}
#[tokio::test(start_paused = true)]
async fn leadership_moves_to_the_node_asked_for_under_load_without_a_failed_write() {
    let fabric = Fabric::new();
    let nodes = group(&fabric, 3).await;
    agreed_leader(&nodes).await;
    let written = std::sync::Arc::new(AtomicUsize::new(0));
    let writers: Vec<_> = nodes
        .iter()
        .map(|node| {
            let node = node.clone();
            let written = written.clone();
            async move {
                for i in 0..100 {
                    put(&node, "k", &i.to_string()).await;
                    written.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            }
        })
        .collect();
    let transfers = async {
        for to in [2, 3, 1, 1, 2] {
            nodes[0].transfer_leader(to).await.unwrap();
            assert_eq!(nodes[0].status().leader, Some(to));
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::join!(futures_util::future::join_all(writers), transfers);
    assert_eq!(written.load(std::sync::atomic::Ordering::Relaxed), 300);
    let error = nodes[0].transfer_leader(9).await.unwrap_err();
    assert_matches!(error, TransferError::NotAVoter { to: 9, .. });
}

#[tokio::test(start_paused = true)]
async fn word_of_a_commit_travels_with_the_next_write() {
    let fabric = Fabric::new();
    let nodes = group(&fabric, 3).await;
    let leader = agreed_leader(&nodes).await;
    put(&nodes[0], "a", "1").await;
    let before = fabric.network().stats();
    for i in 0..100 {
        put(node(&nodes, leader), "a", &i.to_string()).await;
    }
    let sent = fabric.network().stats().sent - before.sent;
    // About one request and one answer for each of the two followers.
    assert!(sent < 100 * 5, "{sent} frames for 100 writes");
    // Without a next write, the followers still learn of the last commit soon.
    tokio::time::sleep(Duration::from_millis(10)).await;
    for node in &nodes {
        let read = node.read(Consistency::Stale, |kv| value(kv, "a")).await.unwrap();
        assert_eq!(read.value.as_deref(), Some("99"));
    }
}

/// Command that postcard can encode but not decode.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Tagged {
    Add { by: u64 },
}

/// Response that postcard cannot encode.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Flat {
    #[serde(flatten)]
    sums: BTreeMap<String, u64>,
}

#[derive(Default)]
struct Sum(u64);

impl StateMachine for Sum {
    type Command = Result<u64, Tagged>;
    type Response = Flat;
    snapshot_of_number!();
    fn apply(&mut self, _ctx: &ApplyCtx, command: Self::Command) -> Flat {
        self.0 += command.unwrap();
        Flat {
            sums: BTreeMap::from([("sum".into(), self.0)]),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn types_that_cannot_be_encoded_stop_no_node() {
    let builder = RaftNode::builder(config(1, 1)).fabric(&Fabric::new());
    let node = builder.state_machine(Sum::default()).start().await.unwrap();
    node.wait_for_leader(WAIT).await.unwrap();
    let refused = node.propose(Err(Tagged::Add { by: 1 })).await.unwrap_err();
    assert_eq!(refused.outcome(), Outcome::NotDone);
    assert_matches!(&refused, ProposeError::Refused(refusal) if refusal.code == "command-not-encodable");
    for _ in 0..2 {
        let applied = node.propose(Ok(1)).await.unwrap_err();
        assert_eq!(applied.outcome(), Outcome::Unknown, "{applied}");
    }
    let sum = node.read(Consistency::Linearizable, |sum| sum.0).await;
    assert_eq!(sum.unwrap().value, 2);
}
