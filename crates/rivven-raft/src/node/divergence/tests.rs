//! Tests with replicas that diverge on purpose.

use std::io;

use rivven_raft_client::{ApplyCtx, ProposeError, RaftConfig, StateMachine};
use tokio::time::Instant;

use super::*;
use crate::{Fabric, RaftNode, Role};

#[test]
fn a_majority_of_all_voters_decides() {
    let check = |others: &[Option<u128>], own_votes, expected| {
        assert_eq!(judge(1, others, own_votes), expected, "{others:?}");
    };
    check(&[Some(1), Some(1)], true, Agreement::Agreed);
    check(&[None, None], true, Agreement::Agreed);
    check(&[Some(2), Some(2)], true, Agreement::Outvoted);
    check(&[Some(2), None], true, Agreement::Unclear);
    check(&[Some(2), Some(1)], true, Agreement::Confirmed);
    check(&[Some(2), Some(1), None], true, Agreement::Unclear);
    check(&[Some(2), Some(3)], true, Agreement::Unclear);
    check(&[Some(2)], true, Agreement::Unclear);
    check(&[Some(2), Some(2), Some(1), Some(1)], true, Agreement::Confirmed);
    check(&[Some(2), Some(2), Some(1), None, None], true, Agreement::Unclear);
    check(&[Some(2), Some(2), Some(2), Some(1)], true, Agreement::Outvoted);
    // A learner does not count as a voter, but the voters can confirm it.
    check(&[Some(1), Some(1), Some(2)], false, Agreement::Confirmed);
    check(&[Some(2)], false, Agreement::Outvoted);
    check(&[Some(2), None, None], false, Agreement::Unclear);
}

/// State machine that adds numbers, and on one node a bit more.
struct Salted {
    sum: u64,
    salt: u64,
}

impl StateMachine for Salted {
    type Command = u64;
    type Response = u64;
    type Snapshot = u64;
    fn apply(&mut self, _ctx: &ApplyCtx, add: u64) -> u64 {
        self.sum = self.sum.wrapping_add(add).wrapping_add(self.salt);
        self.sum
    }
    fn snapshot(&self) -> u64 {
        self.sum
    }
    fn encode_snapshot(snapshot: &u64, out: &mut dyn io::Write) -> io::Result<()> {
        out.write_all(&snapshot.to_le_bytes())
    }
    fn decode_snapshot(input: &mut dyn io::Read) -> io::Result<u64> {
        let mut bytes = [0; 8];
        input.read_exact(&mut bytes)?;
        Ok(u64::from_le_bytes(bytes))
    }
    fn restore(&mut self, snapshot: u64) {
        self.sum = snapshot;
    }
}

/// Runs a group whose last node has the salt, long enough for two comparisons. Returns the nodes and the
/// divergences that they reported.
async fn salted_group(count: u64, salt: u64) -> (Vec<RaftNode<Salted>>, BTreeSet<(NodeId, String)>) {
    let fabric = Fabric::new();
    let mut nodes = Vec::new();
    for node_id in 1..=count {
        let config = RaftConfig {
            node_id,
            peers: (1..=count).filter(|peer| *peer != node_id).collect(),
            election_timeout_ms: 150..300,
            heartbeat_interval_ms: 50,
        };
        let salt = if node_id == count { salt } else { 0 };
        let builder = RaftNode::builder(config).fabric(&fabric).seed(node_id);
        nodes.push(
            builder
                .state_machine(Salted { sum: 0, salt })
                .start()
                .await
                .unwrap(),
        );
    }
    for _ in 0..3 {
        let done = nodes[0].propose_many(vec![1; 400], Duration::from_secs(10)).await;
        let done: Result<Vec<u64>, ProposeError> = done.into_iter().collect();
        done.unwrap();
    }
    let end = Instant::now() + COMPARE_INTERVAL * 2 + CALL_TIMEOUT;
    let mut alarms = BTreeSet::new();
    while Instant::now() < end {
        let told = nodes
            .iter()
            .zip(1..)
            .map(|(node, id)| (id, node.status().divergence));
        alarms.extend(told.filter_map(|(id, alarm)| Some((id, alarm?))));
        sleep(Duration::from_millis(100)).await;
    }
    (nodes, alarms)
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_differs_from_a_majority_stops_and_names_the_way_back() {
    let (nodes, alarms) = salted_group(3, 1).await;
    let odd = nodes[2].status();
    assert_eq!(odd.role, Role::Stopped, "{odd:?}");
    let cause = odd.stopped.unwrap();
    assert!(
        cause.contains("member replace") && cause.contains("node 1"),
        "{cause}"
    );
    assert_eq!(nodes[2].propose(1).await.unwrap_err().code(), "stopped");
    // The others continue, and report the divergence until the stopped node no longer takes part in the comparison.
    for node in &nodes[..2] {
        assert!(node.status().stopped.is_none());
    }
    let others: Vec<_> = alarms.iter().filter(|(id, _)| *id != 3).collect();
    assert!(
        !others.is_empty(),
        "only the divergent node has noticed: {alarms:?}"
    );
    for (_, alarm) in others {
        assert!(
            alarm.contains("the majority has the same digest") && alarm.contains("replace`: node 3"),
            "{alarm}"
        );
    }
    nodes[0].wait_for_leader(Duration::from_secs(10)).await.unwrap();
    assert_eq!(
        nodes[0].propose(1).await.unwrap(),
        nodes[1].propose(0).await.unwrap()
    );
}

#[tokio::test(start_paused = true)]
async fn without_a_majority_a_divergence_raises_an_alarm_and_stops_no_node() {
    let (nodes, _alarms) = salted_group(2, 1).await;
    for node in &nodes {
        let status = node.status();
        assert!(status.stopped.is_none(), "{status:?}");
        let alarm = status.divergence.unwrap();
        assert!(alarm.contains("no majority"), "{alarm}");
    }
}

#[tokio::test(start_paused = true)]
async fn replicas_that_agree_raise_no_alarm() {
    let (nodes, alarms) = salted_group(3, 0).await;
    assert!(alarms.is_empty(), "{alarms:?}");
    for node in &nodes {
        let status = node.status();
        assert!(
            status.stopped.is_none() && status.divergence.is_none(),
            "{status:?}"
        );
        assert!(node.digest_at(1_024).await.is_some(), "nothing was compared");
    }
}
